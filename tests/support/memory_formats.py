"""Finds the layers of a model that leave the memory format channels-last."""

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves


class OtherFormats(TorchDispatchMode):
    """Inside this context, notes the operations whose results are maps in another format.

    It sees forward and backward passes, also what happens between modules.
    """

    def __init__(self) -> None:
        super().__init__()
        self.maps = 0
        self.found: list[str] = []

    def __torch_dispatch__(self, operation, types, args=(), kwargs=None):
        results = operation(*args, **(kwargs or {}))
        for values in tree_leaves(results):
            if isinstance(values, torch.Tensor) and values.ndim in (4, 5):
                self.maps += 1
                if values.shape[1] > 1 and values.stride(1) != 1:  # The channels of a position are not neighbours.
                    self.found.append(f"{operation} {tuple(values.shape)} {values.stride()}")
        return results
