"""Optical flow as an image, in the usual colors of publications on flow.

The color wheel is that of Baker et al., "A database and evaluation methodology for optical flow" (Middlebury). The hue
shows the direction: right is red, down is yellow, left is cyan-blue. The saturation shows the length, and no motion is
white. Displacements beyond the scale are darker.
"""

import base64
import io

import numpy as np
from jaxtyping import Float, Float32, UInt8
from PIL import Image

SECTORS = (15, 6, 4, 11, 13, 6)
"""Number of colors from red to yellow, to green, to cyan, to blue, to magenta, and back to red. There are more of them
where the eye distinguishes more hues."""

BEYOND = 0.75
"""Brightness of displacements beyond the scale."""


def wheel_colours() -> Float[np.ndarray, "colors 3"]:
    """Return red, green and blue (0 to 1) of all colors of the wheel. Within a sector, only one of the three changes.

    >>> wheel_colours().shape, wheel_colours()[0].tolist(), wheel_colours()[15].tolist()
    ((55, 3), [1.0, 0.0, 0.0], [1.0, 1.0, 0.0])
    """
    corners = np.array([[1, 0, 0], [1, 1, 0], [0, 1, 0], [0, 1, 1], [0, 0, 1], [1, 0, 1], [1, 0, 0]], dtype=float)
    parts = []
    for steps, start, end in zip(SECTORS, corners[:-1], corners[1:], strict=True):
        share = np.floor(255 * np.arange(steps) / steps)[:, None] / 255
        parts.append(start + share * (end - start))
    return np.concatenate(parts)


def flow_image(
    flow: Float[np.ndarray, "*time height width 2"], *, scale_px: float
) -> UInt8[np.ndarray, "*time height width 3"]:
    """Color the horizontal and vertical displacement of every pixel. Right and down are positive.

    A displacement of ``scale_px`` is shown in full color.
    """
    colours = wheel_colours()
    across, down = flow[..., 0] / scale_px, flow[..., 1] / scale_px
    length = np.hypot(across, down)[..., None]
    position = (np.arctan2(-down, -across) / np.pi + 1) / 2 * (len(colours) - 1)
    before = np.floor(position).astype(int)
    share = (position - before)[..., None]
    hue = (1 - share) * colours[before] + share * colours[(before + 1) % len(colours)]
    image = np.where(length <= 1, 1 - length * (1 - hue), hue * BEYOND)
    return np.floor(255 * image).astype(np.uint8)


def wheel_image(size_px: int) -> UInt8[np.ndarray, "size size 3"]:
    """Draw the color wheel as a key: each direction has its color at the place where it points to."""
    down, across = np.mgrid[-1 : 1 : size_px * 1j, -1 : 1 : size_px * 1j]
    inside = np.hypot(across, down) <= 1
    return flow_image(np.stack([across, down], axis=-1) * inside[..., None], scale_px=1.0)


def flow_scale_px(flow: Float32[np.ndarray, "time height width 2"]) -> float:
    """Return the displacement to show in full color: almost the largest of the clip.

    It is at least 1 px, so that noise stays pale.
    """
    return max(1.0, float(np.percentile(np.hypot(flow[..., 0], flow[..., 1]), 99.5)))


def flow_wheel(size_px: int = 56) -> str:
    """Return the color wheel, the key to the colors of flow, as a data URI. Its surroundings are transparent."""
    y, x = np.mgrid[-1 : 1 : size_px * 1j, -1 : 1 : size_px * 1j]
    alpha = (np.hypot(x, y) <= 1).astype(np.uint8)[..., None] * np.uint8(255)
    buffer = io.BytesIO()
    Image.fromarray(np.concatenate([wheel_image(size_px), alpha], axis=-1)).save(buffer, format="PNG")
    return "data:image/png;base64," + base64.b64encode(buffer.getvalue()).decode()
