"""The notes of an evaluation: on the model, and on the clips that it is about to be scored on."""

from collections.abc import Collection

import numpy as np

from gblend.data.choose_window import Views
from gblend.data.run_dataset_info import MUCH_LONGER
from gblend.data.split import count_classes, unknown_class_notes, untrained_note
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.unread_audio import StartOfAudio, unread_audio_notes
from gblend.data.wrong_color_notes import wrong_color_notes
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.fold_clips import FoldClips
from gblend.runs.hidden_modalities import stand_in_notes
from gblend.runs.model_notes import notes_on_predictions
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import DatasetInfo
from gblend.schemas.heads import tasks_by_key
from gblend.scoring.compared_by import chosen_metric
from gblend.scoring.unscored_classes import shown_mean, unscored_class_notes


def notes_on_split(
    trained: TrainedNetwork,
    finished: FinishedRun,
    clips: StoredClipDataset,
    chosen: FoldClips,
    *,
    split: str,
    muted: int,
    without: Collection[str],
) -> list[str]:
    """Return all notes but those on clips that are left out, and on trained clips. This may read every shard."""
    index, info, files, inputs = clips.index, clips.reader.info, clips.reader.files, trained.inputs
    notes = [trained.result.unfinished] if trained.result.unfinished else []
    if muted:
        notes.append(f"{muted} {split} clips are muted videos, which count as videos without audio.")
    if unlabelled := int((~index.labelled()).sum()):
        notes.append(f"{unlabelled} of {len(index)} {split} clips have no label: they are predicted, not scored.")
    notes += [*trained.precision_notes, *_embedding_notes(trained, info, clips.views)]
    notes += filter(None, [*chosen.notes(scored=len(index) - unlabelled), chosen.doubt])
    if trained.result.kept_epoch == 0:
        notes.append("The run returned to epoch 0, the fitted heads (--keep-epoch-0 of train).")
    notes += stand_in_notes(trained, index.present, without)
    notes += notes_on_predictions(finished, trained.result)
    for key, task in inputs.by_key.items():
        has_clip = np.array(count_classes(index.labels[key], len(task.classes))) > 0
        metric = "mAP" if task.kind == "multi" else shown_mean(chosen_metric(finished.config))
        notes += unscored_class_notes(task, has_clip, metric=metric, split=split)
    notes += wrong_color_notes(files.data, info, inputs.modalities)
    if start := StartOfAudio.of({*trained.model.modalities} - {*without}, trained.config.input, info.features):
        notes += unread_audio_notes(start, [index], files=files, info=info)
    notes += unknown_class_notes(tasks_by_key(info.tasks), inputs.by_key)
    for key, count in trained.result.untrained_classes.items():
        names = trained.result.untrained_class_names.get(key, [f"{count} of them, which the run's report names"])
        notes.append(untrained_note(inputs.by_key[key], names))
    return [*notes, *info.split_warnings]


def _embedding_notes(trained: TrainedNetwork, info: DatasetInfo, views: Views) -> tuple[str, ...]:
    """Return notes on where stored embeddings score differently from `gblend predict`, which recomputes them."""
    notes = []
    for name in (name for name in trained.model.modalities if name in trained.inputs.encoders):
        shape, stored = trained.inputs.columns[name].shape, info.columns[name].shape
        if views.crops == "three" and trained.inputs.encoders[name].reads == "rgb":
            notes.append(f"The stored {name} has one crop, so --crops three does not change it; `gblend predict` does.")
        if len(shape) > 1 and stored[0] > MUCH_LONGER * shape[0]:
            notes.append(
                f"Clips have up to {stored[0]} steps of {name}, which are shortened to the {shape[0]} of the training; "
                "`gblend predict` cuts such clips into windows."
            )
    return tuple(notes)
