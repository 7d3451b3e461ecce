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

SAME_SCENE = 0.3
"""Scenes that differ by less have the same background."""

OBJECT_LEVELS, OBJECT_RATIO, SAME_OBJECT = 10.0, 4.0, 0.8
"""An object differs by so many levels, and so many times as much as most pixels. Two are one at this correlation."""


class Signature:
    """Parts of a clip, each with a mean of 0 and a norm of 1, or None if the clip has no such content."""

    def __init__(
        self, frames: Sequence[np.ndarray], read_audio: Callable[[], np.ndarray | None], times_s: Sequence[float] = ()
    ) -> None:
        """``times_s`` are those of the frames, if they depend on the key frames of the file, and then the end."""
        self.scene = self.change = None
        self._times_s, self._contrast_levels = times_s, 0.0
        if frames:
            size = THUMBNAIL_PX, THUMBNAIL_PX
            small = np.array([cv2.resize(each, size, interpolation=cv2.INTER_AREA) for each in frames], np.float32)
            mean = small.mean(axis=0)
            self.scene = _unit(mean - mean.mean(axis=(0, 1)), MIN_CHANGE_LEVELS)
            self._contrast_levels = float(np.linalg.norm(mean - mean.mean(axis=(0, 1))))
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
        if self._has_other_times(other) and found and found[0] < SAME_SCENE and self._both_have_audio(other):
            found = []  # A copy with other key frames shows other moments, so only its audio can match.
        if max(found, default=0.0) < enough and self.spectrum is not None and other.spectrum is not None:
            found.append(1 - float(np.abs(np.fft.irfft(self.spectrum * other.spectrum.conj())).max()))
        return max(found, default=1.0)

    def _has_other_times(self, other: "Signature") -> bool:
        if not self._times_s or len(self._times_s) != len(other._times_s):
            return False
        *of_frames, of_end = np.isclose(self._times_s, other._times_s, atol=0.1)
        return bool(of_end) and not all(of_frames)

    def _both_have_audio(self, other: "Signature") -> bool:
        return self.spectrum is not None and other.spectrum is not None

    def has_other_foreground(self, other: "Signature", neighbors: Sequence["Signature"]) -> bool:
        """Tell whether two still clips share only their background, which is the median of those with the same scene.

        What remains of copies is either the same, or noise all over the image.
        """
        if self.scene is None or other.scene is None or self.change is not None or self._both_have_audio(other):
            return False
        scenes = [_aligned(each.scene, self.scene) for each in (self, *neighbors) if each.scene is not None]
        scenes = [each for each in scenes if 1 - np.vdot(each, self.scene) < SAME_SCENE]
        one, two = self.scene, _aligned(other.scene, self.scene)
        levels = np.abs(_without(one, two)).max(axis=2) * self._contrast_levels
        if len(scenes) < 3 or levels.max() < max(OBJECT_LEVELS, OBJECT_RATIO * np.quantile(levels, 0.75)):
            return False
        background = np.median(scenes, axis=0)
        one, two = _without(one, background), _without(two, background)
        return bool(np.vdot(one, two) <= SAME_OBJECT * np.linalg.norm(one) * np.linalg.norm(two))


def _aligned(scene: np.ndarray, like: np.ndarray) -> np.ndarray:
    return max(scene, scene[:, ::-1], key=lambda each: float(np.vdot(each, like)))


def _without(scene: np.ndarray, other: np.ndarray) -> np.ndarray:
    """Return what remains of a scene after another is subtracted, at the gain that fits each channel best."""
    return scene - other * (scene * other).sum(axis=(0, 1)) / (np.square(other).sum(axis=(0, 1)) + 1e-12)


def _unit(values: np.ndarray, least_rms: float) -> np.ndarray | None:
    centered = values - values.mean()
    return None if centered.std() < least_rms else centered / np.linalg.norm(centered)


def _correlation(one: np.ndarray | None, other: np.ndarray | None) -> float:
    if one is None or other is None:
        return 0.0
    return float(max(np.vdot(one, other), np.vdot(one, other[..., ::-1, :])))
