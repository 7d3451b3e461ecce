"""Which clips belong to the fold of a run: in its own dataset, in another one, or among labelled files.

A copy of a dataset, such as one with noise in its audio, has the same clip ids. The run has trained on the originals of
some of them, whatever the copy's own splits say. So the ids decide, by the folds of the run's own dataset.
"""

from collections.abc import Hashable, Mapping
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from gblend.config.settings import with_defaults
from gblend.data.annotations import (
    DRAWN_FOLDS,
    fold_names,
    former_annotations,
    is_usable_table,
    read_annotations,
    splits_of_fold,
    with_annotations,
)
from gblend.data.clip_index import ClipIndex
from gblend.data.split import open_split
from gblend.errors import InputError, StoreError
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.dataset_location import find_dataset, is_dataset_of, modalities_of_run
from gblend.runs.identity.label_agreement import agree_beyond_chance
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.runs.identity.same_splits import heldout_ids, require_same_draw, splits_by_id
from gblend.runs.trained_network import stored_inputs
from gblend.schemas import DatasetInfo
from gblend.schemas.heads import task_key_of
from gblend.schemas.run import OUTPUTS_FILE
from gblend.schemas.tables import pc
from gblend.schemas.task import class_names, decode_tasks
from gblend.scoring.head_outputs import HELDOUT, load_outputs
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.files import exists

Labels = dict[str, dict[str, Hashable]]
"""Class names by the name of the task and the id of the clip. Clips without a label are left out."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FoldClips:
    """What the fold of a run says about some clips. Without ``fold`` and ``clip_ids``, they keep their own splits."""

    fold: str = ""
    """The fold, if the clips are the run's dataset, which has it."""
    clip_ids: frozenset[str] | None = None
    """Of other clips, those in the split that was asked for."""
    reason: str = ""
    """Why the fold chooses among other clips, or why not. Empty if they share no id with the run's dataset."""
    given: int = 0
    """Number of these clips, in all splits."""
    doubt: str = ""
    """A note for clips that may be those of the run's dataset, and are not chosen by its fold."""

    def notes(self, *, scored: int) -> list[str]:
        """Say which clips were chosen, given the number of those that are used."""
        return [f"{self.reason}: {scored} of the {self.given} given clips are scored."] if self.reason else []


def clips_of_fold(
    run: FinishedRun, data: str, clips: DatasetInfo | pa.Table, *, split: str, is_own: bool = False
) -> FoldClips:
    """Choose a split of the run's fold in the dataset ``data``, or among the rows of a manifest that it names.

    With ``is_own``, the caller knows that it is the run's dataset, wherever it lies.

    Raises:
        InputError: The clips are those of the run's dataset, but its drawn folds have changed, or no clip is in that
            split.
    """
    fold, info = run.result.fold, clips if isinstance(clips, DatasetInfo) else None
    if not fold or (info is not None and not info.annotations):
        return FoldClips()
    if info is not None and (is_own or is_dataset_of(run.directory, run.config, data)):
        return _in_own_dataset(run, data, info)
    table = read_annotations(data, clips) if isinstance(clips, DatasetInfo) else clips
    try:
        own = _own_annotations(run)
    except (InputError, StoreError, OSError) as error:
        return _without_dataset(run, data, table, info, split=split, why=str(error))
    if _are_other_rows(own, table, fold):
        return _as_other_rows(_labels_of(own), table, fold=fold)
    has_folds = _has_same_folds(own, table, fold)
    if other := _as_other_clips(own["clip_id"].to_pylist(), _labels_of(own), table, fold=fold, has_folds=has_folds):
        return other
    own_splits = own["split"].to_pylist()
    by_id = dict(zip(own["clip_id"].to_pylist(), own_splits, strict=True))
    by_fold = dict(zip(_fold_cells(own, fold), own_splits, strict=True)) | {None: None}
    rows = zip(table["clip_id"].to_pylist(), _fold_cells(table, fold), strict=True)
    splits = {clip: by_id.get(clip, by_fold.get(cell)) for clip, cell in rows}  # Added clips have only their column.
    return _of_split(splits, split, fold=fold, source=data, given=len(table))


def open_as_run(run: FinishedRun, data: str, info: DatasetInfo, split: str) -> ClipIndex:
    """Open a split of the run's dataset as the run did, for the clips behind its stored predictions."""
    modalities = modalities_of_run(run.directory, run.config, info)
    fold = clips_of_fold(run, data, info, split=split, is_own=True).fold
    missing = run.config.get("missing", "drop")
    return open_split(data, info, split, modalities, missing=missing, unlabelled="allow", fold=fold).clips


def as_trained(run: FinishedRun, data: str, info: DatasetInfo) -> DatasetInfo:
    """Return the dataset with a run's annotations, or with today's if those or their shards are gone."""
    file = run.config.get(ANNOTATIONS_FILE) or info.annotations
    return with_annotations(data, info, file) if file != info.annotations and is_usable_table(data, file) else info


