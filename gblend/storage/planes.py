"""An H.264 frame as its planes of luma and chroma, of which a window converts only its crop."""

from typing import Any

import cv2
import numpy as np
from jaxtyping import UInt8

VECTOR_PX = 64
"""OpenCV converts so many pixels of a row at once, and the rest one by one. Padding a crop to this halves the time."""


class Planes:
    """A frame of PyAV in I420, in the memory of FFmpeg."""

    def __init__(self, frame: Any) -> None:
        self._frame = frame

    def arrays(self) -> list[np.ndarray]:
        """Return views of the planes Y, U and V."""
        return [
            np.frombuffer(plane, np.uint8).reshape(plane.height, -1)[:, : plane.width] for plane in self._frame.planes
        ]

    def fill_from_bgr(self, image: UInt8[np.ndarray, "height width 3"]) -> None:
        """Overwrite the frame with an image of its size, whose channels are blue, green, red."""
        height, width = image.shape[:2]
        converted = cv2.cvtColor(image, cv2.COLOR_BGR2YUV_I420)
        sources = converted[:height], *converted[height:].reshape(2, height // 2, width // 2)
        for target, source in zip(self.arrays(), sources, strict=True):
            target[:] = source

    def to_rgb(self, rows: range, columns: range) -> UInt8[np.ndarray, "rows columns 3"]:
        """Convert a crop of the frame.

        It equals that crop of the converted frame, because chroma is not interpolated.
        """
        top, left = rows.start & ~1, columns.start & ~1
        height, width = (rows.stop - top + 1) & ~1, (columns.stop - left + 1) & ~1
        padded = width + -width % VECTOR_PX
        part = np.empty((height * 3 // 2, padded), np.uint8)
        targets = part[:height], *part[height:].reshape(2, height // 2, padded // 2)
        for lines, target, step in zip(self.arrays(), targets, (1, 2, 2), strict=True):
            area = np.s_[top // step : (top + height) // step, left // step : (left + width) // step]
            target[:, : width // step] = lines[area]
        image = cv2.cvtColor(part, cv2.COLOR_YUV2RGB_I420)
        return image[rows.start - top : rows.stop - top, columns.start - left : columns.stop - left]
