"""Evaluation of a finished run on one split, on several windows of every clip.

The probabilities of each head are averaged over the windows of a clip. The predictors then combine the heads as they
were chosen on V when the run was trained, from central windows; a stack fitted on averaged predictions would need V,
and the run would have two stacks. With the central window alone, the scores equal the run's own.
"""

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from gblend.data.annotations import with_annotations
from gblend.data.choose_window import Views
from gblend.data.clip_contents import MutedClips, muted_ids, read_contents
from gblend.data.clip_memory import ClipMemory
from gblend.data.inputs import require_size
from gblend.data.run_dataset_info import require_compatible
from gblend.data.shard_reader import ClipReader
from gblend.data.shared_loader import LoaderSettings, feed_from_loader
from gblend.data.split import (
    MODALITY_TEXTS,
    choose_clips,
    left_out_notes,
    open_split,
)
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import InputError
from gblend.networks import distributed
from gblend.process.durations import PROGRESS_INTERVAL_S, Report, Timer
from gblend.runs.evaluation_files import SplitScores, clip_scores_path, read_evaluation
from gblend.runs.evaluation_notes import notes_on_split
from gblend.runs.exposure import count_trained, refitted_splits
from gblend.runs.finished_runs import FinishedRun, main_prediction, read_run
from gblend.runs.fold_clips import FoldClips, clips_of_fold
from gblend.runs.hidden_modalities import for_predictors
from gblend.runs.identity.dataset_location import is_dataset_of
from gblend.runs.identity.leaks import evaluation_leaks
from gblend.runs.identity.seen_clips import Mask
from gblend.runs.run_scores import scores_of_first_worker
from gblend.runs.trained_network import TrainedNetwork, load_trained
from gblend.schemas.heads import FUSED, branch_of, head_name, task_key_of
from gblend.schemas.run import HeadScore, RunResult
from gblend.scoring.clip_scores import ClipScores, read_clip_scores, write_clip_scores
from gblend.scoring.combine_heads import COMBINED, MaskedLogProbs
from gblend.scoring.compared_by import predicting_by
from gblend.scoring.head_outputs import HeadOutputs, average_views, join_outputs, split_refit
from gblend.scoring.predictors import choice_of, score_heads, score_predictors
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.shard_files import ShardFiles
from gblend.training.mixed_precision import Precision
from gblend.training.outputs import keep_on_first_worker, measure_outputs, pieces_of


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class Findings:
    """What the driver has found out about the clips of a split.

    Workers get it, because that reads the digests of the dataset, and may need the run's own dataset and every shard.
    """

    fold_clips: FoldClips
    notes: tuple[str, ...]
    is_trained: Mask | None
    """Which clips the run or a source has trained on; None if that is unknown."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SplitData:
    """The clips of a split that a run can be scored on. ``path`` is the dataset directory."""

    path: str
    split: str
    clips: StoredClipDataset
    excluded: int
    """Clips left out by the missing-modality policy."""
    unlabelled: int
    """Number of ``clips`` without a label for any task."""
    left_out_ids: tuple[str, ...]
    """Ids of the split's clips that are left out of ``clips``."""
    annotations_file: str
    findings: Findings

    @property
    def notes(self) -> tuple[str, ...]:
        """What readers of the scores must know."""
        return self.findings.notes


