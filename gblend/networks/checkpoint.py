"""Write and read the parameters and buffers of a model, at any path or URL."""

import io
from collections.abc import Mapping

import torch
from torch import Tensor, nn

from gblend.storage.files import read_bytes, write_bytes


def save_checkpoint(module: nn.Module, path: str) -> None:
    """Write the parameters and buffers of a module."""
    stored = io.BytesIO()
    torch.save(module.state_dict(), stored)
    write_bytes(path, stored.getvalue())


def read_checkpoint(path: str) -> Mapping[str, Tensor]:
    """Read parameters and buffers by name. No code from the file runs."""
    return torch.load(io.BytesIO(read_bytes(path)), weights_only=True, map_location="cpu")
