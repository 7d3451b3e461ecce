"""Notes on a clip: what is damaged, repaired or left out. Code decides by their ``kind``, never by their wording."""

from dataclasses import dataclass
from typing import Literal

ClipNoteKind = Literal[
    "no-stream",
    "other-tracks",
    "damaged-packets",
    "breaks-off",
    "lost-stream",
    "cut-at-end",
    "audio-file",
    "clipped-audio",
    "other",
]
"""``breaks-off``: the file is truncated. ``lost-stream``: the file has video or audio that cannot be used.
``cut-at-end``: the span goes on after the file's end. ``clipped-audio``: float samples lie far beyond full scale.
``other``: no code tells these notes apart."""

CLIPPED_AUDIO = "float audio far beyond full scale is clipped (scale it to [-1, 1]: divide 16-bit values by 32768)"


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
