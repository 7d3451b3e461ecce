"""Decodes the stored frames and flow images of a clip, whatever their codec, to arrays in the size of a frame."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Literal

import cv2
import numpy as np

from gblend.data.stored_clip import StoredClip
from gblend.errors import InputError
from gblend.schemas import FeatureSpec

if TYPE_CHECKING:
    from gblend.storage.h264 import H264Decoder


class ImageReader:
    """The images of one modality of a clip: uint8 (height, width, 3) for ``rgb``, (2, height, width) for ``flow``.

    An H.264 frame needs those before it, back to a key frame. So use one reader for all images, in ascending order.
    """

    def __init__(self, clip: StoredClip, modality: Literal["rgb", "flow"], spec: FeatureSpec) -> None:
        self._images = (clip.rgb if modality == "rgb" else clip.flow) or ()
        self._height, self._width = clip.height, clip.width
        self._modality, self._spec = modality, spec
        self._h264: H264Decoder | None = None

    def __len__(self) -> int:
        return len(self._images)

    def __iter__(self) -> Iterator[np.ndarray]:
        return (self[at] for at in range(len(self)))

    def __getitem__(self, at: int) -> np.ndarray:
        return self._frame(at) if self._modality == "rgb" else self._flow(at)

    def _frame(self, at: int) -> np.ndarray:
        codec = self._spec.rgb.codec
        image = self._h264_frame(at) if codec == "h264" else self._image(at, codec, cv2.IMREAD_COLOR_RGB)
        return image.reshape(self._height, self._width, 3)

    def _flow(self, at: int) -> np.ndarray:
        flow = self._spec.flow
        stored_size = flow.stored_size(self._height, self._width)
        levels = self._image(at, flow.codec, cv2.IMREAD_GRAYSCALE).reshape(2, *stored_size)
        if flow.downscale == 1:
            return levels
        return np.stack([cv2.resize(component, (self._width, self._height)) for component in levels])

    def _image(self, at: int, codec: Literal["jpeg", "raw"], mode: int) -> np.ndarray:
        data = np.frombuffer(self._images[at], dtype=np.uint8)
        return data if codec == "raw" else _require_decoded(cv2.imdecode(data, mode))

    def _h264_frame(self, at: int) -> np.ndarray:
        if self._h264 is None:
            from gblend.storage.h264 import H264Decoder  # Loaders of other datasets need not load FFmpeg.

            self._h264 = H264Decoder(self._images, height=self._height, width=self._width)
        return _require_decoded(self._h264.frame(at))


def _require_decoded(image: np.ndarray | None) -> np.ndarray:
    if image is None:
        raise InputError(
            "a stored image cannot be decoded: the shard is damaged; delete it and rerun `gblend preprocess`"
        )
    return image
