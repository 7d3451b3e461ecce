"""Harms the files of a dataset as copies and disks do, and reads what is stored with Arrow alone."""

import json
import re
import shutil
from contextlib import contextmanager
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq


def delete(file):
    file.unlink()


def cut(file):
    file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])


def zero_a_block(file, at=0.5, size=256):
    stored = bytearray(file.read_bytes())
    start = int(at * len(stored))
    stored[start : start + size] = bytes(len(stored[start : start + size]))
    file.write_bytes(stored)


def zero_values(file, row=0):
    """Zero a byte in the middle of what one clip has in the last column, so that Arrow notices nothing."""
    stored = file.read_bytes()
    values = pa.ipc.open_file(stored).get_batch(row).columns[-1].buffers()[-1]
    start = values.address - pa.py_buffer(stored).address + values.size // 2
    start += next(at for at in range(values.size // 2) if stored[start + at])
    file.write_bytes(stored[:start] + bytes(1) + stored[start + 1 :])


def sync(source, target):
    """Copy as ``rsync -a`` does, which deletes nothing."""
    shutil.copytree(source, target, dirs_exist_ok=True)


@contextmanager
def without_videos(clips):
    """Leave only the mount point of a `Collection`'s files."""
    away = clips.media.rename(clips.root / "unmounted")
    clips.media.mkdir()
    try:
        yield
    finally:
        clips.media.rmdir()
        away.rename(clips.media)


def stored_rows(data, *, unreadable=None):
    """Return the path and the row of every clip in use in every file of a modality, by clip and file name.

    A file with the bytes ``unreadable``, and a missing one, are left out.
    """
    info, rows = json.loads((Path(data) / "dataset.json").read_text()), {}
    tables = {}
    for file in Path(data).glob("*/*/*.arrow"):
        if file.stem not in ("clips", "ledger") and (stored := file.read_bytes()) != unreadable:
            tables.setdefault(f"{file.parent.parent.name}/{file.parent.name}", {})[file] = stored
    for clip in pq.read_table(Path(data) / info["annotations"]).to_pylist():
        for file, stored in tables.get(clip["ledger.shard"], {}).items():
            (row,) = pa.ipc.open_file(stored).get_batch(clip["ledger.row"]).to_pylist()
            if [*row.values()][-1] is not None:  # Otherwise the clip lacks the modality.
                rows[clip["clip_id"], file.name] = file, row
    return rows


def values_in_use(data):
    return {key: row for key, (_, row) in stored_rows(data).items()}


def follow_advice(error):
    """Do what an error says about a file before a job is repeated. Return whether it says anything."""
    message = str(error)
    if found := re.search(r"(/\S+\.arrow) is [^;]*; move this file away", message):
        Path(found[1]).rename(Path(found[1]).parents[3] / "moved away")
    elif found := re.search(r"(/\S+)/annotations-\w+\.parquet .*delete dataset\.json beside it", message, re.DOTALL):
        Path(found[1], "dataset.json").unlink()
    elif found := re.search(r"(/\S+\.parquet) .*; delete it and rerun", message, re.DOTALL):
        Path(found[1]).unlink()
    return found is not None
