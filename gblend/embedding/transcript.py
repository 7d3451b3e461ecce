"""What a speech recognizer reads and returns."""

from dataclasses import dataclass

import numpy as np
from jaxtyping import Float32

Audio = Float32[np.ndarray, " _"]
"""Samples from -1 to 1. Those of a batch may have different lengths."""


@dataclass(frozen=True, slots=True)
class Phrase:
    """A segment of a transcript."""

    start_s: float
    end_s: float
    text: str


@dataclass(frozen=True, kw_only=True, slots=True)
class WindowTranscript:
    """The transcript of one window of audio. Times count from the start of the window."""

    phrases: list[Phrase]
    resume_s: float | None = None
    """Where the next window must begin, because speech from there on is not in ``phrases``. None: after this one."""
