"""The frames and flow fields of a window: scaled, cropped and mirrored, and written straight into their batch.

With scale jitter, the crop is taken from the stored frame and then resized, as torchvision's ``resized_crop`` does.
That touches a third of the pixels. All other windows resize the whole frame first, so that frames in memory can be kept
at that size (`gblend.data.clip_memory`). Frames and flow always get the same box.
"""

import cv2
import numpy as np

from gblend.config import InputConfig
from gblend.data.choose_window import Visual, Window, window_images
from gblend.data.image_reader import ImageReader
from gblend.data.resized_crop import Box
from gblend.data.stored_clip import StoredClip
from gblend.schemas import FeatureSpec

STILL_LEVEL = 128
"""The quantized flow value that stands for no motion."""


def crops_shape(modality: Visual, config: InputConfig) -> tuple[int, ...]:
    """Return the shape of the frames or the flow of a window."""
    side = config.crop_px
    return (config.frames, 2, side, side) if modality == "flow" else (config.frames, side, side, 3)


def cut_images(
    clip: StoredClip, modality: Visual, window: Window, config: InputConfig, spec: FeatureSpec, crops: np.ndarray
) -> None:
    """Write the crops of a window's frames or flow fields into ``crops``: uint8 of `crops_shape`."""
    images = ImageReader(clip, modality, spec)
    if not len(images):
        crops[:] = 0
        return
    indices = window_images(clip, modality, window, config, spec).tolist()
    size, boxes = _size_and_boxes(clip, window, config)
    # All images are decoded first: taking turns with resizing would drive each routine out of the CPU's caches.
    decoded = {at: images.decode(at) for at in dict.fromkeys(indices)}
    for at, box, crop in zip(indices, boxes, crops, strict=True):
        if modality == "flow":
            for component, target in zip(images.field(decoded[at]), crop, strict=True):
                _fill(target, resize(component, size)[box.rows, box.columns], mirrored=box.mirrored)
        elif size == (clip.height, clip.width):
            _fill(crop, images.pixels(decoded[at], box.rows, box.columns), mirrored=box.mirrored)
        else:
            _fill(crop, resize(images.pixels(decoded[at]), size)[box.rows, box.columns], mirrored=box.mirrored)
    if modality == "flow" and spec.rules.pads_with_still_flow and not window.offsets:
        last_frame = len(images) + spec.flow.stride - 1
        crops[window.start_frame + config.frame_step * np.arange(config.frames) >= last_frame] = STILL_LEVEL
    if modality == "flow" and window.mirrored:
        # Mirroring reverses the sign of horizontal displacements, so level u becomes 255 - u.
        np.subtract(255, crops[:, 0], out=crops[:, 0])


def _size_and_boxes(clip: StoredClip, window: Window, config: InputConfig) -> tuple[tuple[int, int], tuple[Box, ...]]:
    """Return the size to which whole frames are resized, and the part of each that becomes its crop."""
    stored = clip.height, clip.width
    if window.boxes:
        return stored, window.boxes
    size, side = scaled_size(*stored, config, window), config.crop_px
    if window.short_side_px is not None:
        size, side = stored, max(1, round(side * min(stored) / window.short_side_px))
    top, left = round(window.top * (size[0] - side)), round(window.left * (size[1] - side))
    box = Box(rows=slice(top, top + side), columns=slice(left, left + side), mirrored=window.mirrored)
    return size, (box,) * config.frames


def _fill(crop: np.ndarray, part: np.ndarray, *, mirrored: bool) -> None:
    if part.shape != crop.shape:
        part = resize(part, crop.shape[:2], None if mirrored else crop)
        if not mirrored:
            return
    if mirrored:
        cv2.flip(part, 1, crop)  # Several times faster than copying a reversed view.
    else:
        crop[:] = part


def short_side_px(stored_px: int, config: InputConfig, window: Window | None) -> int:
    """Return the length to which the short side of a frame is resized.

    Without a window, assume a central window.
    """
    if window is not None and window.short_side_px is not None:
        return window.short_side_px
    return config.scale_px if config.scale_px is not None else max(stored_px, config.crop_px)


def scaled_size(height: int, width: int, config: InputConfig, window: Window | None) -> tuple[int, int]:
    """Return the height and width of a frame after resizing for a window; without one, for central windows."""
    short = short_side_px(min(height, width), config, window)
    if short == min(height, width):
        return height, width
    ratio = short / min(height, width)
    return max(config.crop_px, round(height * ratio)), max(config.crop_px, round(width * ratio))


def resize(image: np.ndarray, size: tuple[int, ...], out: np.ndarray | None = None) -> np.ndarray:
    """Resize a frame to this height and width.

    A frame of that size is returned without a copy.
    """
    if image.shape[:2] == size:
        return image
    is_smaller = min(size) < min(image.shape[:2])
    return cv2.resize(image, size[::-1], out, interpolation=cv2.INTER_AREA if is_smaller else cv2.INTER_LINEAR)
