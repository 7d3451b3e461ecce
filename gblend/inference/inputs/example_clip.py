"""A clip that every model can read, to tell whether a model works at all."""

import io
import math
from functools import cache
from typing import Any

import numpy as np

from gblend.inference.inputs.sources import Source
from gblend.pipelines.media.root import MediaRoot

SIDE_PX, FPS, RATE_HZ = 64, 8, 16_000

MAX_LENGTH_S = 60


@cache
def example_source(length_s: float) -> Source:
    """Return video and audio, both noise, with a text. It has that length in whole seconds, up to a minute."""
    import av  # Not at the top: other files are decoded in processes of their own.

    seconds = max(1, math.ceil(min(length_s, MAX_LENGTH_S)))
    rng, contents = np.random.default_rng(0), io.BytesIO()
    with av.open(contents, "w", format="matroska") as file:
        video: Any = file.add_stream("ffv1", rate=FPS, width=SIDE_PX, height=SIDE_PX, pix_fmt="yuv420p")
        audio: Any = file.add_stream("pcm_s16le", rate=RATE_HZ, layout="mono")
        for pixels in rng.integers(256, size=(seconds * FPS, SIDE_PX, SIDE_PX, 3), dtype=np.uint8):
            file.mux(video.encode(av.VideoFrame.from_ndarray(pixels, format="rgb24")))
        samples = av.AudioFrame.from_ndarray(rng.integers(-3000, 3000, (1, seconds * RATE_HZ), np.int16), layout="mono")
        samples.sample_rate, samples.pts = RATE_HZ, 0
        file.mux([*audio.encode(samples), *audio.encode(), *video.encode()])
    entry = MediaRoot().entry("example.mkv")
    return Source(name="an example clip", entry=entry, contents=contents.getvalue(), text="An example.")
