"""The warning for a random split of several tables. No list of names is complete, so any of them may be a test set."""

import glob
import os
import re
import shlex
from collections import Counter
from collections.abc import Sequence
from pathlib import PurePosixPath

import pyarrow as pa

from gblend.errors import shorten
from gblend.pipelines.annotations.notes import WarningNote
from gblend.pipelines.annotations.table import Annotations
from gblend.pipelines.annotations.table_overlap import rows_to_leave_out
from gblend.pipelines.annotations.table_splits import names_divide, roles_of_tables, splits_of_tables
from gblend.pipelines.media.root import MediaRoot
from gblend.storage.patterns import expand_pattern
from gblend.storage.table_parts import parquet_parts
from gblend.storage.urls import WEB, without_signatures

PART_NUMBER = re.compile(r"[-_ .(]*([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{16,}|\d+)\)?")
"""Matches the numbers and random ids in the names of a table's parts."""

OWN_NUMBER = re.compile(
    r"(?i)(?:fold|split|session|subject|speaker|site|room|camera)[-_ ]?\d+|(?<![0-9a-z-])(?:19|20)\d\d(?![0-9a-z])"
)
"""Matches the numbers that tell tables apart: those of a fold or a source, and years."""

ROLE_ORDER = ("train", "trainval", "", "dev", "val", "eval", "test")


def distinct_tables(paths: Sequence[str]) -> list[str]:
    """Return one path for each table. Numbered parts are one table.

    >>> distinct_tables(["clips-01.csv", "clips-02.csv", "unseen.csv"])
    ['clips-01.csv', 'unseen.csv']
    """
    return [parts[0] for parts in _parts_by_table(paths)]


def _parts_by_table(paths: Sequence[str]) -> list[list[str]]:
    tables: dict[tuple[str, ...], list[str]] = {}
    for path in map(without_signatures, paths):
        tables.setdefault((PART_NUMBER.sub("", path), *OWN_NUMBER.findall(path)), []).append(path)
    return list(tables.values())


def _pattern_of(parts: Sequence[str]) -> str:
    """Return a pattern for exactly the parts of a table, or else its first part."""
    folder, name = os.path.split(parts[0])
    pattern = os.path.join(glob.escape(folder), re.sub(r"\*+", "*", PART_NUMBER.sub("*", glob.escape(name))))
    is_in_one_folder = len(parts) > 1 and len({*map(os.path.dirname, parts)}) == 1 and not parts[0].startswith(WEB)
    return pattern if is_in_one_folder and sorted(expand_pattern(pattern)) == sorted(parts) else parts[0]


def mixed_table_notes(clips: Annotations, media: MediaRoot) -> list[str]:
    """Return the note for a draw of all splits, if it mixes several tables or ignores the name of the only one."""
    parts = {own[0]: own for own in _parts_by_table([file for path in clips.sources for file in _files_of(path)])}
    tables = [*parts]
    splits = splits_of_tables(tables)
    if len(tables) == 1:
        is_held_out = splits[0] in ("val", "test")
        return [f"the random split ignores the name of {tables[0]}; to keep its split, leave --test out"] * is_held_out
    videos = ["--videos", media.url, *media.flags()]
    if _can_keep_splits(clips):
        tables_flag = ["--annotations", *clips.sources]
        command = _command("manifest", "csv", *tables_flag, *videos, "--val", "0.1", "--out", "named-splits.parquet")
        remedy = f"To keep their splits, run {command}, or give auto a new --out."
    else:
        rank = dict(zip(tables, map(ROLE_ORDER.index, roles_of_tables(tables)), strict=True))
        rows = Counter(clips.sources[at] for at in clips.table["source"].to_pylist())
        first, *_, last = sorted(tables, key=lambda table: (rank[table], -sum(rows[part] for part in parts[table])))
        out = f"auto-{PurePosixPath(first).stem}"
        train = _command("auto", _pattern_of(parts[first]), *videos, "--out", out)
        evaluate = _command("evaluate", "--run", f"{out}/model", "--data", last, *videos)
        remedy = (
            "To keep them apart, give each a column 'split'; or train on one and test on another, as in "
            f"{train} and {evaluate}."
        )
    mixes = f"The random splits and folds mix the tables {shorten(tables)}, so models train on clips of each."
    return [WarningNote(f"{mixes} {remedy}")]


def _files_of(path: str) -> list[str]:
    """Return the files of a directory, which may be several tables, unless it is partitioned."""
    return [part.path for part in parquet_parts(path) if not part.partition] or [path]


def _can_keep_splits(clips: Annotations) -> bool:
    splits = pa.array(splits_of_tables(clips.sources)).take(clips.table["source"])
    return names_divide(clips.sources) and rows_to_leave_out(clips.table["name"], splits) is not None


def _command(*words: str) -> str:
    return f"`{shlex.join(['gblend', *map(without_signatures, words)])}`"
