"""The splits that the names of a user's tables give, as with ``train.csv`` and ``test.csv``. A column comes first."""

import re
from collections.abc import Sequence
from pathlib import PurePosixPath

from gblend.errors import shorten
from gblend.pipelines.annotations.splits import DEVELOPMENT, JOINED_WORDS, named_split, splits_of_folders
from gblend.storage.patterns import expand_pattern
from gblend.storage.table_parts import parquet_parts


def find_tables(given: Sequence[str]) -> list[str]:
    """Expand patterns, and directories whose Parquet files are named after splits, as on the Hugging Face Hub."""
    tables = []
    for path in (match for each in given for match in expand_pattern(each)):
        parts = parquet_parts(path)
        files = [part.path for part in parts]
        is_divided = not any(part.partition for part in parts) and names_divide(files)
        tables += files if is_divided else [path]
    return tables


def names_divide(paths: Sequence[str]) -> bool:
    """Whether the names of some tables divide all of them into train and other splits."""
    splits = set(splits_of_tables(paths))
    return splits > {"train"} and "" not in splits


def splits_of_tables(paths: Sequence[str]) -> list[str]:
    """Return the split in the name of each table or, if they lie in several folders, of its folder; empty for none.

    >>> splits_of_tables(["trainlist01.csv", "my_dev.parquet/", "test/clips.csv", "latest.csv"])
    ['train', 'val', 'test', '']
    """
    tables = [PurePosixPath(path) for path in paths]
    folders = {table.parent.name for table in tables}
    of_folder = splits_of_folders(folders) if len(folders) > 1 else {}
    splits = []
    for table in tables:
        splits.append(named_split(JOINED_WORDS.sub(r"\1 \2", table.name)) or of_folder.get(table.parent.name, ""))
    if "train" in splits:
        for at, table in enumerate(tables):
            if not splits[at] and {*re.split("[^a-z]+", table.name.lower())} & {*DEVELOPMENT}:
                splits[at] = "val"
    return splits


def replaced_split_notes(paths: Sequence[str]) -> list[str]:
    """Return a note for a random split of tables, if some are named as val or test."""
    held_out = [path for path, split in zip(paths, splits_of_tables(paths), strict=True) if split in ("val", "test")]
    if not held_out:
        return []
    return [
        f"the random split ignores the names of the tables, so train gets clips of {shorten(held_out)}; to keep "
        "their splits, run `gblend manifest csv` without --test"
    ]
