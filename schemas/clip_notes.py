"""Notes on a clip: what is damaged, repaired or left out, and how the ledger stores that.

Code decides by the ``kind`` of a note, so its wording may change. Releases up to 0.3.0 stored only the ``message``,
which `_read_released` reads by the wording that they used. Wherever that would not give the same notes back, a ledger
also has them in `NOTES`. Other ledgers lack this column, because it would change the checksum by which runs know the
annotations of a dataset, and earlier releases could not continue the dataset.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from functools import lru_cache
from typing import Literal

import pyarrow as pa

from gblend.schemas.tables import NOTES, pc

ClipNoteKind = Literal[
    "no-stream", "other-tracks", "damaged-packets", "breaks-off", "cut-at-end", "audio-file", "other"
]
"""``breaks-off``: the file is truncated. ``cut-at-end``: the span goes on after the file's end. ``other``: no code
tells these notes apart."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipNote:
    """One note on a clip."""

    what: str
    """The note without its amount."""
    kind: ClipNoteKind = "other"
    amount: float | None = None
    """How many frames, packets, tracks or seconds it concerns."""
    unit: str = ""
    """``s`` for seconds; nothing for a number of things."""

    def __post_init__(self) -> None:
        if self.amount is not None:  # Notes that read the same must be equal.
            object.__setattr__(self, "amount", round(float(self.amount), 1))

    def __str__(self) -> str:
        """Return the note with its amount."""
        if self.amount is None:
            return self.what
        amount = f"{self.amount:.1f} {self.unit}" if self.unit else f"{self.amount:.0f}"
        return f"{amount} {self.what}" if self.kind == "damaged-packets" else f"{self.what}: {amount}"


Notes = tuple[ClipNote, ...]

AUDIO_FILE_FAILED = ClipNote(kind="audio-file", what="")
"""The only note on a failed clip: the cause is its separate audio file."""


def notes_by_row(ledger: pa.Table) -> dict[int, Notes]:
    """Return the notes of the rows that have a message."""
    notes = _of_messages(ledger)
    for row, stored in enumerate(ledger[NOTES].to_pylist() if NOTES in ledger.column_names else ()):
        if stored is not None:
            notes[row] = tuple(ClipNote(**values) for values in json.loads(stored))
    return notes


def with_notes(ledger: pa.Table, notes: Mapping[int, Notes]) -> pa.Table:
    """Return a ledger, which has its messages already, such that `notes_by_row` finds these notes."""
    ledger = ledger.select([name for name in ledger.column_names if name != NOTES])
    stored = {
        row: json.dumps([asdict(note) for note in notes[row]])
        for row, read in _of_messages(ledger).items()
        if read != notes[row]
    }
    if not stored:
        return ledger
    return ledger.append_column(NOTES, pa.array(map(stored.get, range(ledger.num_rows)), pa.string()))


def _of_messages(ledger: pa.Table) -> dict[int, Notes]:
    rows = pc.indices_nonzero(ledger["message"].is_valid().combine_chunks())
    messages, statuses = (ledger[name].take(rows).to_pylist() for name in ("message", "status"))
    return dict(zip(rows.to_pylist(), map(_read_released, messages, statuses), strict=True))


_RELEASED_MEDIA = ("audio", "video", "sound", "picture")
_RELEASED_KINDS: dict[str, ClipNoteKind] = {
    "the file cannot be read to its end": "breaks-off",
    "clip cut, because the file ends before it": "cut-at-end",
    **{f"no {medium}": "no-stream" for medium in _RELEASED_MEDIA},
    **{f"other {medium} tracks left out": "other-tracks" for medium in _RELEASED_MEDIA},
}


@lru_cache(maxsize=4096)
def _read_released(message: str, status: str) -> Notes:
    """Read a message as releases up to 0.3.0 wrote it. These texts are a stored format, and never change."""
    if status != "ok":
        return (AUDIO_FILE_FAILED,) if message.startswith("its audio file: ") else ()
    notes = []
    for text in message.split("; "):
        if match := re.fullmatch(r"(\d+) (.+)", text):
            notes.append(ClipNote(kind="damaged-packets", what=match[2], amount=float(match[1])))
            continue
        match = re.fullmatch(r"(.+): (\d+(?:\.\d+)?) ?(s?)", text)
        what, amount, unit = (match[1], float(match[2]), match[3]) if match else (text, None, "")
        notes.append(ClipNote(kind=_RELEASED_KINDS.get(what, "other"), what=what, amount=amount, unit=unit))
    return tuple(notes)
