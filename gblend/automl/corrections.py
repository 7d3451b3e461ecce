"""The user's corrections of the table that `auto` writes, and whether a later source has them.

The source always decides what is trained on. So that no correction is dropped unnoticed, ``corrections.json`` keeps the
cells in which an edited table has differed from the dataset.
"""

import logging
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from hashlib import sha256
from typing import Any

import pyarrow as pa

from gblend.automl.directory import HELD_OUT_FILE, former_versions, set_aside
from gblend.automl.settings import read_settings, update_settings
from gblend.data.annotations import drawn_splits
from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.labels import LABEL_SEPARATOR, NO_CLASS
from gblend.pipelines.annotations.spreadsheet_values import is_converted
from gblend.pipelines.manifest import DrawnSplits
from gblend.schemas import Task, decode_tasks
from gblend.schemas.run import AUTO_DATA, AUTO_FILE
from gblend.schemas.tables import make_clip_id
from gblend.schemas.task import class_names
from gblend.storage.dataset_files import find_dataset_info
from gblend.storage.documents import read_optional, write_json
from gblend.storage.files import Store, exists
from gblend.storage.paths import absolute
from gblend.storage.upgrades import stored_annotations

logger = logging.getLogger(__name__)

CORRECTIONS_FILE = "corrections.json"

Cells = dict[str, dict[str, str]]
"""By clip and column. A clip is named by its file and span, because a spreadsheet may change its id."""

REMOVED = {"row": "removed"}


def is_table_edited(root: str) -> bool:
    """Tell whether the table of predictions is no longer as `auto` wrote it."""
    contents = Store(root).read(HELD_OUT_FILE)
    return contents is not None and sha256(contents).hexdigest() != read_settings(root).held_out


def is_review_table(manifest: pa.Table) -> bool:
    """Tell whether a manifest was made from the table of predictions, or from a copy of it."""
    return any(name.rpartition("/")[2] == "mistake" for name in manifest.column_names)


def write_held_out(root: str, contents: bytes) -> None:
    """Write the table of predictions. One that the user has edited is kept under another name."""
    if is_table_edited(root) and Store(root).read(HELD_OUT_FILE) != contents:
        logger.info(f"your edited {HELD_OUT_FILE} is now {set_aside(root, HELD_OUT_FILE)}")
    Store(root).write(HELD_OUT_FILE, contents)
    update_settings(root, held_out=sha256(contents).hexdigest())


def check_corrections(root: str, source: Any, manifest: pa.Table, read_table: Callable[[str], pa.Table]) -> list[str]:
    """Record new corrections, and return notes on those that a manifest lacks, before it changes the dataset."""
    if not exists(f"{root}/{AUTO_FILE}"):
        return []
    before, classes = _stored_clips(f"{root}/{AUTO_DATA}")
    now, table, notes = _cells_of(manifest, {}), f"{root}/{HELD_OUT_FILE}", list[str]()
    path = absolute(source) if isinstance(source, str | os.PathLike) else ""

    def corrections_in(unused: str, since: Cells) -> Cells:
        try:
            edited = read_table(unused)
        except InputError as error:
            notes.append(f"Your corrections in {unused} are not used, and cannot be compared with the source: {error}.")
            return {}
        return _changes(since, _cells_of(edited, _converted_classes(classes, _classes(_tasks(edited)))))

    file, versions = f"{root}/{CORRECTIONS_FILE}", former_versions(root, HELD_OUT_FILE)
    changes: list[Cells] = [read_optional(file)]
    if versions and not read_settings(root).records_corrections:
        changes.append(corrections_in(versions[max(versions)], {}))  # Any of its cells may be a correction.
    if path != table and is_table_edited(root):
        changes.append(corrections_in(table, before))
    if path == table or is_review_table(manifest):
        _require_unconverted(classes, _classes(_tasks(manifest)), path or "the table")
        notes += _renamed_classes(classes, _classes(_tasks(manifest)))
        # A copy of the table may be older than the recorded corrections, so it replaces none of them.
        changes.insert(len(changes) if path == table else 0, _changes(before, now))
    corrections: Cells = {}
    for clip, cells in (item for each in changes for item in each.items()):
        corrections[clip] = corrections.get(clip, {}) | cells
    if corrections:
        write_json(file, corrections)
    update_settings(root, records_corrections=True)
    return [*notes, *_dropped_corrections(corrections, now, root)]


