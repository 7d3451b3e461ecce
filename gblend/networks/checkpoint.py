"""Write and read the parameters and buffers of a model, at any path or URL."""

import io
import zipfile
from collections.abc import Mapping

import torch
from torch import Tensor, nn

from gblend.errors import InputError
from gblend.storage.files import read_bytes, write_bytes


def save_checkpoint(module: nn.Module, path: str) -> None:
    """Write the parameters and buffers of a module, so that they also load on a machine without a GPU."""
    stored, state = io.BytesIO(), module.state_dict()
    state.update({name: values.cpu() for name, values in state.items() if isinstance(values, Tensor)})
    torch.save(state, stored)
    write_bytes(path, stored.getvalue())


def read_checkpoint(path: str) -> Mapping[str, Tensor]:
    """Read parameters and buffers by name. No code from the file runs."""
    stored = read_bytes(path)
    remedy = "copy it again, or train the run again"
    try:
        with zipfile.ZipFile(io.BytesIO(stored)) as archive:  # PyTorch does not verify the CRCs that it writes.
            # `torch.serialization.set_crc32_options(False)` writes zeros instead.
            if any(entry.CRC for entry in archive.infolist()) and archive.testzip() is not None:
                raise ValueError("a CRC differs")
        state = torch.load(io.BytesIO(stored), weights_only=True, map_location="cpu")
    except MemoryError:
        raise
    except Exception as error:  # Readers raise nearly anything, and PyTorch advises to let the file run code.
        raise InputError(f"{path} is damaged: its {len(stored):,} bytes are no whole checkpoint; {remedy}") from error
    if not isinstance(state, Mapping):
        raise InputError(f"{path} is damaged: it holds a {type(state).__name__} instead of a state dict; {remedy}")
    return state
