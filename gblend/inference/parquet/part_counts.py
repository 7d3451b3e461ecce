"""What the driver learns of a part that any process has predicted: its failed clips, and those with unread audio.

A part stores only the text of a note. So until it is written, its rows have a further column for that kind of note.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import pyarrow as pa

from gblend.inference.formats import prediction_table
from gblend.inference.parquet.directory import count_reasons
from gblend.inference.prediction import NoteKind, Prediction
from gblend.schemas import Task

COUNTED_KIND: NoteKind = "unread-audio"
"""Also the name of the column."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PartCounts:
    """Numbers of clips in one part."""

    failed: Counter[str]
    """By reason."""
    noted: int
    """Those with a prediction, and a note of `COUNTED_KIND`."""

    @classmethod
    def of(cls, table: pa.Table) -> "PartCounts":
        """Count the rows of `rows_to_count`."""
        return cls(failed=count_reasons(table), noted=table[COUNTED_KIND].to_pylist().count(True))


def rows_to_count(predictions: Sequence[Prediction], tasks: Mapping[str, Task], *, rows: Sequence[int]) -> pa.Table:
    """Return `prediction_table` with the column `COUNTED_KIND`."""
    is_noted = [each.error is None and COUNTED_KIND in each.note_kinds for each in predictions]
    return prediction_table(predictions, tasks, rows=rows).append_column(COUNTED_KIND, pa.array(is_noted, pa.bool_()))
