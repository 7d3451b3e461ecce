"""Apply a custom transform to a training window, in the layout of torchvision or torchaudio.

Those libraries draw from PyTorch's global generator. It is seeded for every window, so that a batch does not depend on
the process that makes it.
"""

import zlib
from contextlib import nullcontext
from functools import cache
from importlib import import_module

import numpy as np
import torch

from gblend.config.transforms_config import SECTION, import_transform
from gblend.data.randomness import preserve_random_state, seed_generators, seed_of
from gblend.errors import InputError
from gblend.process.global_state import compute_threads


def transform_window(values: np.ndarray, modality: str, name: str, *, seed: int) -> np.ndarray:
    """Return a transformed copy of an array, which has the layout that the transform gets."""
    setting, window = f"{SECTION}.{modality}", torch.from_numpy(values.copy())
    # The rounding of a sum depends on the number of threads, and loader processes have one.
    one_thread = compute_threads(torch_threads=1) if torch.get_num_threads() > 1 else nullcontext()
    with preserve_random_state(), one_thread, torch.no_grad():
        transform = import_transform(setting, name)
        seed_generators(seed_of((seed, zlib.crc32(("rgb" if modality == "flow" else modality).encode()))))
        try:
            result = transform(_as_video(window, transform) if modality == "rgb" else window)
        except Exception as error:
            raise InputError(f"{setting}: {name} failed on {_describe(window)}: {error!r}") from error
    if modality == "rgb" and _describe(result) == _describe(window[:, :1]):  # Such as that of ``v2.Grayscale()``.
        result = result.repeat(1, 3, 1, 1)
    if _describe(result) != _describe(window):
        raise InputError(
            f"{setting}: {name} must return {_describe(window)}, as it got, and returned {_describe(result)}; gblend "
            "resizes, converts and standardizes windows itself"
        )
    return result.numpy()


def _as_video(window: torch.Tensor, transform: object) -> torch.Tensor:
    """Mark frames for ``torchvision.transforms.v2``, whose AugMix would take them for a batch of unrelated images."""
    if not any(kind.__module__.startswith("torchvision.transforms.v2") for kind in type(transform).__mro__):
        return window
    return window.as_subclass(_frames_type())


@cache
def _frames_type() -> type[torch.Tensor]:
    """Return a type of video that is also an image.

    torchvision lacks some kernels for videos, such as that of grayscale, and its transforms then return their input.
    With this type they take the kernel for images, which treats all leading axes alike.
    """
    tv_tensors = import_module("torchvision.tv_tensors")
    return type("Frames", (tv_tensors.Video, tv_tensors.Image), {})


def _describe(values: object) -> str:
    return f"{values.dtype} {tuple(values.shape)}" if isinstance(values, torch.Tensor) else type(values).__name__
