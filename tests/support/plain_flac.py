"""FLAC files by PyAV alone: the reference for `gblend.storage.flac`, with which this must share no code."""

import io

import av
import numpy as np


def encode_flac(samples: np.ndarray, sample_rate_hz: int) -> bytes:
    """Return a file with these mono samples of 16 bits."""
    frame = av.AudioFrame.from_ndarray(np.ascontiguousarray(samples)[None], format="s16", layout="mono")
    frame.sample_rate = sample_rate_hz
    file = io.BytesIO()
    with av.open(file, "w", format="flac") as container:
        stream = container.add_stream("flac", sample_rate_hz, layout="mono", format="s16")
        container.mux([*stream.encode(frame), *stream.encode()])
    return file.getvalue()


def decode_flac(content: bytes) -> np.ndarray:
    """Return the samples of a mono file."""
    with av.open(io.BytesIO(content)) as container:
        assert container.format.name == "flac"
        (samples,) = np.hstack([frame.to_ndarray() for frame in container.decode(audio=0)])
    return samples