def open_evaluation(
    run: str,
    data: str,
    split: str,
    views: Views,
    loader: LoaderSettings | None = None,
    missing: Literal["auto", "drop", "zero"] = "auto",
    precision: Precision = "fp32",
    *,
    annotations_file: str = "",
    without: Collection[str] = (),
    findings: Findings | None = None,
    predict_by: str | None = None,
) -> tuple[TrainedNetwork, SplitData]:
    """Load a finished run and open a split for it. Its labels are matched with the run's classes by name.

    ``loader`` says how clips are read ahead; None: this process reads them. ``missing="drop"`` leaves out clips that
    lack a modality. ``zero`` keeps them, and each head is scored on the clips that it can predict. ``auto`` selects
    clips as for the run's own scores, or all clips if none has every modality. ``annotations_file`` names former
    labels and splits of the dataset, in place of its present ones. The modalities in ``without`` will be hidden from
    the model. ``findings`` are those of an earlier call for the same clips. ``predict_by`` replaces the run's main
    predictor.
    """
    info = read_dataset_info(data)
    if annotations_file:
        info = with_annotations(data, info, annotations_file)
    trained = replace(load_trained(run, info=info), precision=precision)
    trained = replace(trained, result=predicting_by(trained.result, predict_by))
    inputs = trained.inputs
    config = trained.config
    require_compatible(info, inputs, data=data)
    require_size(info.features, config.input, inputs.modalities)
    finished = read_run(trained.directory)
    is_own = findings is None and is_dataset_of(trained.directory, finished.config, data)
    chosen = findings.fold_clips if findings else clips_of_fold(finished, data, info, split=split, is_own=is_own)
    files = ShardFiles.by_checked_ranges(data)
    stored = open_split(
        files,
        info,
        split,
        inputs.modalities,
        missing="zero",
        unlabelled="keep",
        fold=chosen.fold,
        clip_ids=chosen.clip_ids,
        tasks=inputs.by_key,
    )
    muted = muted_ids(read_contents(data, stored.clips)) if inputs.masks_silence else frozenset[str]()
    if muted:
        audio = tuple(name for name, by in inputs.encoders.items() if by.reads in ("waveform", "logmel"))
        stored = replace(stored, clips=MutedClips(clip_ids=muted, modalities=audio).masked(stored.clips))
    policy = config.missing if missing == "auto" else missing
    opened = choose_clips(stored.clips, missing=policy, unlabelled="keep")
    opened = replace(opened, stored=stored.stored, left_out=(*stored.left_out, *opened.left_out))
    notes = left_out_notes({split: opened}, inputs.by_key)
    if not len(opened.clips):
        if missing == "drop":
            raise InputError(
                f"no clip of split {split!r} has all of {', '.join(inputs.modalities)}; use --missing zero"
            )
        opened = stored
        lacking = [MODALITY_TEXTS.get(name, name) for name, mask in opened.clips.present.items() if not mask.all()]
        notes = (
            f"Every clip of {split} lacks {' or '.join(lacking)}; each head is scored on those that it can predict.",
        )
    unlabelled = int((~opened.clips.labelled()).sum())
    cache = None if loader is None else loader.cache
    files = ShardFiles.for_reading(data, info, inputs.modalities, cache, opened.clips.shards.counts())
    clips = StoredClipDataset(
        opened.clips,
        ClipReader(files, info, inputs.modalities),
        config=config.input,
        spec=info.features,
        tasks=inputs.by_key,
        columns=inputs.columns,
        memory=ClipMemory(files, info, None if loader is None else loader.memory_bytes),
        views=views,
    ).with_windows_of(inputs.features)
    if findings is None:
        leaks = evaluation_leaks(
            trained.directory,
            clips,
            data=data,
            split=split,
            has_same_splits=is_own and trained.annotations_file in ("", info.annotations),
            is_other_dataset=not is_own,
            is_refitted=split in refitted_splits(finished),
        )
        others = notes_on_split(trained, finished, clips, chosen, split=split, muted=len(muted), without=without)
        findings = Findings(
            fold_clips=chosen, notes=(*notes, *others, *leaks.notes), is_trained=leaks.is_trained[split]
        )
    if loader is not None:
        feed_from_loader({split: clips}, loader)
    return trained, SplitData(
        path=data,
        split=split,
        clips=clips,
        excluded=opened.count("missing"),
        unlabelled=unlabelled,
        left_out_ids=tuple(each for clips in opened.left_out if clips.reason != "unscored" for each in clips.clip_ids),
        annotations_file=info.annotations,
        findings=findings,
    )


def evaluate(
    trained: TrainedNetwork,
    data: SplitData,
    *,
    without: tuple[str, ...] = (),
    clips_out: str = "",
    report: Report = lambda *_: None,
) -> SplitScores:
    """Score a run on a split. Several workers call this together, and each of them processes a share of the clips.

    The modalities in ``without`` are hidden from the model, as if all clips lacked them. ``clips_out`` is the file for
    the scores of every clip.
    ``report`` is called about once a second on worker 0, with the finished share and the name of the split.
    """
    index, views = data.clips.index, data.clips.views
    done, timer = 0, Timer(every_s=PROGRESS_INTERVAL_S)

    def count(clips: int) -> None:
        nonlocal done
        done += clips
        if distributed.rank() == 0 and timer.is_due():
            report(done / len(index), data.split)

    of_heads, of_refit = split_refit(measure_views(trained, data.clips, without=without, after=count))
    clips = ClipScores(clip_ids=list(index.clip_ids), tasks=data.clips.tasks, labels=index.labels, outputs=of_heads)
    outputs, refitted = clips.labelled(of_heads), clips.labelled(of_refit)
    if clips_out and distributed.rank() == 0:
        main = clips.outputs if trained.result.primary == FUSED else for_predictors(trained, clips.outputs, without)
        write_clip_scores(clips_out, clips, main_predictions(trained.result, main), left_out=data.left_out_ids)

    def score_ways() -> dict[str, HeadScore]:
        ways = score_predictors(outputs, trained.choices, refitted) if trained.choices else {}
        if ways and without:
            combined = score_predictors(for_predictors(trained, outputs, without), trained.choices)
            ways |= {name: score for name, score in combined.items() if branch_of(name) in COMBINED}
        return ways

    heads = scores_of_first_worker(lambda: score_heads(outputs), trained.model)
    ways = scores_of_first_worker(score_ways, trained.model)
    exposure = {}
    if distributed.rank() == 0:
        exposure = count_trained([*heads, *ways], outputs, data.findings.is_trained, trained.choices)
        if without:
            combined = [name for name in ways if branch_of(name) in COMBINED]
            asked = for_predictors(trained, outputs, without)
            exposure |= count_trained(combined, asked, data.findings.is_trained, trained.choices)
    device = next(trained.model.parameters()).device
    return SplitScores(
        run=trained.directory,
        method=trained.result.method,
        seed=trained.result.seed,
        data=data.path,
        split=data.split,
        clips_per_video=views.windows_in_time,
        crops=views.crops,
        clips=len(index) - data.unlabelled,
        excluded_clips=data.excluded,
        unlabelled_clips=data.unlabelled,
        without=without,
        notes=data.notes,
        predict_by=trained.result.primary,
        heads=heads,
        ways=ways,
        annotations_file=data.annotations_file,
        exposure=json.loads(distributed.broadcast_object(json.dumps(exposure), device=device)),
    )


