"""The modality ``motion`` of `gblend auto`: statistics of optical flow, which need no pre-trained weights.

Histograms of flow and of motion boundaries are the descriptors HOF and MBH of action recognition. A step has few enough
values for `TemporalPooling` to keep their order in time. Lengths are relative to the frame, so they do not depend on
its resolution.

Stored models rely on these values. Other values need another class.
"""

import cv2
import numpy as np
from jaxtyping import Float32

from gblend.data.decoded_clip import Clip
from gblend.embedding.extractor import Extractor
from gblend.schemas.flow import kept_pairs

STEPS = 24
"""Vectors of a clip. Fewer fields are repeated, because interpolation would smooth some lengths more than others."""

SIDE_PX = 56
"""Flow is scaled to this short side. All other pixels of this module are those of that size."""

NOISE_PX = 0.1
"""Smaller displacements come from compression."""

DIRECTIONS, OCTAVES, SLOWEST_PX = 8, 8, 1 / 16
"""Bins of the histograms. Each bin of speed is twice as wide as the one before."""


class Motion(Extractor):
    """Describes how things move in a clip, in 24 steps of 63 values."""

    reads = "flow"

    def __call__(self, clip: Clip) -> Float32[np.ndarray, "step channel"]:
        """Return the descriptors of fields that are spread over the clip."""
        assert clip.flow is not None
        fields = [clip.flow[at] for at in kept_pairs(len(clip.flow), STEPS)]
        described = describe_flow(np.stack([_scaled(field) for field in fields]))
        return described[(2 * np.arange(STEPS) + 1) * len(fields) // (2 * STEPS)]


def _scaled(flow_px: np.ndarray) -> np.ndarray:
    scale = SIDE_PX / min(flow_px.shape[1:])
    parts = [cv2.resize(part, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA) for part in flow_px]
    return np.stack(parts) * np.float32(scale)


def describe_flow(flow_px: Float32[np.ndarray, "field 2 height width"]) -> Float32[np.ndarray, "field channel"]:
    """Return the values of each flow field, as `DESCRIPTION` defines them."""
    sample_px = np.sort(flow_px[:, :, ::4, ::4].reshape(len(flow_px), 2, -1))
    camera_px = sample_px[:, :, sample_px.shape[2] // 2]
    right_px, down_px = (flow_px[:, at] - camera_px[:, at, None, None] for at in range(2))
    speed_px, direction = _polar(right_px, down_px)
    weight = np.maximum(speed_px - np.float32(NOISE_PX), 0)
    amount = weight.sum(axis=(1, 2))[:, None].astype(np.float64) + 1
    x, spread_x, is_right = _moments(weight.sum(axis=1) / amount.astype(np.float32))
    y, spread_y, is_below = _moments(weight.sum(axis=2) / amount.astype(np.float32))
    quadrant = 2 * is_below[:, :, None] + is_right[:, None]
    octave = np.log2(np.maximum(speed_px / SLOWEST_PX, 1)).astype(np.uint8).clip(max=OCTAVES - 1)
    boundaries = [_polar(*_gradients(part)) for part in (right_px, down_px)]
    return np.hstack(
        [
            _histograms(DIRECTIONS * quadrant + direction, weight, 4 * DIRECTIONS),
            *(_histograms(bins, strength, DIRECTIONS) for strength, bins in boundaries),
            _histograms(octave, weight, OCTAVES),
            *(x, y, spread_x, spread_y, np.log(amount)),
            np.arcsinh(camera_px),
        ],
        dtype=np.float32,
    )


def _gradients(images: np.ndarray) -> list[np.ndarray]:
    """Return Sobel's horizontal and vertical derivatives. OpenCV gets one tall image, with its own border between."""
    padded = np.pad(images, ((0, 0), (1, 1), (0, 0)), mode="reflect")
    tall = padded.reshape(-1, padded.shape[2])
    return [cv2.Sobel(tall, -1, *order).reshape(padded.shape)[:, 1:-1] for order in ((1, 0), (0, 1))]


def _polar(x: np.ndarray, y: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the length of vectors, and the nearest of the directions, clockwise from the right."""
    length, angle = (each.reshape(x.shape) for each in cv2.cartToPolar(x.reshape(len(x), -1), y.reshape(len(y), -1)))
    return length, (angle * np.float32(DIRECTIONS / (2 * np.pi)) + np.float32(0.5)).astype(np.uint8) & (DIRECTIONS - 1)


def _moments(weights: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the center and the spread of each row of weights from -1 to 1, and which lie beyond the center."""
    positions = (2 * np.arange(weights.shape[1]) + 1) / weights.shape[1] - 1
    center = (weights * positions).sum(axis=1, keepdims=True)
    spread = np.sqrt((weights * (positions - center) ** 2).sum(axis=1, keepdims=True))
    return center, spread, (positions > center).astype(np.uint8)


def _histograms(bins: np.ndarray, weights: np.ndarray, count: int) -> np.ndarray:
    """Return the square roots of each field's shares. Adding 1 to the sum lets them fade if hardly anything moves."""
    offsets = count * np.arange(len(bins))[:, None, None]
    sums = np.bincount((offsets + bins).ravel(), weights.ravel(), count * len(bins)).reshape(-1, count)
    return np.sqrt(sums / (sums.sum(axis=1, keepdims=True) + 1))


DESCRIPTION = (
    f"While there are more than {STEPS} fields, keep every second one, from the first on. Of the n that remain, step i "
    f"of {STEPS} is field floor((2 i + 1) n / {2 * STEPS}).",
    f"Scale each field and its displacements to a short side of {SIDE_PX} px with OpenCV's INTER_AREA. The camera's "
    "motion is the upper median of each component over every fourth row and column; subtract it. The weight of a pixel "
    f"is max(0, length - {NOISE_PX}), and A is 1 plus the sum of the weights.",
    "With the centers of the pixels in a frame from -1 to 1, cx = sum(weight x) / A and "
    "sx = sqrt(sum(weight (x - cx)^2) / A), and the same for y. The direction of a vector is "
    f"round({DIRECTIONS} atan2(y, x) / 2 pi) mod {DIRECTIONS}. A histogram with the sums h is sqrt(h / (sum(h) + 1)).",
    f"Concatenate: the histogram of the weights by {DIRECTIONS} (2 [y > cy] + [x > cx]) + direction; for the "
    "horizontal and then the vertical component, the histogram of the lengths of its gradient (OpenCV's Sobel, 3 x 3) "
    f"by direction; the histogram of the weights by floor(log2(length / {SLOWEST_PX})), kept within 0 and "
    f"{OCTAVES - 1}; cx, cy, sx, sy and ln A; asinh of the camera's horizontal and vertical motion.",
)
"""The same in words, for the metadata of an exported model."""
