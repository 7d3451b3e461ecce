"""What an encoder of videos needs of a clip. Its configuration tells that, before any weights are downloaded."""

from dataclasses import replace

from gblend.networks.backbones.backbone import ImageFormat
from gblend.networks.backbones.from_transformers import frames_of, read_config

TORCHVISION_FRAMES = {"swin3d": 32, "s3d": 128}
"""Frames with which torchvision has evaluated these families of models. Its ResNets and MViTs have 16."""


def usual_frames(encoder: str) -> int | None:
    """Return the number of frames that an encoder reads together; None if it is no encoder of videos."""
    library, _, model = encoder.partition(":")
    if library == "torchvision":
        from torchvision.models import list_models, video  # It takes as long to load as PyTorch itself.

        return TORCHVISION_FRAMES.get(model.partition("_")[0], 16) if model in list_models(module=video) else None
    return frames_of(read_config(model)) if library == "transformers" else None


def as_in_library(encoder: str, image_format: ImageFormat) -> ImageFormat:
    """Return the format of an encoder of videos. torchvision squeezes the frames of some before it crops them."""
    library, _, model = encoder.partition(":")
    if library != "torchvision":
        return image_format
    from torchvision.models import get_model_weights

    size = get_model_weights(model)["DEFAULT"].transforms().resize_size
    return replace(image_format, short_side_px=None, squeezed_px=tuple(size)) if len(size) == 2 else image_format


def video_frames(stored: int, count: int) -> list[int]:
    """Return the frames in the middle of equal parts of a clip. They repeat if it has too few.

    >>> video_frames(30, 4), video_frames(2, 4), video_frames(0, 4)
    ([3, 11, 18, 26], [0, 0, 1, 1], [])
    """
    return [(2 * at + 1) * stored // (2 * count) for at in range(count)] if stored else []
