"""Tells a copy of a video from another take in front of the same camera.

Takes in which like objects pass correlate as well as copies do. Most differ sharply at the edges of the object, whereas
encoding changes all pixels a little. But among many such takes, some are by chance as close as copies. So pixels prove
a copy only if the other takes are clearly different.
"""

from collections.abc import Sequence

import numpy as np
from jaxtyping import UInt8

from gblend.inspection.clip_differences import MAX_DIFFERENCE, Signature

COPY, CLOSE_COPY, OTHER_EVENT = 0.2, 0.13, 0.6
"""Limits on `mismatch_levels`, as fractions of the largest change within a clip. Real videos differ from copies at
CRF 23 by up to 0.13, and at CRF 30 by up to 0.18."""

MIN_CHANGE_LEVELS = 40
"""Encoding also changes a video in which nothing moves."""

MORE_COPIES = 3
"""If more clips than these are close to a pair, they are taken as repetitions of an event."""

Frames = UInt8[np.ndarray, "_frames height width 3"]


def is_surely_copy(one: Signature, other: Signature, takes: Sequence[Signature]) -> bool:
    """Tell that of two clips that are alike. ``takes`` are further clips of their scene."""
    frames = one.frames
    if frames is None or not takes or _share_rare_audio(one, other, takes):
        return True
    found = mismatch_levels(frames, other.frames)
    if found <= 1:  # Only rounding differs.
        return True
    change = max(MIN_CHANGE_LEVELS, int(np.ptp(frames, axis=0).max()))
    alike = [levels for each in takes if (levels := mismatch_levels(frames, each.frames)) < OTHER_EVENT * change]
    return len(alike) <= MORE_COPIES and max([found, *alike]) <= (CLOSE_COPY if alike else COPY) * change


def _share_rare_audio(one: Signature, other: Signature, takes: Sequence[Signature]) -> bool:
    """The hum of a machine is the same in all takes, and tells nothing."""
    if not one.both_have_audio(other):
        return False
    same = [one.audio_difference(each) < MAX_DIFFERENCE for each in takes if one.both_have_audio(each)]
    return sum(same) < len(same) / 4


def mismatch_levels(one: Frames, other: Frames | None) -> float:
    """Return the largest difference of a pixel, at the gain, brightness and mirroring that fit best."""
    if other is None or one.shape != other.shape:
        return 255.0
    axes = 0, 1, 2
    first, second = (each - each.mean(axis=axes) for each in (one, other))
    second = max(second, second[:, :, ::-1], key=lambda each: float(np.vdot(first, each)))
    gain = (first * second).sum(axis=axes) / (np.square(second).sum(axis=axes) + 1e-9)
    return float(np.abs(first - gain * second).max())
