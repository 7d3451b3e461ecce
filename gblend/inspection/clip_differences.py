"""How much two clips differ in their pixels and samples, whatever their gain, brightness, size and mirroring."""

from collections.abc import Callable, Sequence
from functools import cached_property

import cv2
import numpy as np

THUMBNAIL_PX, DETAIL_PX = 24, 16

PARTS = 4

MAX_DIFFERENCE = 0.08
"""Limit on `Signature.difference` for a copy."""

SAME_TIME_S, SAME_LENGTH_S = 0.02, 0.1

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
        self.frames = _scaled(frames, DETAIL_PX).astype(np.uint8) if len(frames) > 1 else None
        """Those of a video, in a small size."""
        if frames:
            # Means over parts of the clip, because an event in front of a fixed camera may fall between single frames.
            parts = np.array_split(np.linspace(0, len(frames) - 1, max(len(frames), PARTS)).astype(int), PARTS)
            thumbnails = _scaled(frames, THUMBNAIL_PX)
            small = np.array([thumbnails[part].mean(axis=0) for part in parts])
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
        if self.has_other_times(other) and self.has_same_scene(other) and self.both_have_audio(other):
            found = []  # A copy with other key frames shows other moments, so only its audio can match.
        if max(found, default=0.0) < enough and self.both_have_audio(other):
            found.append(self.audio_difference(other))
        return max(found, default=1.0)

    def audio_difference(self, other: "Signature") -> float:
        """Return the same for the audio alone; 0 unless both have some."""
        if self.spectrum is None or other.spectrum is None:
            return 0.0
        return 1 - float(np.abs(np.fft.irfft(self.spectrum * other.spectrum.conj())).max())

    def has_same_scene(self, other: "Signature") -> bool:
        """Tell whether both have the same background."""
        return 1 - _correlation(self.scene, other.scene) < SAME_SCENE

    def has_other_times(self, other: "Signature") -> bool:
        """Tell whether both are equally long, and have frames of other moments."""
        one, two = self._times_s, other._times_s
        if not one or not two or abs(one[-1] - two[-1]) > SAME_LENGTH_S:
            return False
        return len(one) != len(two) or not np.allclose(one[:-1], two[:-1], atol=SAME_TIME_S)

    def both_have_audio(self, other: "Signature") -> bool:
        """Tell whether neither is silent."""
        return self.spectrum is not None and other.spectrum is not None

    def has_other_foreground(self, other: "Signature", neighbors: Sequence["Signature"]) -> bool:
        """Tell whether two still clips share only their background, which is the median of those with the same scene.

        What remains of copies is either the same, or noise all over the image.
        """
        if self.scene is None or other.scene is None or self.change is not None or self.both_have_audio(other):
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


def _scaled(frames: Sequence[np.ndarray], side_px: int) -> np.ndarray:
    size = side_px, side_px
    return np.array([cv2.resize(each.astype(np.float32), size, interpolation=cv2.INTER_AREA) for each in frames])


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
