"""Small images of clips for the report on a model: a strip of frames, and a spectrogram."""

import base64
import io
from collections.abc import Callable
from dataclasses import dataclass

import matplotlib
import numpy as np
from PIL import Image, ImageOps

from gblend.data.image_reader import ImageReader
from gblend.data.stored_clip import StoredClip
from gblend.schemas import FeatureSpec
from gblend.schemas.bursts import spread
from gblend.storage.flac import from_flac

FRAMES, FRAME_PX = 4, (160, 112)
SPECTROGRAM_PX, FFT_SAMPLES, RANGE_DB = (240, 48), 512, 70.0

MAX_BYTES = 2_500_000
"""Size of all images of a page. Later clips get none."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Preview:
    """Data URIs, each empty if there is no such image."""

    frames: str = ""
    spectrogram: str = ""


class Previews:
    """Makes the previews of a page, until they reach `MAX_BYTES`."""

    def __init__(self, read: Callable[[str], StoredClip | None], features: FeatureSpec) -> None:
        """``read`` returns the frames and the waveform of a clip by its id."""
        self._read, self._features, self._bytes = read, features, 0

    def of(self, clip_id: str, *, is_example: bool) -> Preview:
        """Return the preview of a clip. An example has only one frame, or else its spectrogram."""
        if self._bytes > MAX_BYTES or (clip := self._read(clip_id)) is None:
            return Preview()
        images, strip, spectrum = ImageReader(clip, "rgb", self._features), "", ""
        if shown := spread(1 if is_example else FRAMES, among=len(images)):
            strip = _data_uri(np.hstack([_fitted(images[at]) for at in shown]))
        if clip.waveform is not None and not (is_example and strip):
            spectrum = _data_uri(spectrogram(from_flac(memoryview(clip.waveform))))
        self._bytes += len(strip) + len(spectrum)
        return Preview(frames=strip, spectrogram=spectrum)


def _fitted(frame: np.ndarray) -> np.ndarray:
    image = Image.fromarray(frame)
    image.thumbnail(FRAME_PX)
    return np.asarray(ImageOps.expand(image, (0, 0, 1, 0), fill="gray"))


def spectrogram(samples: np.ndarray) -> np.ndarray:
    """Return an RGB image of the levels over time. Frequencies rise with the square of the height."""
    (width, height), half = SPECTROGRAM_PX, FFT_SAMPLES // 2
    windows = np.lib.stride_tricks.sliding_window_view(np.pad(samples, half), FFT_SAMPLES)[::half]
    magnitudes = np.abs(np.fft.rfft(windows * np.hanning(FFT_SAMPLES).astype(np.float32)))
    # Maxima, so that a short call in a long clip stays visible.
    columns = np.maximum.reduceat(magnitudes, np.arange(width) * len(windows) // width)
    levels_db = 20 * np.log10(np.maximum.reduceat(columns, half * np.arange(height) ** 2 // height**2, axis=1) + 1e-9)
    brightness = 1 + (levels_db - max(levels_db.max(), 0.0)) / RANGE_DB
    return matplotlib.colormaps["magma"](brightness.T[::-1].clip(0, 1), bytes=True)[..., :3]


def _data_uri(image: np.ndarray) -> str:
    file = io.BytesIO()
    Image.fromarray(image).save(file, format="WEBP", quality=65)
    return "data:image/webp;base64," + base64.b64encode(file.getvalue()).decode()
