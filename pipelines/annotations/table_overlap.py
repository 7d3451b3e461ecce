"""Clips that the user's tables have in several splits. Each stays in one split, and no other clip moves."""

import shlex
from dataclasses import replace
from typing import Any

import numpy as np

from gblend.errors import shorten
from gblend.pipelines.annotations.columns import make_clip_ids, pc, to_array, to_mask
from gblend.pipelines.annotations.match_files import to_plain_paths, without_root
from gblend.pipelines.annotations.notes import WarningNote
from gblend.pipelines.annotations.table import Annotations, BadRows
from gblend.storage.urls import without_signatures

MIN_LEFT = 3
"""With fewer files, train cannot spare one for val."""


def rows_to_leave_out(keys: Any, splits: Any) -> np.ndarray | None:
    """Return a mask of the rows without which every key has one split. None if too little would remain.

    Test keeps a key before val, and both before train, unless train would lose most of its rows and they would not.

    >>> import pyarrow as pa
    >>> rows_to_leave_out(pa.array([*"abcdde"]), pa.array(["train"] * 4 + ["test"] * 2)).nonzero()[0].tolist()
    [3]
    """
    codes = to_array(keys).dictionary_encode().indices.to_numpy()
    in_train = to_mask(pc.equal(splits, "train"))
    in_test = to_mask(pc.equal(splits, "test"))
    of_val = ~in_train & ~in_test & np.isin(codes, codes[in_test])
    is_shared = np.isin(codes, np.intersect1d(codes[in_train], codes[~in_train]))
    if not is_shared.any():
        return of_val
    can_spare = len(np.unique(codes[in_train & ~is_shared])) >= MIN_LEFT
    if can_spare and is_shared[in_train].mean() <= max(0.5, is_shared[~in_train].mean()):
        return of_val | (is_shared & in_train)
    return None if is_shared[~in_train].all() else of_val | (is_shared & ~in_train)


def is_part_of_val(clips: Annotations, is_own: Any) -> bool:
    """Whether other rows put all the clips of some rows into val."""
    keys = _keys(clips, _spans(clips))
    own = to_mask(is_own)
    in_val = to_mask(pc.equal(clips.table["split"], "val")) & ~own
    return bool(to_mask(pc.is_in(keys.filter(own), keys.filter(in_val))).all())


def _spans(clips: Annotations) -> Any:
    """Return the file, the start and the end of each row as one text."""
    paths = without_root(to_plain_paths(to_array(clips.table["name"])), clips.root)
    return make_clip_ids(paths, clips.table["start_s"], clips.table["end_s"])


def _keys(clips: Annotations, spans: Any) -> Any:
    """Return a text for each row, which is equal for the rows of one clip."""
    return pc.binary_join_element_wise(spans, pc.fill_null(to_array(clips.table["clip_id"]), ""), "\n")


def without_repeated_clips(clips: Annotations, *, bad_rows: BadRows) -> Annotations:
    """Leave out the rows that repeat a clip of another split, with a warning for each table that loses some."""
    table = clips.table
    spans = _spans(clips)
    keys = _keys(clips, spans)
    is_left_out = rows_to_leave_out(keys, table["split"])
    if is_left_out is None or not is_left_out.any():
        return clips
    is_repeated = to_mask(pc.is_in(keys, keys.filter(is_left_out)))
    sources = table["source"].to_numpy()
    clips = replace(clips, notes=(*clips.notes, *_alternative_split_notes(clips, keys)))
    if bad_rows == "report":  # Existing manifests have kept the first row.
        tables = shorten([clips.sources[at] for at in np.unique(sources[is_repeated])])
        note = (
            f"The tables {tables} have {is_left_out.sum()} clips in several splits. With --bad-rows report, the first "
            "row of each counts, so list the test table first."
        )
        return replace(clips, notes=(*clips.notes, WarningNote(note)))
    if _contradict(clips, keys, is_repeated):
        return clips
    notes = []
    for source in np.unique(sources[is_left_out]):
        is_lost = is_left_out & (sources == source)
        is_twin = ~is_left_out & to_mask(pc.is_in(keys, keys.filter(is_lost)))
        name = clips.sources[source]
        others = shorten([clips.sources[at] for at in np.unique(sources[is_twin])])
        splits = " or ".join(pc.unique(table["split"].filter(is_twin)).to_pylist())
        is_copy = is_lost[sources == source].all() and is_twin[np.isin(sources, sources[is_twin])].all()
        if is_copy and splits == "test":
            note = (
                f"The table {others} is a copy of {name}. Its clips count only as {splits}, so their score is that "
                f"of {name}, and not of a separate set."
            )
        else:
            note = (
                f"The table {name} shares {is_lost.sum()} of its clips with {others}, such as "
                f"{spans.filter(is_lost)[0]}. They count only as {splits}."
            )
        notes.append(WarningNote(note))
    duplicates = (*clips.duplicates, *spans.filter(is_left_out).to_pylist())
    return replace(clips, table=table.filter(~is_left_out), duplicates=duplicates, notes=(*clips.notes, *notes))


def _alternative_split_notes(clips: Annotations, keys: Any) -> list[str]:
    """Return a warning if the tables divide the same clips in several ways, as the three lists of UCF101 do."""
    codes = to_array(keys).dictionary_encode().indices.to_numpy()
    sources = clips.table["source"].to_numpy()
    rows = {path: codes[sources == at] for at, path in enumerate(clips.sources) if path in clips.named_splits}
    training = [path for path in rows if clips.named_splits[path] == "train"]
    scored = [path for path in rows if path not in training]

    def overlap(one: str, other: str) -> bool:
        return bool(np.isin(rows[one], rows[other]).any())

    if len(training) < 2:
        return []
    first, *others = training
    partners = [path for path in scored if not overlap(first, path)]
    has_alternative = any(overlap(first, other) and overlap(other, path) for other in others for path in partners)
    if not has_alternative or partners == scored:
        return []
    in_train = np.unique(np.concatenate([rows[path] for path in training]))
    shared = np.isin(in_train, np.concatenate([rows[path] for path in scored])).sum()
    flag = shlex.join(["--annotations", *map(without_signatures, [first, *partners])])
    note = (
        f"The tables look like alternative splits, so {shared} of the {len(in_train)} training clips are also in "
        f"another split. To use one of them, run `gblend manifest csv` with `{flag}` and a new --out."
    )
    return [WarningNote(note)]


def _contradict(clips: Annotations, keys: Any, is_repeated: np.ndarray) -> bool:
    """Whether repeated rows differ in a label, or have columns of splits that differ by more than a copy of val."""
    rows = clips.table.filter(is_repeated)
    names = keys.filter(is_repeated).to_pylist()

    def count_distinct(*columns: str) -> int:
        return len({*zip(names, *(map(str, rows[column].to_pylist()) for column in columns), strict=True)})

    return (
        count_distinct(*(task.column for task in clips.tasks)) > count_distinct()
        or count_distinct("source", "split") > count_distinct("source")
        or (not clips.named_splits and "train" in rows["split"].to_pylist())
    )
