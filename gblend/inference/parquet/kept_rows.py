"""Which rows of a directory of predictions still hold for the clips of a job."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any

import pyarrow as pa

from gblend.inference.inputs.clip_keys import Clip
from gblend.inference.parquet.directory import PredictionDirectory, write_part
from gblend.inference.parquet.part_counts import COUNTED_KINDS, PartCounts, notes_metadata, with_counted_kinds
from gblend.inference.parquet.upgrades import empty_rows, upgrade_keys
from gblend.schemas.tables import REASONS
from gblend.storage.files import REQUESTS_IN_FLIGHT

INPUTS_KEY, LIMITS_KEY = b"gblend.inputs", b"gblend.limits"
"""Schema metadata: the keys of the rows, and the limits of decoding under which clips have failed."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StoredPart:
    """A part from before the job."""

    name: str
    positions: list[int]
    """For each row, the position of its clip in the job; -1 if the clip is gone, or is predicted again."""
    counts: PartCounts
    """Of the rows that stay."""
    is_current: bool
    """Whether all rows stay as they are."""


def keys_metadata(keys: Iterable[str]) -> dict[bytes, bytes]:
    """Return the schema metadata of a part whose rows have these keys."""
    return {INPUTS_KEY: " ".join(keys).encode()}


def match_parts(directory: PredictionDirectory, clips: Sequence[Clip], *, limits: bytes) -> list[StoredPart]:
    """Give every clip at most one stored row. Failed clips that may succeed now get none."""
    waiting = defaultdict[str, list[int]](list)
    for position in reversed(range(len(clips))):
        waiting[clips[position].key].append(position)
    tables = dict[str, pa.Table]()
    empty = dict[str, set[int]]()
    with ThreadPoolExecutor(REQUESTS_IN_FLIGHT) as pool:
        for name, read in zip(directory.parts, pool.map(partial(_read_rows, directory), directory.parts), strict=True):
            tables[name], empty[name] = read
    stored = {name: table.schema.metadata.get(INPUTS_KEY, b"").decode().split() for name, table in tables.items()}
    keys = upgrade_keys(stored, directory.path, tables, clips)
    parts = []
    for name, table in tables.items():
        same_limits = table.schema.metadata.get(LIMITS_KEY) == limits
        positions = list[int]()
        is_current = True
        for row, key in zip(table.to_pylist(), keys[name], strict=True):
            same = None if row["row"] in empty[name] else waiting.get(key)
            if not same or _may_succeed(row["reason"], clips[same[-1]], same_limits=same_limits):
                positions.append(-1)
                is_current = False
                continue
            positions.append(same.pop())
            is_current = is_current and _names_of(positions[-1], clips).items() <= row.items()
        counts = PartCounts.of(_kept(table, positions))
        parts.append(StoredPart(name=name, positions=positions, counts=counts, is_current=is_current))
    return parts


def _read_rows(directory: PredictionDirectory, name: str) -> tuple[pa.Table, set[int]]:
    """Return a part without its probabilities, which are large, and its `empty_rows`."""
    table = directory.read(name, ["row", "file", "clip_id", "start_s", "end_s", "label", "reason", "note"])
    has_all_labels = not table["label"].filter(table["reason"].is_null()).null_count
    return table, set() if has_all_labels else empty_rows(directory.read(name))


def _kept(part: pa.Table, positions: Sequence[int]) -> pa.Table:
    """Return the rows of a part that stay, with the columns `COUNTED_KINDS`."""
    return with_counted_kinds(part).filter(pa.array([position >= 0 for position in positions]))


def _may_succeed(reason: str | None, clip: Clip, *, same_limits: bool) -> bool:
    cases = {"always": True, "with other limits": not same_limits, "if changed": clip.versions[0] is None}
    return reason is not None and reason in REASONS and cases[REASONS[reason].tried_again]


def _names_of(position: int, clips: Sequence[Clip]) -> dict[str, Any]:
    """Return the cells of a row that may change while its prediction holds."""
    return {"row": position, "file": clips[position].source.name, "clip_id": clips[position].source.clip_id}


def update_part(directory: PredictionDirectory, part: StoredPart, clips: Sequence[Clip]) -> None:
    """Write a part again with the rows that stay, at the present positions of their clips."""
    kept = [position for position in part.positions if position >= 0]
    table = _kept(directory.read(part.name), part.positions)
    rows = [_names_of(position, clips) for position in kept]
    for name in rows[0]:
        column = pa.array([row[name] for row in rows], table[name].type)
        table = table.set_column(table.schema.get_field_index(name), name, column)
    metadata = keys_metadata(clips[position].key for position in kept) | notes_metadata(table)
    write_part(directory.store, part.name, table.drop_columns([*COUNTED_KINDS]), metadata)
