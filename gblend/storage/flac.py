"""Encode mono audio as FLAC with 16 bits a sample, and decode it.

The bytes come from preprocessing and not from users, so they are decoded in this process.
"""

import io
from fractions import Fraction
from typing import Any

import numpy as np
from jaxtyping import Float32, Int16

Audio = Float32[np.ndarray, " sample"]
"""Values in [-1, 1]."""

LARGEST = 32767
"""Largest 16-bit value, which stands for 1. Programs that divide by 32768 read the audio softer by 0.003 %."""

FRAME_SAMPLES = 4096


def to_flac(audio: Audio, sample_rate_hz: int) -> bytes:
    """Return the audio as a FLAC file."""
    import av  # Only here and below, because PyAV takes time to load, and most readers of clips need no waveform.

    levels = np.round(np.clip(audio, -1.0, 1.0) * LARGEST).astype(np.int16)
    file = io.BytesIO()
    with av.open(file, "w", format="flac") as container:
        stream = container.add_stream("flac", rate=sample_rate_hz, layout="mono")
        stream.codec_context.format = "s16"
        for start in range(0, len(levels), FRAME_SAMPLES):
            part = levels[None, start : start + FRAME_SAMPLES]
            frame = av.AudioFrame.from_ndarray(np.ascontiguousarray(part), format="s16", layout="mono")
            frame.sample_rate, frame.pts, frame.time_base = sample_rate_hz, start, Fraction(1, sample_rate_hz)
            container.mux(stream.encode(frame))
        container.mux(stream.encode(None))
    return file.getvalue()


def from_flac(data: bytes | memoryview) -> Audio:
    """Return the audio of a FLAC file that `to_flac` has made.

    >>> audio = np.sin(np.arange(10_000) / 9).astype(np.float32)
    >>> float(np.abs(from_flac(to_flac(audio, 16_000)) - audio).max()) < 1 / LARGEST
    True
    """
    return to_waveform(read_levels(data))


def read_levels(data: bytes | memoryview) -> Int16[np.ndarray, " sample"]:
    """Return the samples of a FLAC file as they are stored."""
    import av

    container: Any = av.open(io.BytesIO(data), format="flac")  # PyAV's types do not see that it is read.
    with container:
        frames = container.decode(audio=0)  # Their `to_ndarray` would take half as long as the decoding.
        return np.concatenate([np.frombuffer(frame.planes[0], np.int16, frame.samples) for frame in frames])


def to_waveform(levels: Int16[np.ndarray, " sample"]) -> Audio:
    """Return stored samples as values in [-1, 1]."""
    return levels.astype(np.float32) / LARGEST


def count_levels(data: bytes | memoryview) -> int:
    """Return the number of samples that the header of a FLAC file states.

    >>> count_levels(to_flac(np.zeros(10_000, dtype=np.float32), 16_000))
    10000
    """
    return int.from_bytes(data[18:26], "big") % 2**36
