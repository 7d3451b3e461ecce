"""Decodes the stored frames and flow images of a clip, whatever their codec, to arrays in the size of a frame."""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Literal, TypeVar

import cv2
import numpy as np

from gblend.data.stored_clip import Encoded, StoredClip, StoredImages
from gblend.schemas import FeatureSpec
from gblend.storage.dataset_files import DamagedFileError, damaged_file_error
from gblend.storage.planes import Planes

if TYPE_CHECKING:
    from gblend.storage.h264 import H264Decoder

Image = TypeVar("Image")

WHOLE = slice(None)


class ImageReader:
    """The images of one modality of a clip: uint8 (height, width, 3) for ``rgb``, (2, height, width) for ``flow``.

    An H.264 frame needs the frames before it, back to a key frame. So use one reader for all images, in ascending
    order. Indexing has two steps, which the code for windows calls separately: `decode`, and then `pixels` or `field`.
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
        decoded = self.decode(at)
        return np.ascontiguousarray(self.pixels(decoded)) if self._modality == "rgb" else self.field(decoded)

    def decode(self, at: int) -> np.ndarray | Planes:
        """Return a decoded image without color conversion or resizing: an array, or the planes of an H.264 frame."""
        if self._modality == "flow":
            size = self._spec.flow.stored_size(self._height, self._width)
            return self._image(at, self._spec.flow.codec, cv2.IMREAD_GRAYSCALE).reshape(2, *size)
        if isinstance(self._images, SharedPackets):
            return self._images.decode(at)
        if (codec := self._spec.rgb.codec) != "h264":
            return self._image(at, codec, cv2.IMREAD_COLOR_RGB).reshape(self._height, self._width, 3)
        if self._h264 is None:
            from gblend.storage.h264 import H264Decoder  # Loaders of other datasets need not load FFmpeg.

            self._h264 = H264Decoder(self._images)
        return _require_decoded(self._h264.planes(at), self._images)

    def pixels(self, frame: np.ndarray | Planes, rows: slice = WHOLE, columns: slice = WHOLE) -> np.ndarray:
        """Return a part of a decoded frame as red, green, blue. Of H.264, only this part is converted."""
        if isinstance(frame, np.ndarray):
            return frame[rows, columns]
        return frame.to_rgb(range(self._height)[rows], range(self._width)[columns])

    def field(self, levels: np.ndarray | Planes) -> np.ndarray:
        """Return a decoded flow image in the size of a frame."""
        assert isinstance(levels, np.ndarray)
        if self._spec.flow.downscale == 1:
            return levels
        return np.stack([cv2.resize(component, (self._width, self._height)) for component in levels])

    def _image(self, at: int, codec: Literal["jpeg", "raw"], mode: int) -> np.ndarray:
        data = np.frombuffer(self._images[at], dtype=np.uint8)
        return data if codec == "raw" else _require_decoded(cv2.imdecode(data, mode), self._images)


class SharedPackets(Sequence[Encoded]):
    """The H.264 packets of a clip, with one decoder for all its `ImageReader`s, which keeps its last frames."""

    def __init__(self, clip: StoredClip, spec: FeatureSpec, *, kept: int) -> None:
        self._packets = clip.rgb or ()
        self.decode = lru_cache(kept)(ImageReader(clip, "rgb", spec).decode)

    def __len__(self) -> int:
        return len(self._packets)

    def __getitem__(self, at: int) -> Encoded:  # pyright: ignore[reportIncompatibleMethodOverride]
        return self._packets[at]


def _require_decoded(image: Image | None, images: Sequence[Encoded]) -> Image:
    if image is not None:
        return image
    if isinstance(images, StoredImages) and images.path:
        raise damaged_file_error(images.path, "is damaged: a stored image cannot be decoded")
    raise DamagedFileError("a stored image cannot be decoded: its file is damaged")
