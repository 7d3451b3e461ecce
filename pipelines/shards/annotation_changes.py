"""Describes how a manifest differs from the annotations that a dataset has, for the log."""

from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.manifest import CheckedManifest
from gblend.schemas.layout import DatasetInfo
from gblend.schemas.tables import own_columns, pc
from gblend.schemas.task import Task, class_names
from gblend.storage.files import Store
from gblend.storage.upgrades import stored_annotations


def find_changes(store: Store, info: DatasetInfo, manifest: CheckedManifest, *, with_examples: bool) -> list[str]:
    """Return a line for every column of the annotations that changes, and for clips that are added or left out.

    An example has a former value, such as the path of a file that is to be erased.
    """
    old, old_tasks = stored_annotations(store, info), info.tasks
    rows = pc.index_in(manifest.table["clip_id"].combine_chunks(), value_set=old["clip_id"].combine_chunks())
    before, now = old.take(rows.drop_null()), manifest.table.filter(rows.is_valid())
    own_before, own_now = own_columns(before, old_tasks), manifest.columns
    own_now = own_now.filter(rows.is_valid()) if own_now.num_columns else own_now
    pairs = {name: (before[name], now[name]) for name in ("split", "group", "uri")}
    pairs |= {name: (_as_text(before, name, 0), _as_text(now, name, 0)) for name in ("start_s", "end_s")}
    for name in dict.fromkeys(task.column for task in (*manifest.tasks, *old_tasks)):
        pairs[name] = (_class_names(before, old_tasks, name), _class_names(now, manifest.tasks, name))
    for name in dict.fromkeys((*own_now.column_names, *own_before.column_names)):
        pairs[name] = (_as_text(own_before, name, now.num_rows), _as_text(own_now, name, now.num_rows))
    lines = []
    has_annotations = before["group"].is_valid().to_numpy()
    for name, columns in pairs.items():
        first, second = (pc.fill_null(column, "") for column in columns)
        differs = np.flatnonzero(pc.not_equal(first, second).to_numpy(zero_copy_only=False) & has_annotations)
        if len(differs) and not with_examples:
            lines.append(f"{name} changed: {len(differs)}")
        elif len(differs):
            clip = now["clip_id"][int(differs[0])].as_py()
            values = " -> ".join(column[int(differs[0])].as_py() or "nothing" for column in (first, second))
            lines.append(f"{name} changed: {len(differs)}, such as {clip} ({values})")
    added, left_out = manifest.table.num_rows - now.num_rows, old.num_rows - len(pc.unique(rows.drop_null()))
    lines += [f"clips added: {added}"] if added else []
    return lines + ([f"clips left out: {left_out}"] if left_out else [])


def _class_names(table: pa.Table, tasks: tuple[Task, ...], column: str) -> Any:
    """Return the class names in a label column as text; null for a task that the table lacks."""
    task = next((task for task in tasks if task.column == column), None)
    if task is None:
        return pa.nulls(table.num_rows, pa.string())
    names = class_names(table[column].combine_chunks(), task)
    return names if task.kind == "single" else pc.binary_join(names, "|")


def _as_text(table: pa.Table, name: str, rows: int) -> Any:
    """Return a column as text; ``rows`` nulls if the table lacks the column."""
    if name not in table.column_names:
        return pa.nulls(rows, pa.string())
    if pa.types.is_nested(table[name].type):
        return pa.array([None if value is None else str(value) for value in table[name].to_pylist()], pa.string())
    return table[name].cast(pa.string())
