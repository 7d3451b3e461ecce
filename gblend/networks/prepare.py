"""Preparation of a model for training, after it was created or loaded.

cuDNN 9.8 to 9.14 returns wrong results for some 3D convolutions in bfloat16 or TF32. PyTorch 2.9 avoids it for some of
them, which takes several times as long. Measurements use TF32 even if training does not, so no setting helps, and these
versions are refused.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import torch
from torch import nn

from gblend.config import ComputeConfig, TrainConfig
from gblend.errors import InputError
from gblend.networks import distributed
from gblend.networks.backbones.backbone import PatchLayer
from gblend.networks.backbones.encoder import PretrainedEncoder
from gblend.networks.batch_norm import has_synced_batch_norm, sync_batch_norm
from gblend.networks.compiling import compiler_settings
from gblend.networks.gpu_support import OLDER_GPUS
from gblend.networks.model import BlendModel
from gblend.networks.resnet import Trunk
from gblend.schemas import FeatureSpec

logger = logging.getLogger(__name__)

FAULTY_CUDNN = range(90800, 91500)
"""Version numbers of cuDNN with faulty 3D convolutions, as in `torch.backends.cudnn.version`."""


def require_audio_rate(model: BlendModel, features: FeatureSpec) -> None:
    """Raise `InputError` unless the stored audio has the rate that the pre-trained encoder of the waveform reads."""
    for name, encoder in model.encoders.items():
        if isinstance(encoder, PretrainedEncoder) and encoder.sample_rate_hz is not None:
            features.waveform.require_rate(encoder.sample_rate_hz, encoder=f"model.encoders.{name}")


def prepare_for_training(model: BlendModel, config: TrainConfig, compute: ComputeConfig) -> None:
    """Apply the settings for BatchNorm, cuDNN, memory format and compilation in place. Copies of branches have them."""
    prepare_backends(model, compute)
    if config.batch_norm == "sync":
        sync_batch_norm(model)
    for part in model.modules():
        if isinstance(part, Trunk):
            part.use_memory_format(compute.memory_format)
    if compute.compile == "inductor":
        if has_synced_batch_norm(model) and distributed.rank() == 0:
            logger.warning(
                "warning: with --batch-norm sync, --compile inductor leaves the encoders with BatchNorm layers "
                "uncompiled; use --batch-norm local, or leave --compile out"
            )
        model.compile_parts()


def prepare_backends(network: nn.Module, compute: ComputeConfig) -> None:
    """Check cuDNN's version for a model that trains on a GPU, and set PyTorch's backends in this process.

    The driver may call it with a model on the CPU, so that a faulty version is found before workers start.
    """
    on_gpu = any(parameter.is_cuda for parameter in network.parameters())
    if on_gpu or compute.gpus_per_worker > 0.0:
        require_working_cudnn(network)
        if (triton := _native_triton()) is not None:
            triton.enabled = False
    if on_gpu:
        torch.backends.cudnn.benchmark = compute.cudnn == "benchmark"


@contextmanager
def restoring_backends(compute: ComputeConfig | None = None) -> Iterator[None]:
    """Undo `prepare_backends` after a ``with`` block, because the process may be the user's.

    A block that trains names its ``compute``, and has the settings of the compiler for its time.
    """
    benchmark, triton = torch.backends.cudnn.benchmark, _native_triton()
    was_enabled = triton is not None and triton.enabled
    compiler = nullcontext()
    if compute is not None and compute.compile == "inductor":
        compiler = compiler_settings(cores=compute.cpus_per_worker)
    try:
        with compiler:
            yield
    finally:
        torch.backends.cudnn.benchmark = benchmark
        if triton is not None and was_enabled and not triton.enabled:
            triton.enabled = True


def _native_triton() -> Any:
    """Return the switch for operations that PyTorch gives to Triton without `torch.compile`, if it has one.

    Triton needs a C compiler and Python's headers. PyTorch 2.14 uses it for outer products, as in the backward pass of
    SigLIP's pooling head.
    """
    return getattr(getattr(torch.backends, "python_native", None), "triton", None)


def require_working_cudnn(network: nn.Module) -> None:
    """Raise `InputError` if a network has convolutions that the installed cuDNN gets wrong."""
    if any(isinstance(part, nn.Conv3d) and not isinstance(part, PatchLayer) for part in network.modules()):
        require_conv3d(torch.backends.cudnn.version(), torch_version=torch.__version__)


def require_conv3d(version: int | None, *, torch_version: str) -> None:
    """Raise `InputError` if this version of cuDNN has faulty 3D convolutions. None: there is no cuDNN.

    >>> require_conv3d(91501, torch_version="2.10.0")
    >>> require_conv3d(91002, torch_version="2.8.0")
    Traceback (most recent call last):
    gblend.errors.InputError: 3D convolutions on a GPU are slow or wrong with cuDNN 9.10.2 (torch 2.8.0); install ...
    """
    if version is not None and version in FAULTY_CUDNN:
        major, minor, patch = version // 10000, version // 100 % 100, version % 100
        raise InputError(
            f"3D convolutions on a GPU are slow or wrong with cuDNN {major}.{minor}.{patch} (torch {torch_version}); "
            f"install torch 2.11 or newer for CUDA 13, or if that cannot run, torch 2.7: {OLDER_GPUS}"
        )
