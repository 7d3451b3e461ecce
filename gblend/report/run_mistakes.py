"""The most confident mistakes of a run, from its stored predictions, with frames from its dataset."""

from dataclasses import dataclass, replace

import numpy as np

from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip import StoredClip
from gblend.report.model_report import ShownClip, WrongClip, wrong_clips
from gblend.report.previews import Previews
from gblend.results.mistakes import JudgedClips
from gblend.runs.finished_runs import FinishedRun, main_prediction, read_outputs
from gblend.runs.fold_clips import open_as_run
from gblend.runs.trained_network import stored_inputs
from gblend.schemas.heads import FUSED, select_task, tasks_by_key
from gblend.scoring.head_outputs import HeadOutputs, same_labels
from gblend.storage.dataset_files import read_dataset_info

SHOWN_CLIPS = 9
"""Number of mistakes shown per task.
Each costs a read of its clip at the end of every training."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskMistakes:
    """The mistakes of one task on one split."""

    task: str
    split: str
    shown: list[WrongClip]
    wrong: int
    clips: int


def load_mistakes(run: FinishedRun, data: str, *, split: str, evaluation: str = "") -> list[TaskMistakes]:
    """Return the mistakes of an evaluation, given as its JSON file, or else those of the run's own score.

    That has no clip ids, so a task is left out unless the dataset still has the clips and labels that were scored.
    """
    info, inputs = read_dataset_info(data), stored_inputs(run.directory)
    index = open_as_run(run, data, info, split)
    clip_ids = list(index.clip_ids)
    media = tuple(name for name in ("rgb", "waveform") if name in info.features.modalities)
    reader = ClipReader(data, info, media) if media else None

    def read(clip_id: str) -> StoredClip | None:
        if reader is None or clip_id not in clip_ids:
            return None
        at = clip_ids.index(clip_id)
        return reader.read_intact(index.shards[at], int(index.rows[at]))

    previews = Previews(read, info.features)

    def show(clip_id: str, is_example: bool) -> ShownClip:
        return ShownClip(name=clip_id, link="", preview=previews.of(clip_id, is_example=is_example))

    mistakes = []
    for key, task in (tasks_by_key(info.tasks) if inputs is None else inputs.by_key).items():
        by_task, scored_ids = read_outputs(run, [key], split=split, evaluation=evaluation)
        outputs = by_task[key]
        if not scored_ids and not (key in index.labels and same_labels(outputs, index.labels[key].to_pylist())):
            continue
        judged = JudgedClips.of(task, [(list(scored_ids) or clip_ids, _with_main_prediction(run, outputs, key))])
        if judged.scored:
            shown, wrong = wrong_clips(judged, show, SHOWN_CLIPS), len(judged.mistakes())
            mistakes.append(TaskMistakes(task=key, split=split, shown=shown, wrong=wrong, clips=judged.scored))
    return mistakes


def _with_main_prediction(run: FinishedRun, outputs: HeadOutputs, task: str) -> HeadOutputs:
    """Return the outputs of the run's primary predictor, followed by the outputs of the unimodal heads."""
    main, primary = main_prediction(run.result, outputs, task=task), run.result.primary
    untrained = select_task(dict.fromkeys(run.result.untrained_heads), task)
    single = [at for at, head in enumerate(outputs.heads) if head not in (FUSED, primary, *untrained)]
    return replace(
        outputs,
        heads=(primary, *(outputs.heads[at] for at in single)),
        log_probs=np.concatenate([main.log_probs[None], outputs.log_probs[single]]),
        counted=np.concatenate([main.has_prediction[None], outputs.usable()[single]]),
        untrained=(),
    )
