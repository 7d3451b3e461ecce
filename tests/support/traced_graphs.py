"""`torch.compile` with a backend that needs no C compiler, and that records the graphs."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest
import torch

from gblend.networks import compiling


def forget_graphs() -> None:
    compiling._compiled_trunk.cache_clear()
    compiling._compiled_module.cache_clear()
    torch.compiler.reset()


@contextmanager
def traced_graphs(backend: str = "eager") -> Iterator[list[list[tuple]]]:
    """Yield a list that gets the shapes of each graph's inputs, with None for a symbolic size."""
    graphs = []

    def record(graph, inputs):
        examples = [node.meta["example_value"] for node in graph.graph.find_nodes(op="placeholder")]
        tensors = [each for each in examples if isinstance(each, torch.Tensor)]
        graphs.append([tuple(size if isinstance(size, int) else None for size in each.shape) for each in tensors])
        return torch._dynamo.lookup_backend(backend)(graph, inputs)

    forget_graphs()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(torch, "compile", partial(torch.compile, backend=record))
            yield graphs
    finally:
        forget_graphs()