def _in_own_dataset(run: FinishedRun, data: str, info: DatasetInfo) -> FoldClips:
    """The dataset may have been made again, without the column of the folds or from other clips."""
    fold, table, heldout = run.result.fold, read_annotations(data, info), set(heldout_ids(run))
    column = fold.partition("=")[0]
    if heldout and heldout.isdisjoint(table["clip_id"].to_pylist()):
        return FoldClips()
    if column not in table.column_names and not DRAWN_FOLDS.fullmatch(column):
        return FoldClips(doubt=_doubt(fold, f"{data} has no column {column}"))
    require_same_draw(run, data, info)
    return FoldClips(fold=fold)


def _own_annotations(run: FinishedRun) -> pa.Table:
    """Return the annotations of the run's dataset, with the splits that its fold had."""
    data = find_dataset(run.directory, run.config)
    info = read_dataset_info(data)
    former = former_annotations(data, info, run.config.get(ANNOTATIONS_FILE) or info.annotations)
    if former is None:
        require_same_draw(run, data, info)
    return read_annotations(data, former or info, run.result.fold)


def _without_dataset(
    run: FinishedRun, data: str, clips: pa.Table, info: DatasetInfo | None, *, split: str, why: str
) -> FoldClips:
    """Go by the folds of the clips themselves, if they include some that the run has held out."""
    fold, heldout = run.result.fold, heldout_ids(run)
    column, _, value = fold.partition("=")
    cells = _fold_cells(clips, fold)
    has_column = value in cells and len(fold_names(cells)) >= 3
    has_folds = has_column or (info is not None and bool(DRAWN_FOLDS.fullmatch(column)))
    labels = _heldout_labels(run, heldout)
    if has_folds and _may_be_other_rows(run, heldout, clips, has_column=has_column):
        return _as_other_rows(labels, clips, fold=fold)
    if heldout and (other := _as_other_clips(heldout, labels, clips, fold=fold, has_folds=has_folds)):
        return other
    if info is not None and DRAWN_FOLDS.fullmatch(column):
        require_same_draw(run, data, info)
        return _of_split(
            splits_by_id(read_annotations(data, info, fold)), split, fold=fold, source=data, given=len(clips)
        )
    if (heldout or info is not None) and has_column:
        splits = dict(zip(clips["clip_id"].to_pylist(), splits_of_fold(cells, value), strict=True))
        return _of_split(splits, split, fold=fold, source=data, given=len(clips))
    return FoldClips(doubt=_doubt(fold, why))


def _doubt(fold: str, why: str) -> str:
    return f"The clips of the run's fold {fold} cannot be chosen, so it may have trained on some of these: {why}."


def _are_row_numbers(clips: pa.Table) -> bool:
    """Whether the ids are exactly 0 to N - 1, with or without leading zeros."""
    ids = clips["clip_id"]
    if not pc.all(pc.match_substring_regex(ids, "^[0-9]{1,18}$")).as_py():
        return False
    return np.array_equal(np.sort(ids.cast(pa.int64()).to_numpy()), np.arange(len(clips)))


def _are_other_rows(own: pa.Table, clips: pa.Table, fold: str) -> bool:
    """Whether only row numbers relate two tables of different lengths. If both are sorted, their labels agree, too."""
    if len(own) == len(clips) or not _are_row_numbers(own) or not _are_row_numbers(clips):
        return False
    ours, theirs = _shared_fold_cells(own, clips, fold)
    return ours != theirs or not any(ours)


def _may_be_other_rows(run: FinishedRun, heldout: list[str], clips: pa.Table, *, has_column: bool) -> bool:
    """Return `_are_other_rows` as far as the run tells, which knows the ids of its holdout set and its clip counts."""
    path, result = f"{run.directory}/{OUTPUTS_FILE}", run.result
    if not heldout or not all(map(str.isdecimal, heldout)) or not exists(path) or not _are_row_numbers(clips):
        return False
    is_val = with_defaults(run.config)["blend"]["holdout_share"] == 0.0
    stored = load_outputs(path, task_key_of(result.heads[0]))
    rows = result.train_clips + sum(len(of.labels) for split, of in stored.items() if split != HELDOUT or not is_val)
    rows += sum(result.excluded_clips.values()) + sum(result.unlabelled_clips.values())
    if rows == len(clips) or max(map(int, heldout)) >= rows:
        return False
    if not has_column:
        return True
    cells = _fold_cells(clips, result.fold)
    splits = dict(zip(clips["clip_id"].to_pylist(), splits_of_fold(cells, result.fold.partition("=")[2]), strict=True))
    return {splits[clip] for clip in heldout if clip in splits} != {"val" if is_val else "train"}


