"""What the driver learns of a part that any process has predicted: its failed clips, and those with notes on audio.

The column ``note`` has only text. So in memory, the rows have a column for each counted kind of note, and a stored part
lists the rows of each kind in its metadata.
"""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from gblend.inference.formats import prediction_table
from gblend.inference.parquet.directory import count_reasons
from gblend.inference.parquet.upgrades import former_noted_rows
from gblend.inference.prediction import NoteKind, Prediction
from gblend.schemas import Task

COUNTED_KINDS: tuple[NoteKind, ...] = ("unread-audio", "clipped-audio")
"""Also the names of the columns."""

NOTES_KEY = b"gblend.notes"


@dataclass(frozen=True, kw_only=True, slots=True)
class PartCounts:
    """Numbers of clips in one part."""

    failed: Counter[str]
    """By reason."""
    noted: Counter[str]
    """Those with a prediction and a note, for each of `COUNTED_KINDS`."""

    @classmethod
    def of(cls, table: pa.Table) -> "PartCounts":
        """Count the rows of `rows_to_count`."""
        noted = Counter[str]({kind: table[kind].to_pylist().count(True) for kind in COUNTED_KINDS})
        return cls(failed=count_reasons(table), noted=noted)


def rows_to_count(predictions: Sequence[Prediction], tasks: Mapping[str, Task], *, rows: Sequence[int]) -> pa.Table:
    """Return `prediction_table` with the columns `COUNTED_KINDS`."""
    table = prediction_table(predictions, tasks, rows=rows)
    for kind in COUNTED_KINDS:
        is_noted = [each.error is None and kind in each.note_kinds for each in predictions]
        table = table.append_column(kind, pa.array(is_noted, pa.bool_()))
    return table


def notes_metadata(table: pa.Table) -> dict[bytes, bytes]:
    """Return the schema metadata that stands for the columns `COUNTED_KINDS` of a table."""
    rows = {kind: np.flatnonzero(table[kind].to_pylist()).tolist() for kind in COUNTED_KINDS}
    return {NOTES_KEY: json.dumps(rows).encode()}


def with_counted_kinds(part: pa.Table) -> pa.Table:
    """Return a stored part with the columns `COUNTED_KINDS` again."""
    stored = part.schema.metadata.get(NOTES_KEY)
    rows = json.loads(stored) if stored else former_noted_rows(part)
    for kind in COUNTED_KINDS:
        part = part.append_column(kind, pa.array(np.isin(np.arange(len(part)), rows.get(kind, []))))
    return part
