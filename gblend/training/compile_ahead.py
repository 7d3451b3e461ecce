"""Compile a model before its first step, by a forward and a backward pass of a copy on empty clips.

Left to the steps, a trunk would be compiled when a worker first gets two clips with its modality, while the other
workers wait. Its kernels would be chosen for that number of clips, and so could round differently after a restart.
"""

import copy
import logging
import math
import time
from contextlib import nullcontext

import torch
from torch import Tensor

from gblend.config import TrainConfig
from gblend.data.batches import MIN_CLIPS
from gblend.data.empty_inputs import empty_inputs
from gblend.data.randomness import preserve_random_state
from gblend.data.run_data import RunData
from gblend.errors import JobError
from gblend.networks import distributed
from gblend.networks.compiling import call_compiled, is_compilable, is_custom_fusion, missing_tool
from gblend.networks.model import BlendModel
from gblend.process.durations import duration_text
from gblend.process.phases import phase
from gblend.training.mixed_precision import bf16_autocast
from gblend.training.step import set_modes

logger = logging.getLogger(__name__)

COMPILING = "compiling"
"""Name of the phase."""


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
        try:
            _try_step(model, names, data, config, device)
        except Exception as error:
            failure, cause = _explain(error, device), error
            if not failure:
                raise
        # A worker that raised alone would leave the others in a collective, where they count as lost and are restarted.
        if (rank := distributed.first_rank_without(not failure, device=device)) is not None:
            failure = distributed.broadcast_object(failure, device=device, source=rank)
            where = f" on worker {rank}" if distributed.world_size() > 1 else ""
            problem = f"torch.compile{where} {failure}"
            refusal = CompileError(f"{problem}; repeat the command with --compile none, with which the run resumes")
            refusal.problem = problem
            raise refusal from cause
    _log(f"compiled in {duration_text(time.monotonic() - started_s)}")


def _try_step(model: BlendModel, names: list[str], data: RunData, config: TrainConfig, device: torch.device) -> None:
    """Call the compiled parts of a copy, as in a step with a whole micro-batch."""
    model = copy.deepcopy(model)
    set_modes(model)
    batch_size = min(config.batch_size, len(data.train))
    clips = max(MIN_CLIPS, math.ceil(batch_size / distributed.world_size() / config.micro_batches))
    inputs = empty_inputs(data, config, clips=clips)
    with preserve_random_state():
        with bf16_autocast(device) if config.precision == "bf16" else nullcontext():
            features = {name: call_compiled(model.encoders[name], inputs[name].to(device)) for name in names}
            outputs: list[Tensor] = [*features.values()]
            for name, end in model.ends.items():
                if name in features and is_compilable(end):
                    outputs.append(call_compiled(end, features[name]))
            fusion = model.fusion
            has_all = len(features) == len(model.encoders)
            if has_all and fusion is not None and is_custom_fusion(fusion) and is_compilable(fusion):
                outputs.append(call_compiled(fusion, [*features.values()]))
        if trained := [values for values in outputs if values.requires_grad]:
            torch.autograd.backward(trained, [torch.ones_like(values) for values in trained])


def _explain(error: Exception, device: torch.device) -> str:
    """Return the cause if an error is the compiler's, and otherwise an empty text."""
    from torch._dynamo.exc import TorchDynamoException

    if isinstance(error, torch.OutOfMemoryError):
        return ""
    if tool := missing_tool(device):
        return f"needs {tool}, which is not installed"
    if not isinstance(error, TorchDynamoException):
        return ""
    cause = getattr(error, "inner_exception", error)
    first_line = str(cause).strip().partition("\n")[0]
    return f"has failed ({type(cause).__name__}: {first_line})"


def _log(line: str) -> None:
    if distributed.rank() == 0:
        logger.info(line)