def _as_other_rows(own: Labels, clips: pa.Table, *, fold: str) -> FoldClips:
    why = "The ids are row numbers, and the run's dataset has another number of rows"
    doubt = (
        "If these rows are changed copies of the run's own, for example with noise, some may be its training clips, "
        "and the score is too high. The fold chooses among copies that have all rows."
    )
    return FoldClips(
        reason=f"{why}, so the run's fold {fold} does not choose the clips",
        given=len(clips),
        doubt="" if _are_unrelated(own, _labels_of(clips)) else doubt,
    )


def _as_other_clips(
    own_ids: list[str], own: Labels, clips: pa.Table, *, fold: str, has_folds: bool
) -> FoldClips | None:
    """Return the choice for clips that are no version of the run's; None if they are one.

    In a version, most ids of the smaller set are in the other, and the labels do not speak against it. Fewer ids are
    enough if the clips also have the run's folds.
    """
    shared = set(own_ids).intersection(clips["clip_id"].to_pylist())
    if not shared:
        return FoldClips()
    if not has_folds and 2 * len(shared) <= min(len(own_ids), len(clips)):
        why = "Only some ids are those of the run's dataset"
    elif _are_unrelated(own, _labels_of(clips)):
        why = "The ids are those of the run's dataset, but the labels agree no better than chance"
    else:
        return None
    return FoldClips(reason=f"{why}, so the run's fold {fold} does not choose the clips", given=len(clips))


def _has_same_folds(own: pa.Table, clips: pa.Table, fold: str) -> bool:
    """Whether the clips that both tables have agree in the column of a fold."""
    return bool(agree_beyond_chance(*_shared_fold_cells(own, clips, fold)))


def _shared_fold_cells(own: pa.Table, clips: pa.Table, fold: str) -> tuple[list[str | None], list[str | None]]:
    ours = dict(zip(own["clip_id"].to_pylist(), _fold_cells(own, fold), strict=True))
    theirs = dict(zip(clips["clip_id"].to_pylist(), _fold_cells(clips, fold), strict=True))
    shared = [clip for clip in ours if clip in theirs]
    return [ours[clip] for clip in shared], [theirs[clip] for clip in shared]


def _are_unrelated(own: Labels, given: Labels) -> bool:
    """Whether the labels of some task can be compared, and those of none agree. A single task may have any name."""
    is_single = len(own) == len(given) == 1
    verdicts = []
    for name, ours in own.items():
        theirs = next(iter(given.values())) if is_single else given.get(name, {})
        shared = [clip for clip in ours if clip in theirs]
        verdicts.append(agree_beyond_chance([ours[clip] for clip in shared], [theirs[clip] for clip in shared]))
    return False in verdicts and True not in verdicts


def _of_split(splits: Mapping[str, str | None], split: str, *, fold: str, source: str, given: int) -> FoldClips:
    chosen = frozenset(clip for clip, its_split in splits.items() if its_split == split)
    if not chosen:
        raise InputError(
            f"{source} has clips of the run's dataset, but none that is in {split} for its fold {fold}; add those "
            "clips, or choose another --split or the run of another fold"
        )
    reason = f"The ids are those of the run's dataset, so {split} of the run's fold {fold} chooses the clips"
    return FoldClips(clip_ids=chosen, reason=reason, given=given)


def _fold_cells(clips: pa.Table, fold: str) -> list[str | None]:
    """Return each clip's cell in the column of a fold; None if there is no such column, as for drawn folds."""
    column = fold.partition("=")[0]
    return clips[column].cast(pa.string()).to_pylist() if column in clips.column_names else [None] * len(clips)


def _labels_of(clips: pa.Table) -> Labels:
    labels: Labels = {}
    for task in decode_tasks(clips.schema.metadata, what="the clips"):
        names = class_names(clips[task.column].combine_chunks(), task).to_pylist()
        labels[task.name] = {
            clip: frozenset([name] if task.kind == "single" else name)
            for clip, name in zip(clips["clip_id"].to_pylist(), names, strict=True)
            if name is not None
        }
    return labels


def _heldout_labels(run: FinishedRun, clip_ids: list[str]) -> Labels:
    """Return the labels that a run has stored with its predictions for the holdout set, in the order of its ids."""
    path, inputs = f"{run.directory}/{OUTPUTS_FILE}", stored_inputs(run.directory)
    labels: Labels = {}
    for key, task in inputs.by_key.items() if inputs is not None and exists(path) else ():
        outputs = load_outputs(path, key, split=HELDOUT).get(HELDOUT)
        if outputs is None or len(outputs.labels) != len(clip_ids):
            continue
        rows = zip(clip_ids, outputs.labels, np.asarray(outputs.counted.any(axis=0)), strict=True)
        labels[task.name] = {
            clip: frozenset(task.classes[at] for at in (np.flatnonzero(label) if outputs.several else [label]))
            for clip, label, is_labelled in rows
            if is_labelled
        }
    return labels
