"""Reads the annotations that a dataset has beside its shards (`gblend.schemas.tables`)."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

import numpy as np
import pyarrow as pa

from gblend.data.folds import group_folds, join_sets
from gblend.data.text_column import TextColumn
from gblend.errors import InputError
from gblend.holdout import Label
from gblend.schemas import DatasetInfo
from gblend.schemas.checks import require_columns
from gblend.schemas.layout import CLIPS_FILE, require_annotations_name
from gblend.schemas.tables import SPLITS, annotations_schema, ledger_of, own_columns, pc
from gblend.schemas.task import decode_tasks
from gblend.storage.dataset_files import (
    HINT,
    find_dataset_info,
    read_annotations_table,
    read_dataset_info,
    read_ledger,
    read_shard_table,
)
from gblend.storage.files import Store, exists
from gblend.storage.shard_files import ShardFiles

_read_table = lru_cache(maxsize=1)(read_annotations_table)
"""Its name has a checksum, so the file never changes."""


def read_annotations(data: str, info: DatasetInfo, fold: str = "") -> pa.Table:
    """Return the annotations, one row per clip of the manifest. A fold ("COLUMN=VALUE") decides the splits."""
    if not info.annotations:
        raise InputError(
            f"{data} has no columns for folds, because it was made by release 0.1.0; make its manifest again, with the "
            "column of folds, and run `gblend preprocess`"
        )
    table = _read_table(data, info.annotations)
    path = f"{data.rstrip('/')}/{info.annotations}"
    require_columns(table.schema, annotations_schema(info.tasks), what=path, remedy=HINT)
    if fold:
        column, _, value = fold.partition("=")
        texts = fold_texts(table, column, info, data=data)
        splits = pa.array(splits_of_fold(texts, value), pa.string())
        table = table.set_column(table.schema.get_field_index("split"), "split", splits)
    return table


def release_annotations() -> None:
    """Give the memory of the table that was read last back to the system. Arrow would keep it for its next table."""
    _read_table.cache_clear()
    pa.default_memory_pool().release_unused()


FORMER_DRAWN_COLUMN = "drawn_with_seed"
"""By this column, release 0.3.0 recorded that `gblend.Dataset.from_arrays` had drawn the splits."""


def drawn_splits(data: str, info: DatasetInfo) -> tuple[str, ...]:
    """Return `DatasetInfo.drawn_splits`, also for a dataset of release 0.3.0."""
    return SPLITS if FORMER_DRAWN_COLUMN in read_own_columns(data, info).column_names else info.drawn_splits


def with_drawn_column(table: pa.Table, data: str, *, seed: int) -> pa.Table:
    """Add `FORMER_DRAWN_COLUMN` if the dataset has it. Without the column, its runs would count as outdated."""
    info = find_dataset_info(data)
    has_column = info is not None and FORMER_DRAWN_COLUMN in read_own_columns(data, info).column_names
    return table.append_column(FORMER_DRAWN_COLUMN, pa.repeat(seed, len(table))) if has_column else table


def read_own_columns(data: str, info: DatasetInfo) -> pa.Table:
    """Return the columns that users gave the clips of a dataset, such as titles. Those of release 0.1.0 have none."""
    return own_columns(read_annotations(data, info), info.tasks) if info.annotations else pa.table({})


def current_ledger(data: str, info: DatasetInfo) -> pa.Table | None:
    """Return the ledger in the state that ``dataset.json`` describes, which the annotations have since format 4."""
    return ledger_of(read_annotations(data, info)) if info.annotations else read_ledger(data)


def with_annotations(data: str, info: DatasetInfo, file: str) -> DatasetInfo:
    """Return the dataset as it was when ``dataset.json`` named this table of annotations."""
    if file == info.annotations:
        return info
    if not exists(f"{data.rstrip('/')}/{require_annotations_name(file)}"):
        raise InputError(
            f"{data} has no {file}; if the dataset has changed since this job began, run the job again, and otherwise "
            "name another --annotations-file, or leave it out"
        )
    table = _read_table(data, file)
    counts: dict[str, dict[str, int]] = {}
    groups = table.group_by(["split", "ledger.status"], use_threads=False)
    for row in groups.aggregate([([], "count_all")]).to_pylist():
        counts.setdefault(row["split"], {})[row["ledger.status"]] = row["count_all"]
    used = set(table["ledger.shard"].drop_null().unique().to_pylist())
    shards = tuple(shard for shard in info.shards if shard.name in used)
    if len(shards) < len(used) or not _has_stored_clips(data, file, info.annotations, info.index):
        raise InputError(
            f"the dataset {data} has changed, and does not have the clips of {file} any more; train on the current "
            "annotations"
        )
    tasks = decode_tasks(table.schema.metadata, what=file)
    return replace(info, annotations=file, tasks=tasks, counts=counts, shards=shards, present={}, columns_in_use=False)


def former_annotations(data: str, info: DatasetInfo, file: str) -> DatasetInfo | None:
    """Return what `read_annotations` needs for a former table, whose shards may be gone; None if the table is gone."""
    if file == info.annotations:
        return info
    if not exists(f"{data.rstrip('/')}/{require_annotations_name(file)}"):
        return None
    return replace(info, annotations=file, tasks=decode_tasks(_read_table(data, file).schema.metadata, what=file))


def is_usable_table(data: str, file: str) -> bool:
    """Whether a dataset can still be read with this table of annotations."""
    try:
        with_annotations(data, read_dataset_info(data), file)
    except InputError:
        return False
    return True


IDENTITY = ["clip_id", "uri", "start_s", "end_s"]
"""Columns by which a row of the annotations and a row of ``clips.arrow`` are the same clip."""


@lru_cache(maxsize=8)
def _has_stored_clips(data: str, file: str, present_file: str, index: str) -> bool:
    """Whether the rows that a former table names still hold its clips. ``index`` changes with the shards."""
    columns = [*IDENTITY, "ledger.status", "ledger.shard", "ledger.row"]
    former = rows_by_shard(_read_table(data, file).select(columns))
    present = rows_by_shard(read_annotations_table(data, present_file, columns=columns)) if present_file else {}

    def holds(shard: str) -> bool:
        rows = former[shard]["ledger.row"]
        stored = read_shard_table(Store(data), shard, CLIPS_FILE)
        if pc.max(rows).as_py() >= stored.num_rows:
            return False
        return all(stored[name].take(rows).equals(former[shard][name]) for name in IDENTITY)

    changed = [shard for shard, rows in former.items() if shard not in present or not rows.equals(present[shard])]
    return all(ShardFiles(data).map(holds, changed))


@dataclass(frozen=True, kw_only=True, slots=True)
class Folds:
    """The folds in a column of a dataset, with the number of clips of each, and of those without a fold."""

    clips: dict[str, int]
    left_out: int
    divided: tuple[str, ...]
    """Groups with clips in several folds, whose clips in the test fold are no unseen data."""


def read_folds(data: str, info: DatasetInfo, column: str) -> Folds:
    """Count the stored clips of every fold."""
    table = read_annotations(data, info)
    texts = fold_texts(table, column, info, data=data)
    stored = zip(texts, table["group"].to_pylist(), table["ledger.status"].to_pylist(), strict=True)
    rows = [(text, group) for text, group, status in stored if status == "ok"]
    counts = Counter(text for text, _ in rows)
    folds_of_group = Counter(group for text, group in set(rows) if text is not None)
    return Folds(
        clips={name: counts[name] for name in fold_names(texts)},
        left_out=counts[None],
        divided=tuple(sorted(group for group, folds in folds_of_group.items() if folds > 1)),
    )


def rows_by_shard(annotations: pa.Table) -> dict[str, pa.Table]:
    """Return the annotations of the stored clips, per shard and sorted by row."""
    chosen = pc.equal(annotations["ledger.status"], "ok")
    rows = annotations.filter(chosen).sort_by([("ledger.shard", "ascending"), ("ledger.row", "ascending")])
    if not len(rows):
        return {}
    counts = TextColumn(rows["ledger.shard"].combine_chunks()).counts()
    ends = np.cumsum([*counts.values()]).tolist()
    return {shard: rows.slice(end - count, count) for (shard, count), end in zip(counts.items(), ends, strict=True)}


DRAWN_FOLDS = re.compile(r"(-?[0-9]+)-fold")
"""Names that stand for a column of so many drawn folds, such as ``5-fold``."""


def fold_column(folds: str | int, data: str, info: DatasetInfo) -> str:
    """Return the column for ``--folds``, which is the name of one, or a number of folds to draw."""
    drawn = f"{folds}-fold"
    is_number = DRAWN_FOLDS.fullmatch(drawn) and folds not in read_own_columns(data, info).column_names
    return drawn if is_number else str(folds)


@lru_cache(maxsize=1)
def _drawn_folds(data: str, file: str, label_columns: tuple[str, ...], count: int) -> tuple[str | None, ...]:
    """Divide the stored, labelled clips into stratified folds of whole groups and files."""
    table = _read_table(data, file)
    is_labelled = np.any([table[name].is_valid().to_numpy() for name in label_columns], axis=0)
    rows = np.flatnonzero(is_labelled & pc.equal(table["ledger.status"], "ok").to_numpy())
    clips = table.take(rows)
    groups, files = (TextColumn(clips[name].combine_chunks()).codes() for name in ("group", "uri"))
    if len(rows):
        groups = join_sets(groups, files)
    most = len(np.unique(groups))
    if not 3 <= count <= most:
        raise InputError(
            f"--folds must be at least 3 (test, val and train) and at most the {most} groups of labelled clips in "
            f"{data}, got {count}; choose another number, or name a column of folds"
        )
    labels: list[set[Label]] = [set() for _ in rows]
    for name in label_columns:
        for of_clip, label in zip(labels, clips[name].to_pylist(), strict=True):
            classes = [label] if isinstance(label, int) else label or []
            of_clip.update((name, each) for each in classes)
    fold_of = dict(zip(rows.tolist(), map(str, group_folds(labels, groups, count, seed=0)), strict=True))
    return tuple(map(fold_of.get, range(len(table))))


def fold_texts(annotations: pa.Table, column: str, info: DatasetInfo, *, data: str) -> Sequence[str | None]:
    """Return the fold of every clip as text; None if it has none."""
    names = [*own_columns(annotations, info.tasks).column_names, "group"]
    if column not in names and (drawn := DRAWN_FOLDS.fullmatch(column)):
        return _drawn_folds(data, info.annotations, tuple(task.column for task in info.tasks), int(drawn[1]))
    if column not in names:
        raise InputError(
            f"{data} has no column {column!r} of folds; it has {', '.join(names)}; add the column to your table, make "
            "the manifest again and run `gblend preprocess`, or give --folds a number"
        )
    texts = annotations[column].cast(pa.string()).to_pylist()
    folds = fold_names(texts)
    if len(folds) < 3:
        raise InputError(
            f"column {column!r} of {data} has {len(folds)} folds ({', '.join(folds)}); at least 3 are needed, "
            "for test, val and train"
        )
    return texts


def fold_names(texts: Sequence[str | None]) -> tuple[str, ...]:
    """Return the folds in order: by number if all are numbers, else by name.

    >>> fold_names(["10", "9", None, "10"]), fold_names(["b", "a", "10"])
    (('9', '10'), ('10', 'a', 'b'))
    """
    names = sorted({text for text in texts if text is not None})
    try:
        return tuple(sorted(names, key=float))
    except ValueError:
        return tuple(names)


def splits_of_fold(texts: Sequence[str | None], fold: str) -> list[str | None]:
    """Return the split of every clip if this fold is the test split; None for clips without a fold.

    >>> splits_of_fold(["0", "1", "2", None, "3"], "3")
    ['val', 'train', 'train', None, 'test']
    """
    names = fold_names(texts)
    if fold not in names:
        raise InputError(f"there is no fold {fold!r}; the folds are {', '.join(names)}")
    splits = dict.fromkeys(names, "train")
    splits[names[(names.index(fold) + 1) % len(names)]] = "val"
    splits[fold] = "test"
    return [None if text is None else splits[text] for text in texts]
