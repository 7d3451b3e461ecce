"""The splits that the names of a user's tables give, as with ``train.csv`` and ``test.csv``. A column comes first."""

import re
from collections.abc import Sequence
from pathlib import PurePosixPath

from gblend.pipelines.annotations.splits import (
    DEVELOPMENT,
    FOLDER_WORDS,
    JOINED_WORDS,
    canonical_split,
    named_split,
    splits_of_folders,
)
from gblend.schemas.tables import SPLITS
from gblend.storage.patterns import expand_pattern
from gblend.storage.table_parts import parquet_parts

EVALUATION = frozenset({"eval", "evaluate", "evaluation", "holdout", "heldout"})
"""Names of the test split, or of val beside a test table if no other table is val."""

DEVELOPMENT_WORDS = frozenset({*DEVELOPMENT, "devel"})
"""Names of val beside a training table, and otherwise of train, as in DCASE and FSD50K."""

ENDING = re.compile(rf"(?<=...)({'|'.join(sorted(FOLDER_WORDS))}|labels?|annotations?|meta|metadata)$")
"""Matches the second word of ``testlabels``."""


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


def splits_of_tables(paths: Sequence[str], *, has_val_rows: bool = False) -> list[str]:
    """Return the split in the name of each table or, if they lie in several folders, of its folder; empty for none.

    ``has_val_rows``: a column of splits puts some rows into val.

    >>> splits_of_tables(["trainlist01.csv", "my_dev.parquet/", "test/clips.csv", "latest.csv"])
    ['train', 'val', 'test', '']
    >>> splits_of_tables(["dev.csv", "eval.csv"]), splits_of_tables(["trainval.csv", "eval.csv", "testLabels.csv"])
    (['train', 'test'], ['train', 'val', 'test'])
    """
    roles = roles_of_tables(paths)
    # Beside a plain training table, ``train_val`` may be its held-out part.
    roles = [("" if "train" in roles else "train") if role == "trainval" else role for role in roles]
    meanings = {"dev": "val" if "train" in roles else "train" if {"val", "eval", "test"} & {*roles} else ""}
    # `auto` trains its final model on val too, so a further held-out table must not join it.
    has_val = has_val_rows or any(meanings.get(role, role) == "val" for role in roles)
    meanings["eval"] = "val" if "test" in roles and not has_val else "test"
    return [meanings.get(role, role) for role in roles]


def roles_of_tables(paths: Sequence[str]) -> list[str]:
    """Return `splits_of_tables`, with ``trainval``, ``dev`` and ``eval`` where the other tables decide."""
    tables = [PurePosixPath(path) for path in paths]
    folders = {table.parent.name for table in tables}
    of_folder = splits_of_folders(folders) if len(folders) > 1 else {}
    roles = []
    for table in tables:
        in_name = _words(table.name)
        in_folder = _words(table.parent.name) - FOLDER_WORDS if len(folders) > 1 else set()
        # A split's plain name comes first, also that of the folder.
        role = named_split(JOINED_WORDS.sub(r"\1 \2", table.name)) or of_folder.get(table.parent.name, "")
        if role == "test" and not {"test", "testing"} & (in_name | in_folder):
            role = "eval"
        roles.append(role or _role(in_name) or (_role(in_folder) if len(in_folder) == 1 else ""))
    return roles


def _words(name: str) -> set[str]:
    spaced = re.sub("(?<=[a-z])(?=[A-Z])", " ", name).lower()
    return {ENDING.sub("", word) for word in re.findall("[a-z]+", re.sub(r"(h[eo]ld)[-_ ]out", r"\1out", spaced))}


def _role(words: set[str]) -> str:
    splits = {canonical_split(word) for word in words - EVALUATION} & {*SPLITS}
    if words & DEVELOPMENT_WORDS:
        return "dev"
    if "trainval" in words or splits == {"train", "val"} or (splits == {"train"} and words & EVALUATION):
        return "trainval"
    if splits:
        return splits.pop() if len(splits) == 1 else ""
    return "eval" if words & EVALUATION else ""
