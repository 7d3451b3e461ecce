"""Notes on what limits the scores of a cross-validation. They are the same for all folds, so a report has each once."""

import shlex
from collections.abc import Mapping, Sequence

import numpy as np
import pyarrow as pa

from gblend.data.annotations import DRAWN_FOLDS, Folds, read_annotations, read_folds
from gblend.data.clip_index import ClipIndex
from gblend.data.split import count_classes
from gblend.errors import shorten
from gblend.schemas import DatasetInfo, Task
from gblend.schemas.fold_cells import NO_FOLD, SPREADSHEET_ERROR
from gblend.schemas.tables import own_columns, pc
from gblend.storage.urls import without_signatures

MIN_FOLDS = 3


def fold_notes(data: str, info: DatasetInfo, fold: str, *, recipe: str) -> list[str]:
    """Describe the doubts about the column of a fold ("COLUMN=VALUE"). Without a fold, there are none."""
    if not fold:
        return []
    column = fold.partition("=")[0]
    folds = read_folds(data, info, column)
    notes = []
    if folds.divided:
        notes.append(
            f"Groups with clips in several folds: {len(folds.divided)}, such as {folds.divided[0]}. Their test clips "
            "are not unseen data, so the scores are too good."
        )
    notes += missing_value_notes(folds, column)
    clips = read_annotations(data, info)
    is_drawn = DRAWN_FOLDS.fullmatch(column) and column not in clips.column_names
    if is_drawn and info.split_tables:
        recipe = recipe or ("small-cpu" if info.features.modalities else "features")
        command = shlex.join(["gblend", "compare", recipe, "--data", without_signatures(data), "--out", "named-splits"])
        notes.append(
            f"The drawn folds mix the tables {shorten(info.split_tables)}, so models train on clips of each. To keep "
            f"their splits, leave --folds out, as in `{command}`."
        )
    if is_drawn and _lacks_groups(clips):
        names = _possible_groups(own_columns(clips, info.tasks))
        candidates = f" Columns that could serve, also for --folds: {shorten(names)}." if names else ""
        notes.append(
            "The drawn folds take the clips of different files as independent, for lack of groups. If some share a "
            f"speaker or a recording, the scores are too good; give them a column `group`, or --groups.{candidates}"
        )
    return notes


def missing_value_notes(folds: Folds, column: str) -> list[str]:
    """Name the folds that look like a missing value. Leaving them out would change the splits of stored runs."""
    return [
        f"{name!r} in the column {column} counts as a fold of {clips} clips. If it marks a missing value, empty these "
        "cells, and repeat `gblend manifest` and `gblend preprocess`."
        for name, clips in folds.clips.items()
        if NO_FOLD.fullmatch(name) or SPREADSHEET_ERROR.fullmatch(name)
    ]


def _lacks_groups(clips: pa.Table) -> bool:
    """Whether most files are alone in their groups. Even without the user's groups, copies of a file share one."""
    files = clips.group_by("group").aggregate([("uri", "count_distinct")])["uri_count_distinct"].to_numpy()
    return bool(2 * np.count_nonzero(files == 1) > files.sum())


def _possible_groups(columns: pa.Table) -> list[str]:
    """Return the columns with enough values for folds, and at least two clips for each value on average."""
    names = [field.name for field in columns.schema if not pa.types.is_nested(field.type)]
    names = [name for name in names if not isinstance(columns[name].type, pa.BaseExtensionType)]
    return [name for name in names if MIN_FOLDS <= len(pc.unique(columns[name]).drop_null()) <= len(columns) / 2]


def rare_class_notes(folds: Sequence[ClipIndex], tasks: Mapping[str, Task]) -> list[str]:
    """Name the classes that only some folds are scored on, for tasks whose metric is a mean over classes."""
    notes = []
    for key, task in tasks.items():
        counts = np.array([count_classes(fold.labels[key], len(task.classes)) for fold in folds])
        rare = [task.classes[at] for at in np.flatnonzero(counts.any(axis=0) & ~counts.all(axis=0))]
        if rare:
            notes.append(
                f"Some folds lack {len(rare)} of the {len(task.classes)} classes of {task.name} ({shorten(rare)}). "
                "These count less in the mean over folds, which may be too good; use fewer folds, or add clips."
            )
    return notes
