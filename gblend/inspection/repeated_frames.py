"""Finds flow fields that are empty because the video repeats its frames, as if a slow camera was saved at 30 frames/s.

Repeats have time stamps of their own, so preprocessing takes them for new frames. A steady motion then has gaps, and
the fields between them are too large. These are the speeds of three videos:

    10 frames/s, stored at 15    3 0 3 3 0 3 3 0 3     each gap is one field
     5 frames/s, stored at 15    6 0 0 6 0 0 6 0 0     the gaps are one field apart
    a real pause                 2 2 2 0 0 0 2 2 2     neither
"""

import cv2
import numpy as np
from jaxtyping import Float

Field = Float[np.ndarray, "height width 2"]

Fields = Float[np.ndarray, "time height width 2"]
"""Consecutive flow fields, in pixels."""

MIN_MOTION_PX = 0.02
"""Mean displacement from which a field shows motion, and not the noise of a still scene."""

EMPTY = 0.15
"""A field is empty if it has less than this fraction of the motion before and after it."""

GRID = 4
"""Directions are compared in this many cells along each side, so that a fast object still overlaps itself."""

MIN_COSINE = 0.5
"""Least cosine similarity of the motion before and after a repeat."""

MIN_GAPS = 2
MIN_FRACTION = 0.1
"""Fewer gaps, or fewer empty fields among those within motion, are no pattern."""


def repeated_fraction(flow_px: Fields, *, noise_px: float = 0.0) -> float:
    """Return which fraction of the fields within motion is empty because of repeats, or 0 if they have no pattern.

    Displacements of up to ``noise_px`` count as none.

    >>> def pan(*speeds_px):
    ...     return np.array(speeds_px, float)[:, None, None, None] * np.ones((8, 8, 2))
    >>> repeated_fraction(pan(3, 0, 3, 3, 0, 3, 3, 3)), repeated_fraction(pan(2, 2, 0, 0, 2, 2, 0, 0, 2, 2))
    (0.25, 0.0)
    """
    flow_px = np.where(np.abs(flow_px) > noise_px, flow_px, 0)
    motion_px = np.linalg.norm(flow_px, axis=-1).mean(axis=(1, 2))
    # A steady motion at the level of the noise comes and goes.
    is_distinct = np.abs(flow_px).max(axis=(1, 2, 3)) > 2 * noise_px
    gaps = [gap for gap in _find_gaps(motion_px) if is_distinct[gap.start - 1] and is_distinct[gap.stop]]
    # A motion that turns around also has a gap, and so has the noise that each key frame adds to a still scene.
    gaps = [gap for gap in gaps if _has_same_direction(flow_px[gap.start - 1], flow_px[gap.stop])]
    single_fields = {gap.stop for gap in gaps} & {gap.start - 1 for gap in gaps}
    repeats = [gap for gap in gaps if len(gap) == 1 or single_fields & {gap.start - 1, gap.stop}]
    empty = {position for gap in repeats for position in gap}
    within_motion = empty.union(np.flatnonzero(motion_px >= MIN_MOTION_PX).tolist())
    if len(repeats) < MIN_GAPS or len(empty) < MIN_FRACTION * len(within_motion):
        return 0.0
    return len(empty) / len(within_motion)


def _find_gaps(motion_px: Float[np.ndarray, " time"]) -> list[range]:
    """Return the positions of each stretch of empty fields that lies between two fields with motion."""
    gaps = []
    for before in np.flatnonzero(motion_px >= MIN_MOTION_PX).tolist():
        start = before + 1
        is_filled = motion_px[start:] >= EMPTY * motion_px[before]
        if not is_filled.any() or is_filled[0]:
            continue
        after = start + int(is_filled.argmax())
        if motion_px[after] >= MIN_MOTION_PX and motion_px[start:after].max() < EMPTY * motion_px[after]:
            gaps.append(range(start, after))
    return gaps


def _has_same_direction(first: Field, second: Field) -> bool:
    cells = [cv2.resize(field, (GRID, GRID), interpolation=cv2.INTER_AREA) for field in (first, second)]
    return bool(np.vdot(*cells) > MIN_COSINE * np.prod([np.linalg.norm(each) for each in cells]))
