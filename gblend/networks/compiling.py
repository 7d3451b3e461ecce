"""What ``--compile inductor`` compiles, and with which settings of PyTorch.

No module is changed: `call_compiled` passes it to a compiled function that all modules share. So the copy of an encoder
in a probe finds the graph of its original, and is freed with its last reference. `Module.compile` would store a bound
method in the module, and that cycle keeps it on the GPU until a full garbage collection.

Nothing here imports the compiler before it is needed, which takes seconds.
"""

import importlib.util
import os
import shutil
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from gblend.networks.batch_norm import has_synced_batch_norm
from gblend.networks.resnet import Trunk

RECOMPILE_LIMIT = 64
"""How often PyTorch may compile the same code before it gives up. Every kind of encoder counts, also those of a
worker's earlier runs."""

Inputs = Tensor | list[Tensor]


@contextmanager
def compiler_settings(*, cores: float) -> Iterator[None]:
    """Apply the settings of the compiler for a worker with these cores during a ``with`` block.

    They must hold for the whole run, because PyTorch also reads them in backward passes.
    """
    from torch._dynamo import config as dynamo
    from torch._inductor import config as inductor

    # With `optimize_ddp`, DDP cuts a graph at its buckets, and the pieces bypass the cache of AOTAutograd.
    changes = [*_needed_settings(), (dynamo, "optimize_ddp", False)]
    if "TORCHINDUCTOR_COMPILE_THREADS" not in os.environ:  # By default, every worker takes all cores of its node.
        changes.append((inductor, "compile_threads", max(1, int(cores))))
    with ExitStack() as patches:
        for config, name, value in changes:
            patches.enter_context(config.patch(name, value))
        yield


def _needed_settings() -> list[tuple[Any, str, object]]:
    """Return the settings without which a compiled part would not behave like an eager one, or would stay eager."""
    from torch._dynamo import config as dynamo
    from torch._functorch import config as aot_autograd

    return [
        (dynamo, "recompile_limit", max(RECOMPILE_LIMIT, dynamo.recompile_limit)),
        # Otherwise the graph of an encoder also serves it after it has got a hook, and never calls that.
        (dynamo, "skip_nnmodule_hook_guards", False),
        # A backward pass that overwrites saved tensors cannot be repeated, as by MMPareto or any `retain_graph=True`.
        # This holds for every method, because the runs of a worker share their graphs.
        (aot_autograd, "donated_buffer", False),
    ]


def is_compilable(part: nn.Module) -> bool:
    """Return whether `call_compiled` compiles an encoder, an end or a fusion.

    Synchronized BatchNorm would break the graph in every layer. So could a hook on a module of a trunk, and one that
    is registered anew in each step would have the trunk compiled in each step.
    """
    return not has_synced_batch_norm(part) and not (isinstance(part, Trunk) and any(map(_has_hook, part.modules())))


def is_custom_fusion(fusion: nn.Module | None) -> bool:
    """Return whether a fusion is the user's. The built-in ones are not worth their time to compile."""
    return fusion is not None and not type(fusion).__module__.startswith("gblend.")


def call_compiled(part: nn.Module, inputs: Inputs) -> Tensor:
    """Apply a part of a model to a batch, by one graph for all batch sizes.

    PyTorch would compile another graph for a single clip, so that runs eagerly.
    """
    clips = len(inputs[0] if isinstance(inputs, list) else inputs)
    if clips < 2 or not is_compilable(part):
        return part(inputs)
    # A user's own loop has no `compiler_settings`. These stay, because its backward passes read them too. They are set
    # here because they hold for one thread, and a model may have come from another thread or process.
    for config, name, value in _needed_settings():
        if getattr(config, name) != value:
            setattr(config, name, value)
    if isinstance(inputs, list):
        return _compiled_module()(part, [*map(_with_symbolic_batch, inputs)])
    if isinstance(part, Trunk):
        # A graph serves only one order of strides, and that of a selection of clips may differ.
        return _compiled_trunk()(part, _with_symbolic_batch(part.in_memory_format(inputs)))
    return _compiled_module()(part, _with_symbolic_batch(inputs))


def missing_tool(device: torch.device) -> str | None:
    """Return what Inductor needs for a device, and this machine lacks. Ask after a failure: a cache may replace it."""
    if device.type == "cuda" and importlib.util.find_spec("triton") is None:
        return "the Python package triton"
    variable, language, usual = ("CC", "C", ("gcc", "clang")) if device.type == "cuda" else ("CXX", "C++", ("g++",))
    names = (os.environ[variable],) if variable in os.environ else usual
    if not any(map(shutil.which, names)):
        return f"a {language} compiler ({' or '.join(names)})"
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        return "Python's headers (Python.h, as in the package python3-dev)"
    return None


def _has_hook(module: nn.Module) -> bool:
    return bool(
        module._forward_hooks or module._forward_pre_hooks or module._backward_hooks or module._backward_pre_hooks
    )


def _with_symbolic_batch(values: Tensor) -> Tensor:
    """Mark the first axis as symbolic, and all others as static."""
    if not values.requires_grad:
        values = values.detach()  # Of a view, such as a micro-batch, PyTorch would also guard the base.
    torch._dynamo.maybe_mark_dynamic(values, 0)
    for axis in range(1, values.ndim):
        torch._dynamo.mark_static(values, axis)
    return values


@cache
def _compiled_trunk() -> Callable[[nn.Module, Inputs], Tensor]:
    """Without ``dynamic=False``, whatever differs between two trunks would become symbolic in the second."""
    return torch.compile(lambda trunk, values: trunk(values), dynamic=False)


@cache
def _compiled_module() -> Callable[[nn.Module, Inputs], Tensor]:
    """A graph break in other code may lose the mark of the batch axis, so PyTorch must be free to find it again."""
    return torch.compile(lambda module, inputs: module(inputs))
