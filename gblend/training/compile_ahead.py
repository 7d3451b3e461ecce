"""Compile a model before its first step, by a forward and a backward pass of a copy on empty clips.

Left to the steps, a trunk would be compiled when a worker first gets two clips with its modality, while the other
workers wait. Its kernels would be chosen for that number of clips, and so could round differently after a restart.
"""

import copy
import logging
import math
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial

import torch
from torch import Tensor, nn

from gblend.config import TrainConfig
from gblend.data.batches import MIN_CLIPS, batch_sizes
from gblend.data.empty_inputs import empty_inputs
from gblend.data.randomness import preserve_random_state
from gblend.data.run_data import RunData
from gblend.errors import JobError
from gblend.networks import distributed
from gblend.networks.compiling import Inputs, call_compiled, is_compilable, is_custom_fusion, missing_tool
from gblend.networks.model import BlendModel
from gblend.process.durations import duration_text
from gblend.process.phases import phase
from gblend.training.mixed_precision import bf16_autocast
from gblend.training.step import set_modes

logger = logging.getLogger(__name__)

COMPILING = "compiling"
"""Name of the phase."""

LARGE_CPU_BATCH = 16
"""From this number of clips on, PyTorch may choose other convolutions on a CPU, and so needs another graph."""

Call = Callable[[nn.Module, Inputs], Tensor]
"""Applies a part of a model to its inputs."""


class CompileError(JobError):
    """The compiler has failed."""

    problem = ""
    """The message without its advice for a run."""


def compile_ahead(model: BlendModel, data: RunData, config: TrainConfig) -> None:
    """Compile what the steps of a model and of its probes need, if it is ``compiled``. All workers call it together.

    Raises:
        CompileError: On every worker, if the compiler fails on one.
    """
    if not model.compiled:
        return
    names = [name for name, encoder in model.encoders.items() if is_compilable(encoder)]
    if eager := [name for name in model.encoders if name not in names]:
        _log(f"{', '.join(eager)}: not compiled, because of synchronized BatchNorm or a PyTorch hook")
    if not names:
        return
    device = next(model.parameters()).device
    _log(f"compiling the encoders of {', '.join(names)}, which takes minutes unless PyTorch's cache has them")
    started_s = time.monotonic()
    with phase(COMPILING):
        failure, cause = "", None
        copied = _copy_of(model)
        if copied is not None:
            for clips in _batches_to_try(len(data.train), config, device):
                step = partial(_try_step, copied, names, empty_inputs(data, config, clips=clips), config, device)
                if (cause := _compiler_error(step)) is not None:
                    failure = _explain(cause, device)
                    break
        # A worker that raised alone would leave the others in a collective, until its time-out.
        if (rank := distributed.first_rank_without(not failure, device=device)) is not None:
            failure = distributed.broadcast_object(failure, device=device, source=rank)
            where = f" on worker {rank}" if distributed.world_size() > 1 else ""
            problem = f"torch.compile{where} {failure}"
            refusal = CompileError(f"{problem}; repeat the command with --compile none, with which the run resumes")
            refusal.problem = problem
            raise refusal from cause
    if copied is None:
        _log("the first step compiles them, because copy.deepcopy fails for the model")
    else:
        _log(f"compiled in {duration_text(time.monotonic() - started_s)}")


def _copy_of(model: BlendModel) -> BlendModel | None:
    """Return a copy in the modes of training. A method without probes may have a model that cannot be copied."""
    try:
        copied = copy.deepcopy(model)
    except torch.OutOfMemoryError:
        raise
    except (RuntimeError, TypeError):  # As for `torch.nn.utils.weight_norm`, or a lock.
        return None
    set_modes(copied)
    return copied


def _batches_to_try(train_clips: int, config: TrainConfig, device: torch.device) -> list[int]:
    """Return the clips of the largest micro-batch, and of a smaller one if that needs other graphs."""
    sizes = batch_sizes(train_clips, config.batch_size)
    parts = distributed.world_size() * config.micro_batches
    most = max(MIN_CLIPS, math.ceil(max(sizes) / parts))
    fewest = MIN_CLIPS if config.missing == "zero" else min(sizes) // parts
    if device.type == "cpu" and fewest < LARGE_CPU_BATCH <= most:
        return [most, LARGE_CPU_BATCH - 1]
    return [most]


def _compiler_error(step: Callable[[Call], None]) -> Exception | None:
    """Try a compiled step, and return the compiler's error. If the step also fails eagerly, that error is raised.

    The type of an error does not tell whose it is: the compiler wraps those of the code that it traces.
    """
    try:
        step(call_compiled)
    except torch.OutOfMemoryError:
        raise
    except Exception as error:
        failure = error
    else:
        return None
    with suppress(torch.OutOfMemoryError):  # The traceback of the failure still holds its tensors.
        step(lambda part, inputs: part(inputs))
    return failure


def _try_step(
    model: BlendModel,
    names: list[str],
    inputs: dict[str, Tensor],
    config: TrainConfig,
    device: torch.device,
    call: Call,
) -> None:
    """Call the parts of a model that are compiled, as in a step."""
    # Empty waveforms share their memory. A graph for these strides would not serve a real batch.
    inputs = {name: inputs[name].to(device, copy=True) for name in names}
    with preserve_random_state():
        with bf16_autocast(device) if config.precision == "bf16" else nullcontext():
            features = {name: call(model.encoders[name], inputs[name]) for name in names}
            outputs: list[Tensor] = [*features.values()]
            for name, end in model.ends.items():
                if name in features and is_compilable(end):
                    outputs.append(call(end, features[name]))
            fusion = model.fusion
            has_all = len(features) == len(model.encoders)
            if has_all and fusion is not None and is_custom_fusion(fusion) and is_compilable(fusion):
                outputs.append(call(fusion, [*features.values()]))
        if trained := [values for values in outputs if values.requires_grad]:
            torch.autograd.backward(trained, [torch.ones_like(values) for values in trained])


def _explain(error: Exception, device: torch.device) -> str:
    """Return the cause of an error of the compiler."""
    if tool := missing_tool(device):
        return f"needs {tool}, which is not installed"
    cause = getattr(error, "inner_exception", error)
    first_line = str(cause).strip().partition("\n")[0]
    return f"has failed ({type(cause).__name__}: {first_line})"


def _log(line: str) -> None:
    if distributed.rank() == 0:
        logger.info(line)
