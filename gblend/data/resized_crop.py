"""Random resized crops, with the distribution of torchvision's ``RandomResizedCrop`` and the generator of a window."""

import math
from dataclasses import dataclass

import numpy as np

AREA_FRACTIONS, MAX_ASPECT, ATTEMPTS = (0.08, 1.0), 4 / 3, 10


@dataclass(frozen=True, kw_only=True, slots=True)
class Box:
    """A part of a stored frame."""

    rows: slice
    columns: slice
    mirrored: bool


def draw_box(rng: np.random.Generator, *, height: int, width: int, may_flip: bool) -> Box:
    """Draw an area and an aspect ratio until they fit into the frame. After `ATTEMPTS`, take its center."""
    mirrored = bool(rng.random() < 0.5) and may_flip
    for _ in range(ATTEMPTS):
        area, aspect = height * width * rng.uniform(*AREA_FRACTIONS), MAX_ASPECT ** rng.uniform(-1, 1)
        rows, columns = round(math.sqrt(area / aspect)), round(math.sqrt(area * aspect))
        if 0 < rows <= height and 0 < columns <= width:
            top, left = int(rng.integers(height - rows + 1)), int(rng.integers(width - columns + 1))
            break
    else:
        rows, columns = min(height, round(width * MAX_ASPECT)), min(width, round(height * MAX_ASPECT))
        top, left = (height - rows) // 2, (width - columns) // 2
    return Box(rows=slice(top, top + rows), columns=slice(left, left + columns), mirrored=mirrored)
