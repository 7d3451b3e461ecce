"""Compute optical flow with RAFT, torchvision's network, and load its weights.

The flow depends on the weights and not on their path. The job therefore computes their checksum once
(`gblend.pipelines.features.flow.resolve_flow_spec`), and every process checks it. Only tensors are read from a weights
file, so no code in it can run.

The network runs on a GPU if the process sees one; decoders of Ray tasks see only the GPUs that the task holds. The same
device and library give the same bytes. CPU and GPU differ by rounding.
"""

import dataclasses
import hashlib
import io
import pickle
from collections.abc import Iterator, Sequence
from functools import lru_cache

import numpy as np
import torch
from jaxtyping import Float32, UInt8
from torch.nn import Module
from torchvision.models import optical_flow

from gblend.errors import InputError
from gblend.schemas.flow import RAFT, FlowSpec
from gblend.storage.files import read_bytes
from gblend.storage.paths import absolute
from gblend.storage.urls import hide_signature
from gblend.storage.web_cache import cached_download

PIXELS_PER_BATCH = 2**19
"""Number of pixels in the first frames of all pairs in a batch: 23 pairs of 128 x 170.
The number is fixed, because the size of a batch can change the last bits of the flow."""

MODELS = {
    "small": (optical_flow.raft_small, optical_flow.Raft_Small_Weights.C_T_V2),
    "large": (optical_flow.raft_large, optical_flow.Raft_Large_Weights.C_T_SKHT_V2),
}
"""Constructor of each network, and torchvision's weights for it."""


def pin_weights(spec: FlowSpec) -> FlowSpec:
    """Return the spec with the absolute path and the checksum of its weights. Unusable weights are an `InputError`."""
    path = spec.raft_weights
    if path is not None and "://" not in path:
        path = absolute(path)
    data = _read_weights(spec.raft_model, path)
    _load(data, model=spec.raft_model, path=path, sha256=spec.raft_weights_sha256)
    return dataclasses.replace(spec, raft_weights=path, raft_weights_sha256=hashlib.sha256(data).hexdigest())


def load_network(spec: FlowSpec) -> Module:
    """Return the network in eval mode, on the GPU if there is one. Each process loads it once."""
    return _network(spec.raft_model, spec.raft_weights, spec.raft_weights_sha256)


def raft_flow(
    frames: Sequence[UInt8[np.ndarray, "height width 3"]],
    spec: FlowSpec,
    starts: Sequence[int],
    ends: Sequence[int] | None = None,
) -> Iterator[Float32[np.ndarray, "height width 2"]]:
    """Yield the displacement in pixels from each of the frames ``starts`` to its frame in ``ends``.

    By default, the end frame is ``spec.stride`` frames later. The channels of the frames are blue, green, red.
    """
    ends = [at + spec.stride for at in starts] if ends is None else ends
    network = load_network(spec)
    height, width = frames[0].shape[:2]
    top, bottom = _padding(height)
    left, right = _padding(width)
    batch = max(1, PIXELS_PER_BATCH // ((height + top + bottom) * (width + left + right)))
    for begin in range(0, len(starts), batch):
        first, second = (
            torch.nn.functional.pad(
                _normalised([frames[at] for at in numbers[begin : begin + batch]]),
                (left, right, top, bottom),
                mode="replicate",
            )
            for numbers in (starts, ends)
        )
        flow_px = _run(network, first, second)[:, :, top : top + height, left : left + width]
        yield from flow_px.permute(0, 2, 3, 1).contiguous().numpy()


def _normalised(frames: Sequence[UInt8[np.ndarray, "height width 3"]]) -> torch.Tensor:
    """Return frames as the network expects them: (time, 3, height, width), from -1 to 1, red first."""
    return torch.from_numpy(np.stack(frames)).flip(3).permute(0, 3, 1, 2).float().div(127.5).sub(1.0)


def _padding(side_px: int) -> tuple[int, int]:
    """Return how many pixels to add before and after a side, so that the network accepts its length.

    >>> _padding(128), _padding(170), _padding(64)
    ((0, 0), (3, 3), (32, 32))
    """
    multiple = RAFT["multiple_px"]
    missing = max(RAFT["least_side_px"], -(-side_px // multiple) * multiple) - side_px
    return missing // 2, missing - missing // 2


def _run(network: Module, first: torch.Tensor, second: torch.Tensor) -> torch.Tensor:
    device = next(network.parameters()).device
    threads = torch.get_num_threads()
    if device.type == "cpu":
        torch.set_num_threads(1)  # A shard has one core, and more threads could change the last bits.
    try:
        with (
            torch.inference_mode(),
            torch.backends.cudnn.flags(enabled=True, benchmark=False, deterministic=True, allow_tf32=False),
        ):
            return network(first.to(device), second.to(device), num_flow_updates=RAFT["updates"])[-1].cpu()
    finally:
        torch.set_num_threads(threads)


@lru_cache(maxsize=2)
def _network(model: str, path: str | None, sha256: str | None) -> Module:
    network = _load(_read_weights(model, path), model=model, path=path, sha256=sha256)
    return network.to("cuda" if torch.cuda.is_available() else "cpu")


def _load(data: bytes, *, model: str, path: str | None, sha256: str | None) -> Module:
    """Return the network in eval mode, on the CPU."""
    path = path and hide_signature(path)
    source = f"flow.raft_weights {path}" if path is not None else "the downloaded weights"
    checksum = hashlib.sha256(data).hexdigest()
    if sha256 not in (None, checksum):
        raise InputError(
            f"{source} has the checksum {checksum}, flow.raft_weights_sha256 says {sha256}; "
            "give the weights of that checksum, or leave it out to take these"
        )
    network = MODELS[model][0]()
    try:
        network.load_state_dict(torch.load(io.BytesIO(data), map_location="cpu", weights_only=True))
    except (RuntimeError, pickle.UnpicklingError, EOFError, TypeError, AttributeError) as error:
        raise InputError(
            f"{source} is not a state dict of torchvision's raft_{model} ({_first_line(error)}); "
            "save one with torch.save(network.state_dict(), path), or set flow.raft_model"
        ) from None
    return network.eval()


def _read_weights(model: str, path: str | None) -> bytes:
    if path is None:
        return _read_torchvision_weights(model)
    try:
        return read_bytes(path)
    except (OSError, ValueError, ImportError) as error:
        raise InputError(
            f"flow.raft_weights {hide_signature(path)} cannot be read ({type(error).__name__}: {_first_line(error)}); "
            "give a path or URL that every node can read"
        ) from None


def _read_torchvision_weights(model: str) -> bytes:
    """Read torchvision's weights from its cache, and download them first if they are missing."""
    url = MODELS[model][1].url
    try:
        return read_bytes(cached_download(url, f"{torch.hub.get_dir()}/checkpoints", has_checksum=True))
    except OSError as error:
        raise InputError(
            f"the weights of torchvision's raft_{model} cannot be downloaded from {url} ({_first_line(error)}); "
            "download them where there is a network and give their path as flow.raft_weights"
        ) from None


def _first_line(error: BaseException) -> str:
    return next((line.strip() for line in str(error).splitlines() if line.strip()), type(error).__name__)[:200]
