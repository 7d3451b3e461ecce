"""Unpickle the tensors of a checkpoint that another library wrote, without running its code.

Beside the state dict, such files have objects of their library: MMAction2's ``message_hub`` has mmengine's history
buffers and NumPy arrays, and VMZ stores its ``argparse.Namespace``. `torch.load` with ``weights_only`` refuses a whole
file for one of them. So every class and function that PyTorch does not allow is replaced by an empty placeholder, and
nothing that the file names is imported or called.
"""

import io
import pickle
import pickletools
import re
import threading
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeGuard

import torch
from torch import Tensor

from gblend.errors import InputError

STATE_KEYS = ("state_dict", "model_state", "model")
"""Where the checkpoints of MMAction2, PyTorchVideo and VMZ have their state dict."""

ZIP_SIGNATURE = b"PK\x03\x04"

LEGACY_PICKLES = 4
"""Before PyTorch 1.6, a file began with the pickles of a magic number, a version, the platform and the object."""

PYTHON_2_MODULES = {"__builtin__": "builtins", "copy_reg": "copyreg"}
"""PyTorch's pickle protocol stores these modules under their names in Python 2."""

_SAFE_GLOBALS_LOCK = threading.Lock()
"""PyTorch has one list of allowed classes for all threads."""


@dataclass(frozen=True, kw_only=True, slots=True)
class WeightFile:
    """What gblend reads of a checkpoint."""

    state: dict[str, Tensor]
    """Parameters and buffers, by the names of their library."""
    mmaction_config: str = ""
    """The text of the configuration that MMAction2 stores in ``meta``, if the file has it."""


class _Placeholder(list[object]):
    """Replaces an object of another library. It is a list, so that the items of a ``deque`` or a list can be added."""

    __hash__ = object.__hash__  # pyright: ignore[reportAssignmentType] - The object may be a key.

    def __init__(self, *_: object) -> None:
        pass

    def __setstate__(self, _: object) -> None:
        pass


class _DictPlaceholder:
    """Replaces a subclass of ``dict``. PyTorch's unpickler sets the items of plain dictionaries only."""

    def __new__(cls, *_: object) -> Any:
        return OrderedDict()


def parse_weight_file(data: bytes, *, path: str) -> WeightFile:
    """Return the state dict in the bytes of a file. ``path`` is for messages."""
    try:
        content = _unpickle(data)
    except MemoryError:
        raise
    except Exception as error:  # Readers raise nearly anything, and PyTorch advises to let the file run code.
        if _is_caffe2(data):
            raise InputError(
                f"{path} is a Caffe2 pickle, which gblend does not read; use the .pth file of the same network from "
                "VMZ's PyTorch port or MMAction2, or convert it with utilities/model_conversion of VMZ"
            ) from None
        if isinstance(error, pickle.UnpicklingError):
            raise InputError(
                f"{path} cannot be read as weights without running code from it, for example because it has a "
                "subclass of dict beside its tensors; if you trust the file, read it with torch.load(FILE, "
                "weights_only=False), and store its state dict alone with torch.save"
            ) from error
        raise InputError(
            f"{path} cannot be read as weights: its {len(data):,} bytes are no whole file of torch.save, or its "
            "tensors cannot be unpickled without running code; copy it again, or store the state dict alone with "
            "torch.save(model.state_dict(), FILE)"
        ) from error
    entries = content if isinstance(content, Mapping) else {}
    state = next(filter(_is_state_dict, (content, *map(entries.get, STATE_KEYS))), None)
    if state is None:
        raise InputError(
            f"{path} holds no state dict: it must map names to tensors, itself or under one of the keys "
            f"{', '.join(STATE_KEYS)}; store one with torch.save(model.state_dict(), FILE)"
        )
    meta = entries.get("meta")
    # The key is ``config`` before MMAction2 1.0.
    config = meta.get("cfg", meta.get("config")) if isinstance(meta, Mapping) else None
    return WeightFile(state=dict(state), mmaction_config=config if isinstance(config, str) else "")


def _is_state_dict(value: object) -> TypeGuard[Mapping[str, Tensor]]:
    if not isinstance(value, Mapping) or not value:
        return False
    return all(isinstance(name, str) and isinstance(values, Tensor) for name, values in value.items())


def _unpickle(data: bytes) -> object:
    with _SAFE_GLOBALS_LOCK:
        placeholders: list[Any] = [
            (_DictPlaceholder if re.search(r"([dD]ict|CfgNode)$", name) else _Placeholder, name)
            for name in _names_to_replace(data)
        ]
        with torch.serialization.safe_globals(placeholders):
            return torch.load(io.BytesIO(data), map_location="cpu", weights_only=True)


def _names_to_replace(data: bytes) -> list[str]:
    """Return the classes and functions in a file that need a placeholder. Opcodes are listed, and not executed."""
    stream = io.BytesIO(data)
    if data.startswith(ZIP_SIGNATURE):
        return torch.serialization.get_unsafe_globals_in_checkpoint(stream)
    # PyTorch cannot list those of its former format. It ignores the placeholders of names that it allows by itself.
    names = set()
    for _ in range(LEGACY_PICKLES):
        for opcode, argument, _position in pickletools.genops(stream):
            if opcode.name == "GLOBAL":
                module, name = str(argument).split(" ")
                names.add(f"{PYTHON_2_MODULES.get(module, module)}.{name}")
    return [*names]


def _is_caffe2(data: bytes) -> bool:
    """Return whether a file is a plain pickle with the key ``blobs``, under which Caffe2's tools store parameters."""
    try:
        return any(argument == "blobs" for _, argument, _ in pickletools.genops(data))
    except ValueError:  # It is no pickle.
        return False
