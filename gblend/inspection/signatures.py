"""How much two clips differ in their pixels and samples, whatever their gain, brightness, size and mirroring."""

from collections.abc import Callable, Sequence
from functools import cached_property

import cv2
import numpy as np

THUMBNAIL_PX = 24

EXCERPT_SAMPLES = 1 << 15
"""Two seconds at 16 kHz."""

MIN_CHANGE_LEVELS, MIN_AMPLITUDE = 0.5, 1e-4
"""Below these root mean squares, frames are still and audio is silent."""


class Signature:
    """Parts of a clip, each with a mean of 0 and a norm of 1, or None if the clip has no such content."""

    def __init__(self, frames: Sequence[np.ndarray], read_audio: Callable[[], np.ndarray | None]) -> None:
        self.scene = self.change = None
        if frames:
            size = THUMBNAIL_PX, THUMBNAIL_PX
            small = np.array([cv2.resize(each, size, interpolation=cv2.INTER_AREA) for each in frames], np.float32)
            mean = small.mean(axis=0)
            self.scene = _unit(mean - mean.mean(axis=(0, 1)), MIN_CHANGE_LEVELS)
            self.change = _unit(small - mean, MIN_CHANGE_LEVELS)  # It tells apart events in front of one camera.
        self._read_audio = read_audio

    @cached_property
    def spectrum(self) -> np.ndarray | None:
        """The Fourier transform of an excerpt around the median of the energy, which is never in a pause."""
        if (audio := self._read_audio()) is None or not len(audio):
            return None
        energy = np.cumsum(np.square(audio - audio.mean()))
        start = max(0, int(np.searchsorted(energy, energy[-1] / 2)) - EXCERPT_SAMPLES // 2)
        excerpt = _unit(audio[start : start + EXCERPT_SAMPLES], MIN_AMPLITUDE)
        return None if excerpt is None else np.fft.rfft(excerpt, EXCERPT_SAMPLES)

    def difference(self, other: "Signature", *, enough: float = 1.0) -> float:
        """Return 1 minus the lowest correlation of the parts. Audio counts if both have some, at its best shift.

        The audio is not decoded if the frames differ by ``enough``.
        """
        images = [(self.scene, other.scene), (self.change, other.change)]
        found = [1 - _correlation(one, two) for one, two in images if one is not None or two is not None]
        if max(found, default=0.0) < enough and self.spectrum is not None and other.spectrum is not None:
            found.append(1 - float(np.abs(np.fft.irfft(self.spectrum * other.spectrum.conj())).max()))
        return max(found, default=1.0)


def _unit(values: np.ndarray, least_rms: float) -> np.ndarray | None:
    centered = values - values.mean()
    return None if centered.std() < least_rms else centered / np.linalg.norm(centered)


def _correlation(one: np.ndarray | None, other: np.ndarray | None) -> float:
    if one is None or other is None:
        return 0.0
    return float(max(np.vdot(one, other), np.vdot(one, other[..., ::-1, :])))
