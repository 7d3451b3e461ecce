"""Whether the installed PyTorch can compute on the GPUs of this process. PyTorch itself only warns if it cannot."""

import re
import socket
from collections.abc import Sequence
from typing import Any

import torch

from gblend.errors import InputError

OLDER_GPUS = 'see docs/gpus.md, "Older GPUs and drivers"'

RENAMED = {101: 110}
"""Compute capabilities that CUDA 13 has renamed."""


def has_kernels(capability: tuple[int, int], architectures: Sequence[str]) -> bool:
    """Whether a build with the ``architectures`` of `torch.cuda.get_arch_list` runs on a GPU.

    Kernels (``sm_``) run on later GPUs of the same major version, and the driver compiles PTX (``compute_``) for all
    later GPUs. A list without either, as that of ROCm, excludes none.

    >>> [has_kernels(capability, ["sm_75", "sm_80"]) for capability in ((7, 0), (7, 5), (8, 9), (9, 0))]
    [False, True, True, False]
    >>> has_kernels((9, 0), ["sm_80", "compute_80"]), has_kernels((7, 0), ["gfx942"])
    (True, True)
    """
    number = 10 * capability[0] + capability[1]
    device = RENAMED.get(number, number)
    matches = (re.match(r"(sm|compute)_(\d+)", name) for name in architectures)
    builds = [(match[1], RENAMED.get(int(match[2]), int(match[2]))) for match in matches if match]
    return not builds or any(
        built <= device and (kind == "compute" or built // 10 == device // 10) for kind, built in builds
    )


def usable_gpus(setting: str, *, used: int | None = None) -> list[Any]:
    """Return the properties of all GPUs. Raise `InputError` unless PyTorch can use the first ``used`` ones, or all."""
    host = socket.gethostname()
    try:
        devices = [torch.cuda.get_device_properties(index) for index in range(torch.cuda.device_count())]
    except (RuntimeError, torch.cuda.DeferredCudaCallError) as error:  # Counting them does not start CUDA.
        reason = " ".join(str(error).split()).rstrip(".")
        raise InputError(
            f"{setting}: CUDA does not start on {host}: {reason}. With an NVIDIA driver below 580, {OLDER_GPUS}"
        ) from error
    for each in devices[:used]:
        if not has_kernels((each.major, each.minor), torch.cuda.get_arch_list()):
            raise InputError(
                f"{setting}: torch {torch.__version__} has no kernels for the {each.name} of {host}, with compute "
                f"capability {each.major}.{each.minor}, but only {' '.join(torch.cuda.get_arch_list())}; {OLDER_GPUS}, "
                "or hide this GPU with CUDA_VISIBLE_DEVICES"
            )
    return devices


def require_gpu_here() -> None:
    """Raise `InputError` unless the device ``cuda`` works in this process."""
    usable_gpus("device cuda", used=1)
    if not torch.cuda.is_available():
        raise InputError("device cuda: there is no such GPU here; leave --device out")
