"""Which clips of other data belong to the fold of a run.

A copy of a dataset, such as one with noise in its audio, has the same clip ids. The run has trained on the originals of
some of them, whatever the copy's own splits say. So the ids decide, by the folds of the run's own dataset.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa

from gblend.data.annotations import DRAWN_FOLDS, fold_names, read_annotations, splits_of_fold, with_annotations
from gblend.data.clip_index import ClipIndex, read_index
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.data.split import Split, choose_clips, translate_clips
from gblend.errors import InputError, StoreError
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.dataset_location import find_dataset
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.schemas import DatasetInfo, Task
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.run import HOLDOUT_FILE
from gblend.schemas.task import class_names
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_json
from gblend.storage.files import exists
from gblend.storage.shard_files import ShardFiles


@dataclass(frozen=True, kw_only=True, slots=True)
class FoldClips:
    """What the fold of a run says about some clips."""

    clip_ids: frozenset[str] | None = None
    """The clips of the split that was asked for. None if the clips keep their own splits."""
    is_known: bool = True
    """Whether the run's dataset has decided this. It may be gone."""
    note: str = ""
    """For clips of the run's dataset whose folds cannot be found."""


def as_trained(run: FinishedRun, data: str, info: DatasetInfo) -> DatasetInfo:
    """Return the dataset with a run's annotations, or with today's if ``--on-change redo`` has replaced those.

    A split may then still be the same. Drawn folds depend on all clips, and so are not.
    """
    try:
        return with_annotations(data, info, run.config.get(ANNOTATIONS_FILE) or info.annotations)
    except InputError:
        if DRAWN_FOLDS.fullmatch(run.result.fold.partition("=")[0]):
            raise InputError(f"{data} has changed since the folds were drawn") from None
        return info


def clips_of_fold(run: FinishedRun, clips: pa.Table, tasks: Sequence[Task], *, split: str, source: str) -> FoldClips:
    """Choose a split of the run's fold among the rows of a manifest, or of another dataset's annotations.

    Raises:
        InputError: The clips are those of the run's dataset, and none is in that split. ``source`` names them.
    """
    fold = run.result.fold
    if not fold:
        return FoldClips()
    try:
        data = find_dataset(run.directory, run.config)
        info = as_trained(run, data, read_dataset_info(data))
        own = read_annotations(data, info, fold)
    except (InputError, StoreError, OSError) as error:
        return _without_dataset(run, clips, split=split, source=source, why=str(error))
    if not _are_same_clips(_labels_by_id(own, info.tasks), _labels_by_id(clips, tasks)):
        return FoldClips()
    own_splits = own["split"].to_pylist()
    by_id = dict(zip(own["clip_id"].to_pylist(), own_splits, strict=True))
    by_fold = dict(zip(_fold_cells(own, fold), own_splits, strict=True)) | {None: None}
    rows = zip(clips["clip_id"].to_pylist(), _fold_cells(clips, fold), strict=True)
    splits = {clip: by_id.get(clip, by_fold.get(cell)) for clip, cell in rows}  # Added clips have only their column.
    return FoldClips(clip_ids=_of_split(splits, split, fold=fold, source=source))


def open_clips(files: ShardFiles, info: DatasetInfo, clip_ids: Collection[str], inputs: RunDatasetInfo) -> Split:
    """Open some clips from all splits of a dataset, as `open_split` opens one split for the model of a run."""
    batches = [read_index(files, info, split, inputs.modalities).to_arrow() for split in info.splits]
    index = ClipIndex.from_arrow(pa.Table.from_batches(batches).combine_chunks().to_batches()[0])
    index = index.take(np.array([clip in clip_ids for clip in index.clip_ids]))
    index, unknown = translate_clips(index, tasks_by_key(info.tasks), inputs.by_key)
    opened = choose_clips(index, missing="zero", unlabelled="keep")
    if not len(opened.clips):
        raise InputError(
            f"none of the {len(clip_ids)} clips of the run's fold is stored in {files.data} with a class and a "
            "modality that the model knows; see `gblend inspect`"
        )
    return replace(opened, left_out=(*unknown, *opened.left_out))


def _without_dataset(run: FinishedRun, clips: pa.Table, *, split: str, source: str, why: str) -> FoldClips:
    """Go by the column of the folds, if the clips include those that the run has held out."""
    fold, path = run.result.fold, f"{run.directory}/{HOLDOUT_FILE}"
    ids, heldout = clips["clip_id"].to_pylist(), set(read_json(path) if exists(path) else ())
    if heldout and 2 * len(heldout.intersection(ids)) <= len(heldout):
        return FoldClips(is_known=False)
    cells, value = _fold_cells(clips, fold), fold.partition("=")[2]
    if heldout and value in cells and len(fold_names(cells)) >= 3:
        splits = dict(zip(ids, splits_of_fold(cells, value), strict=True))
        return FoldClips(clip_ids=_of_split(splits, split, fold=fold, source=source), is_known=False)
    note = f"The clips of the run's fold {fold} cannot be chosen, so it may have trained on some of these: {why}."
    return FoldClips(is_known=False, note=note)


def _of_split(splits: Mapping[str, str | None], split: str, *, fold: str, source: str) -> frozenset[str]:
    chosen = frozenset(clip for clip, its_split in splits.items() if its_split == split)
    if not chosen:
        raise InputError(
            f"{source} has clips of the run's dataset, but none that is in {split} for its fold {fold}; add those "
            "clips, or choose another --split or the run of another fold"
        )
    return chosen


def _fold_cells(clips: pa.Table, fold: str) -> list[str | None]:
    """Return each clip's cell in the column of a fold; None if there is no such column, as for drawn folds."""
    column = fold.partition("=")[0]
    return clips[column].cast(pa.string()).to_pylist() if column in clips.column_names else [None] * len(clips)


def _labels_by_id(clips: pa.Table, tasks: Sequence[Task]) -> dict[str, str]:
    """Return the class names of each clip as one text, whatever the order of the tasks."""
    columns = [class_names(clips[task.column].combine_chunks(), task).to_pylist() for task in tasks]
    rows = zip(clips["clip_id"].to_pylist(), *columns, strict=True)
    return {clip: str(sorted(map(str, labels))) for clip, *labels in rows}


def _are_same_clips(own: Mapping[str, str], given: Mapping[str, str]) -> bool:
    """Whether two sets of clips, given as labels by id, are versions of one dataset.

    Most ids of the smaller one must be in the other. Unrelated tables share their row numbers, so these count only if
    both have all of them, and the labels agree closer to always than to chance (Cohen's kappa above 0.5).
    """
    shared = own.keys() & given.keys()
    if not (_are_row_numbers(own) and _are_row_numbers(given)):
        return 2 * len(shared) > min(len(own), len(given))
    if own.keys() != given.keys():
        return False
    counts, given_counts = Counter(own.values()), Counter(given.values())
    by_chance = sum(count * given_counts[label] for label, count in counts.items()) / len(own) ** 2
    return sum(own[clip] == given[clip] for clip in shared) / len(own) >= (1 + by_chance) / 2


def _are_row_numbers(clip_ids: Collection[str]) -> bool:
    """Whether ids count the rows of a table.

    >>> [_are_row_numbers(ids) for ids in (["01", "00", "02"], ["1", "2"], ["0", "7"], ["a"])]
    [True, True, False, False]
    """
    if not all(clip.isdecimal() for clip in clip_ids):
        return False
    return sorted(map(int, clip_ids)) in ([*range(len(clip_ids))], [*range(1, len(clip_ids) + 1)])
