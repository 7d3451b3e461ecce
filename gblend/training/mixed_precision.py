"""Mixed precision: PyTorch's autocast to bfloat16, with a check of every convolution on a CPU.

Some CPUs compute wrong bfloat16 convolutions, without an error and only for some shapes (PyTorch issues 163347 and
169688). With PyTorch 2.14 on AMD Zen 4, the weight gradient of a padded 3x3x3 convolution over two frames reads
uninitialized memory. So the first call with each shape compares a forward and a backward pass with float32, and a
convolution that disagrees stays in float32. The comparison has its own seeded values, so its result depends on the
shapes and the machine alone, and a resumed run decides as the stopped one did.
"""

import ctypes
import logging
import threading
import time
import timeit
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Literal, get_args

import torch
from torch import Tensor
from torch.autograd.graph import saved_tensors_hooks
from torch.overrides import TorchFunctionMode

from gblend.schemas.checks import require_one_of

logger = logging.getLogger(__name__)

Precision = Literal["fp32", "bf16"]

CONVOLUTIONS = (
    *(torch.conv1d, torch.conv2d, torch.conv3d),
    *(torch.conv_transpose1d, torch.conv_transpose2d, torch.conv_transpose3d),
)

TOLERANCE = 8 * torch.finfo(torch.bfloat16).eps / 2
"""Largest error of a value, relative to the largest value. Rounding a result costs eps / 2. Kernels that round their
partial sums too need a few times as much."""

SLOWER = 1.5
"""Time in bfloat16 over time in float32 from which bfloat16 counts as slower. One short measurement is not exact."""

M_PERTURB = -6
"""Option of glibc's ``mallopt(3)``: fill new memory with the complement of the value's lowest byte."""

_checking = threading.Lock()
"""`M_PERTURB` is process-wide, so threads check one at a time. Then each shape is also checked and logged only once."""


def require_precision(precision: str) -> None:
    """Raise `InputError` unless a name is that of a precision."""
    require_one_of("precision", precision, get_args(Precision))


@contextmanager
def bf16_autocast(device: torch.device) -> Iterator[None]:
    """Compute in bfloat16 inside the context, except for convolutions that this CPU gets wrong."""
    checked = _CheckedConvolutions() if device.type == "cpu" else nullcontext()
    with torch.autocast(device.type, dtype=torch.bfloat16), checked:
        yield


@cache
def slow_bf16_warning(device: torch.device) -> str | None:
    """Return a warning if the device has no fast bfloat16. A CPU is measured, which takes a fraction of a second."""
    hook = "--precision fp32 is faster"
    if device.type == "cuda":
        is_native = torch.cuda.is_bf16_supported(including_emulation=False)
        return None if is_native else f"{torch.cuda.get_device_name(device)} only emulates bf16; {hook}"
    slowdown = _convolution_seconds(torch.bfloat16) / _convolution_seconds(torch.float32)
    return (
        f"a convolution on this CPU takes {slowdown:.1f} times as long in bf16; {hook}" if slowdown > SLOWER else None
    )


def _convolution_seconds(dtype: torch.dtype) -> float:
    """Return the shortest time of some forward and backward passes. The first one also prepares the kernels."""
    layout = torch.channels_last_3d
    shapes = ((2, 32, 4, 16, 16), (32, 32, 3, 3, 3))
    frames, weight = (torch.ones(shape, dtype=dtype).to(memory_format=layout).requires_grad_() for shape in shapes)

    def step() -> None:
        torch.conv3d(frames, weight, padding=1).sum().backward()

    return min(timeit.repeat(step, timer=time.perf_counter, number=1, repeat=4))


@dataclass(frozen=True, kw_only=True, slots=True)
class _Operand:
    """What the choice of a kernel depends on, of a tensor."""

    shape: tuple[int, ...]
    strides: tuple[int, ...]
    requires_grad: bool

    def sample(self, generator: torch.Generator) -> Tensor:
        """Return random values in this layout."""
        values = torch.empty_strided(self.shape, self.strides, dtype=torch.bfloat16, device="meta")
        return torch.empty_like(values, device="cpu").normal_(generator=generator)