def _stored_clips(data: str) -> tuple[Cells, set[str]]:
    """Return the cells and the classes of a dataset; none if it is unfinished or deleted."""
    if (info := find_dataset_info(data)) is None:
        return {}, set()
    return _cells(stored_annotations(Store(data), info), info.tasks, drawn_splits(data, info), {}), _classes(info.tasks)


def _tasks(manifest: pa.Table) -> tuple[Task, ...]:
    return decode_tasks(manifest.schema.metadata, what="the manifest")


def _cells_of(manifest: pa.Table, true_names: Mapping[str, str]) -> Cells:
    return _cells(manifest, _tasks(manifest), DrawnSplits.of(manifest.schema).splits, true_names)


def _cells(table: pa.Table, tasks: Sequence[Task], drawn: Collection[str], true_names: Mapping[str, str]) -> Cells:
    """Return what users can correct, with other names for some classes."""
    columns = {"row": ["present"] * len(table)}
    for task in tasks:
        labels = class_names(table[task.column].combine_chunks(), task).to_pylist()
        lists = ([each or ""] if each is None or task.kind == "single" else each or [NO_CLASS] for each in labels)
        columns[task.name] = [LABEL_SEPARATOR.join(sorted(true_names.get(n, n) for n in names)) for names in lists]
    columns["group"] = table["group"].to_pylist()
    columns["split"] = ["train" if split in drawn else split for split in table["split"].to_pylist()]
    clips = map(make_clip_id, *(table[name].to_pylist() for name in ("uri", "start_s", "end_s")))
    return {clip: {name: cells[at] for name, cells in columns.items()} for at, clip in enumerate(clips)}


def _changes(before: Cells, now: Cells) -> Cells:
    is_other_table = before.keys().isdisjoint(now)
    changes = {clip: REMOVED for clip in before if clip not in now and not is_other_table}
    for clip, cells in now.items():
        if changed := {name: cell for name, cell in cells.items() if cell != before.get(clip, {}).get(name)}:
            changes[clip] = changed
    return changes


def _dropped_corrections(corrections: Cells, now: Cells, root: str) -> Iterator[str]:
    """A clip that the source lacks is no loss, because its file may have moved to the folder of its true class."""
    dropped = {
        clip: f"{clip} ({name}: {now[clip][name]!r} instead of {cell!r})"
        for clip, cells in corrections.items()
        for name, cell in cells.items()
        if now.get(clip, {}).get(name, cell) != cell
    }
    if dropped:
        yield (
            f"The model was trained without your corrections of {len(dropped)} of the clips, such as "
            f"{min(dropped.values())}. Make them in the source too, or give `auto` the corrected table; an edited "
            f"{HELD_OUT_FILE} is kept as former-held-out-N.csv. {root}/{CORRECTIONS_FILE} lists all; delete it to give "
            "them up."
        )


def _classes(tasks: Sequence[Task]) -> set[str]:
    return {name for task in tasks for name in task.classes}


def _converted_classes(old: set[str], new: set[str]) -> dict[str, str]:
    """Return the former names of the classes that a spreadsheet has converted, by their new names."""
    pairs = ((before, after) for before in sorted(old) for after in (new - old if before in new else new))
    return {after: before for before, after in pairs if is_converted(before, after)}


def _require_unconverted(old: set[str], new: set[str], table: str) -> None:
    if converted := _converted_classes(old, new):
        names = shorten([f"{before!r} to {after!r}" for after, before in converted.items()])
        raise InputError(
            f"{table} has classes that a spreadsheet has converted: {names}; put the names back, and import the labels "
            "as text from now on; if you want the new names, choose another --out"
        )


def _renamed_classes(old: set[str], new: set[str]) -> Iterator[str]:
    """Name the classes with digits that have other such names now. Spreadsheets write dates in many languages."""
    gone, added = ([repr(n) for n in sorted(names) if any(map(str.isdigit, n))] for names in (old - new, new - old))
    if gone and added:
        yield (
            f"The classes {shorten(gone)} are gone, and {shorten(added)} are new. If a spreadsheet has converted them, "
            "put the names back, and import the labels as text."
        )
