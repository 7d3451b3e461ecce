"""Index arithmetic for windows, on plain numbers: which frames and log-mel a model sees of a stored clip.

    stored frames   0   1   2   3   4   5   6   7          at the stored frame rate, fps
    window              s       s+d     s+2d               frames = 3, step d = 2
    seconds            |s/fps ................. |          (s + frames * d) / fps, half-open
    log-mel            |========================|          the same seconds, at the frame rate of the log-mel

Log-mel frame i belongs to the hop that starts at ``i * hop_s``. If a clip is shorter than its window, the last frame is
repeated, flow is zero, and the log-mel continues with the value that its recipe stores for silence. An audio track that
starts late or ends early is also stored as silence there; `audio_mask` tells such padding from audio.
"""

import math
from collections.abc import Sequence
from typing import Literal

import numpy as np
from jaxtyping import Bool, Float, Int

Alignment = Literal["stretch", "exact"]

AVERAGED_HOPS = 2.0
"""Stride, in stored log-mel frames, from which a window averages frames, because interpolation would skip some."""


def start_count(stored: int, *, frames: int, step: int) -> int:
    """Count the frames at which a window can start. It is at least one, because short clips are padded.

    >>> start_count(16, frames=8, step=2), start_count(16, frames=4, step=1), start_count(3, frames=8, step=1)
    (2, 13, 1)
    """
    return max(1, stored - (frames - 1) * step)


def frame_indices(start: int, *, stored: int, frames: int, step: int) -> Int[np.ndarray, " frames"]:
    """Return the indices of a window's frames in the stored clip. After the end, the last frame is repeated.

    >>> frame_indices(1, stored=6, frames=4, step=2).tolist()
    [1, 3, 5, 5]
    """
    return np.minimum(start + step * np.arange(frames), stored - 1)


def segment_indices(offsets: Sequence[float], *, stored: int) -> Int[np.ndarray, " frames"]:
    """Return one frame from each of as many equal segments as there are offsets, which lie in [0, 1).

    >>> segment_indices([0.0, 0.5, 0.99], stored=12).tolist(), segment_indices([0.5] * 3, stored=2).tolist()
    ([0, 6, 11], [0, 1, 1])
    """
    positions = (np.arange(len(offsets)) + offsets) * stored / len(offsets)
    return np.minimum(positions.astype(np.int64), stored - 1)


def mel_positions(
    *, start_s: float, window_s: float, hop_s: float, frames: int, alignment: Alignment
) -> Float[np.ndarray, " frames"]:
    """Return the positions of a window's log-mel frames in the stored log-mel, in stored frames.

    Args:
        start_s: Start of the window in the clip.
        window_s: Length of the visual window.
        hop_s: Hop of the stored log-mel.
        frames: Number of log-mel frames in the window.
        alignment: ``stretch`` spreads the frames evenly over the visual window, as in the authors' code. ``exact``
            takes consecutive stored frames from the start of the window.

    >>> mel_positions(start_s=0.01, window_s=0.03, hop_s=0.01, frames=2, alignment="stretch").tolist()
    [1.0, 2.5]
    >>> mel_positions(start_s=0.012, window_s=0.03, hop_s=0.01, frames=2, alignment="exact").tolist()
    [1.0, 2.0]
    """
    first = start_s / hop_s
    if alignment == "exact":
        return np.round(first) + np.arange(frames)
    hops = window_s / hop_s
    return first + np.arange(frames) * hops / frames


def spread_positions(positions: Float[np.ndarray, " frames"], *, hops: float) -> Float[np.ndarray, "frames samples"]:
    """Return the positions to average for each frame of a window, whose frames are ``hops`` stored frames apart.

    >>> spread_positions(np.array([0.0, 3.0]), hops=3.0).tolist(), spread_positions(np.array([0.0]), hops=1.5).tolist()
    ([[0.0, 1.0, 2.0], [3.0, 4.0, 5.0]], [[0.0]])
    """
    hops = round(hops, 9)
    samples = math.ceil(hops) if hops >= AVERAGED_HOPS else 1
    return positions[:, None] + np.arange(samples) * (hops / samples)


def mel_frames_read(positions: Float[np.ndarray, "..."]) -> slice:
    """Return the frames that `mel_window` reads. A position is interpolated between its frame and the next.

    >>> mel_frames_read(np.array([3.5, 7.25]))
    slice(3, 9, None)
    """
    return slice(max(0, int(positions.min())), int(positions.max()) + 2)


def mel_window(
    logmel: Float[np.ndarray, "time mel"], positions: Float[np.ndarray, " frames"], *, silence: float
) -> Float[np.ndarray, "frames mel"]:
    """Interpolate the log-mel linearly at ``positions``. Outside the stored frames, the value is ``silence``.

    >>> ramp = np.arange(6, dtype=np.float32)[:, None]
    >>> mel_window(ramp, np.array([1.0, 2.5]), silence=0.0).ravel().tolist()
    [1.0, 2.5]
    >>> mel_window(ramp, np.array([4.0, 5.0, 6.0]), silence=-4.5).ravel().tolist()
    [4.0, 5.0, -4.5]
    """
    lower = np.floor(positions).astype(np.int64)
    share = (positions - lower).astype(np.float32)[:, None]
    return _rows(logmel, lower, silence) * (1.0 - share) + _rows(logmel, lower + 1, silence) * share


def _rows(
    logmel: Float[np.ndarray, "time mel"], indices: Int[np.ndarray, " frames"], silence: float
) -> Float[np.ndarray, "frames mel"]:
    """Return the log-mel frames at ``indices``, and silence where there are none."""
    stored = len(logmel)
    if stored == 0:
        return np.full((len(indices), logmel.shape[1]), silence, dtype=np.float32)
    rows = logmel.take(indices, axis=0, mode="clip").astype(np.float32)
    rows[(indices < 0) | (indices >= stored)] = silence
    return rows


def audio_mask(
    positions: Float[np.ndarray, " frames"],
    *,
    hop_s: float,
    first_centre_s: float,
    audio_start_s: float,
    audio_end_s: float,
) -> Bool[np.ndarray, " frames"]:
    """Mark the log-mel frames with audio: those whose analysis window is centred on the audio track, not on padding.

    Args:
        positions: Positions from `mel_positions`.
        hop_s: Hop of the stored log-mel.
        first_centre_s: Centre of the analysis window of stored frame 0.
        audio_start_s: Start of the audio track in the clip.
        audio_end_s: End of the audio track in the clip (exclusive).

    >>> audio_mask(np.arange(5.0), hop_s=0.01, first_centre_s=0.0, audio_start_s=0.01, audio_end_s=0.03).tolist()
    [False, True, True, False, False]
    """
    centres_s = positions * hop_s + first_centre_s
    rounding_s = 1e-9
    return (centres_s >= audio_start_s - rounding_s) & (centres_s < audio_end_s - rounding_s)