def evaluate_ensemble(run: FinishedRun, members: Mapping[str, str], *, clips_out: str) -> SplitScores:
    """Score an ensemble from the evaluations of its members, given their JSON files by the names of the members."""
    read = {name: read_clip_scores(clip_scores_path(path)) for name, path in members.items()}
    first, predictions = next(iter(read.values())), run.result.predictions
    assert predictions is not None, "an ensemble has predictors"
    joined = {key: join_outputs({name: each.outputs[key] for name, each in read.items()}) for key in first.tasks}
    clips = replace(first, outputs=joined)
    write_clip_scores(clips_out, clips, main_predictions(run.result, clips.outputs))
    choices = {key: choice_of(predictions, outputs.heads, key) for key, outputs in joined.items()}
    evaluations = [*map(read_evaluation, members.values())]
    ways = score_predictors(clips.labelled(joined), choices)
    return replace(
        evaluations[0],
        without=tuple(dict.fromkeys(name for each in evaluations for name in each.without)),
        notes=tuple(dict.fromkeys(note for each in evaluations for note in each.notes)),
        run=run.directory,
        method=run.result.method,
        predict_by=run.result.primary,
        heads={},
        ways=ways,
        exposure=_exposure_of_ensemble(ways, evaluations),
    )


def _exposure_of_ensemble(names: Collection[str], members: Sequence[SplitScores]) -> dict[str, int]:
    """Return the largest count of a member for each task. It is too low only if no member predicts all clips."""
    exposure = {
        name: max(each.exposure.get(head_name(task_key_of(name), each.predict_by), 0) for each in members)
        for name in names
    }
    return exposure if any(exposure.values()) or all(each.exposure for each in members) else {}


def main_predictions(result: RunResult, outputs: Mapping[str, HeadOutputs]) -> dict[str, MaskedLogProbs]:
    """Return the predictions of a run's main predictor, by task key."""
    return {key: main_prediction(result, of_task, task=key) for key, of_task in outputs.items()}


def measure_views(
    trained: TrainedNetwork,
    clips: StoredClipDataset,
    *,
    without: Collection[str] = (),
    after: Callable[[int], object] = lambda _: None,
) -> dict[str, HeadOutputs]:
    """Return the outputs of all heads per task key, averaged over the windows of every clip; on worker 0 only.

    Those of a refitted head come last (`split_refit`). ``without`` is that of `measure_outputs`. Clips without a label
    count, too. ``after`` is called with the number of clips of every finished piece, on every worker.
    """
    model, views, world = trained.model, clips.views.count, distributed.world_size()

    def measure(piece: range) -> dict[str, HeadOutputs]:
        windows = shared_order(piece, views=views, world=world)
        outputs = measure_outputs(model, clips, windows, without=without, **trained.measuring_options)
        after(len(piece))
        return {key: average_views(of_task, views) for key, of_task in outputs.items()}

    return keep_on_first_worker(map(measure, pieces_of(len(clips.index), model, views=views)), len(clips.index))


def shared_order(clips: Sequence[int], *, views: int, world: int) -> list[int]:
    """Return the windows of some clips in an order that gives every worker whole clips.

    Worker ``r`` processes windows ``r``, ``r + world`` and so on. Only the clips left over after the last full round
    are divided among workers.

    >>> shared_order([0, 1, 2], views=2, world=2)
    [0, 2, 1, 3, 4, 5]
    """
    return [
        clip * views + view
        for first in range(0, len(clips), world)
        for view in range(views)
        for clip in clips[first : first + world]
    ]