class _CheckedConvolutions(TorchFunctionMode):
    """Computes convolutions in float32 unless `is_right_in_bf16`."""

    def __torch_function__(
        self, function: Callable, types: Any, args: Sequence = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        kwargs = kwargs or {}
        if function not in CONVOLUTIONS or not torch.is_autocast_enabled("cpu"):
            return function(*args, **kwargs)
        # The compiler chooses layouts and kernels later, so they cannot be checked.
        if not torch.compiler.is_compiling() and _passes_check(function, args, kwargs):
            return function(*args, **kwargs)
        with torch.autocast("cpu", enabled=False):
            return _call(function, args, kwargs, lambda value: value.float() if isinstance(value, Tensor) else value)


def _passes_check(convolution: Callable, args: Sequence, kwargs: Mapping[str, Any]) -> bool:
    with _checking:
        return is_right_in_bf16(convolution, *map(_describe, args), **{key: _describe(kwargs[key]) for key in kwargs})


def _describe(value: Any) -> Any:
    """Return an argument of a convolution as a hashable value."""
    if isinstance(value, Tensor):
        requires_grad = value.requires_grad and torch.is_grad_enabled()
        return _Operand(shape=tuple(value.shape), strides=value.stride(), requires_grad=requires_grad)
    return tuple(value) if isinstance(value, list) else value


def _call(function: Callable, args: Sequence, kwargs: Mapping[str, Any], convert: Callable[[Any], Any]) -> Tensor:
    return function(*map(convert, args), **{name: convert(value) for name, value in kwargs.items()})


@cache
def is_right_in_bf16(convolution: Callable, *args: Any, **kwargs: Any) -> bool:
    """Return whether output and gradients of a convolution in bfloat16 are those in float32, but for rounding."""
    compute = partial(_output_and_gradients, convolution, args, kwargs)
    # Without hooks of its own, activation checkpointing in a custom encoder would count the tensors of this check.
    with torch.autocast("cpu", enabled=False), torch.enable_grad(), saved_tensors_hooks(Tensor.detach, Tensor.detach):
        expected = compute(torch.float32)
        with _new_memory_is_nan():
            actual = compute(torch.bfloat16)
    is_right = all(
        not exact.numel() or bool((rough - exact).abs().max() <= TOLERANCE * exact.abs().max())
        for rough, exact in zip(actual, expected, strict=True)
    )
    if not is_right:
        shapes = " and ".join(str(value.shape) for value in (*args, *kwargs.values()) if isinstance(value, _Operand))
        logger.warning("%s of %s is wrong in bf16 on this CPU, so it stays in fp32", convolution.__name__, shapes)
    return is_right


def _output_and_gradients(
    convolution: Callable, args: Sequence, kwargs: Mapping[str, Any], dtype: torch.dtype
) -> list[Tensor]:
    """Do a forward and a backward pass on random values, which are the same for every ``dtype``."""
    generator, leaves = torch.Generator().manual_seed(0), []

    def sample(value: Any) -> Any:
        if not isinstance(value, _Operand):
            return value
        tensor = value.sample(generator).to(dtype).requires_grad_(value.requires_grad)
        leaves.extend([tensor] if value.requires_grad else [])
        return tensor

    output = _call(convolution, args, kwargs, sample)
    upstream = torch.randn(output.shape, dtype=torch.bfloat16, generator=generator)
    gradients = torch.autograd.grad(output, leaves, torch.empty_like(output).copy_(upstream)) if leaves else ()
    return [values.detach().float() for values in (output, *gradients)]


@contextmanager
def _new_memory_is_nan() -> Iterator[None]:
    """Fill new memory with 0xFF, which is NaN. Otherwise, a kernel that reads it could be right by chance."""
    set_option = getattr(ctypes.CDLL(None), "mallopt", lambda option, value: None)  # Only glibc has it.
    set_option(M_PERTURB, 0x100)
    try:
        yield
    finally:
        set_option(M_PERTURB, 0)
