"""Which two stored frames a flow field compares, so that it means motion in a fixed time: ``stride / fps`` seconds.

Stored frames show source frames, which are not evenly spaced if the two rates differ. At 25 frames/s, stored at 15,
neighbours are 0.04 or 0.08 s apart; at 10 frames/s, every third stored frame repeats the one before. So a field
compares its frame with the next frame that is late enough, and is scaled by the time between their source frames.

    source frame   0    0    1    2    2    3        10 frames/s, stored at 15
    compared with  1    1    2    3    3             each displacement times 2/3
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from gblend.pipelines.decoding.pair_sampler import HELD_S
from gblend.schemas.features import FeatureSpec

MIN_INTERVAL = 0.45
"""Least interval between two frames, relative to a field's nominal interval.
Scaling a shorter one amplifies noise."""

SAME_INTERVAL = 0.02
"""Relative error of an interval that is not corrected: time stamps in milliseconds, or 29.97 frames/s for 30."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FieldPair:
    """The stored frames of a flow field, and the factor for their displacement."""

    first: int
    second: int
    scale: float = 1.0


def frames_ahead(features: FeatureSpec) -> int:
    """Return how many stored frames after its first frame a flow field may depend on.

    >>> frames_ahead(FeatureSpec()), frames_ahead(FeatureSpec(format_version=9))
    (17, 1)
    """
    waiting = math.ceil(HELD_S * features.rgb.fps) + 1 if features.rules.has_steady_flow else 0
    return features.flow.stride + waiting


def field_pair(first: int, pts_s: Sequence[float] | np.ndarray, features: FeatureSpec) -> FieldPair:
    """Return the pair of a field, given the time of the source frame of each stored frame.

    If no other frame comes for `HELD_S`, as in a screen recording, the frames stand still and then jump.

    >>> pair = field_pair(0, [0.0, 0.0, 0.1], FeatureSpec())
    >>> pair.second, round(pair.scale, 3), field_pair(0, [0.0, 0.0, 0.0], FeatureSpec()).second
    (2, 0.667, 1)
    """
    stride = features.flow.stride
    if features.rules.has_steady_flow:
        field_s = stride / features.rgb.fps
        for second in range(first + stride, min(len(pts_s), first + frames_ahead(features) + 1)):
            interval_s = float(pts_s[second] - pts_s[first])
            if interval_s > field_s + HELD_S:
                break
            if interval_s >= MIN_INTERVAL * field_s:
                scale = field_s / interval_s
                return FieldPair(first=first, second=second, scale=1.0 if abs(scale - 1) < SAME_INTERVAL else scale)
    return FieldPair(first=first, second=first + stride)
