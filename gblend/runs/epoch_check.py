"""The checks at the end of an epoch of a dry run, and of a run with ``check_workers``."""

import math
from collections.abc import Mapping

import torch

from gblend.errors import JobError
from gblend.networks import distributed
from gblend.process.phases import phase
from gblend.runs.run_state import RunState

SAME_PARAMETERS = 1e-5
"""Largest difference between workers, relative to a tensor's largest value. Processors may round differently."""


def require_finite(losses: Mapping[str, float]) -> None:
    """Raise `JobError` unless the losses of all heads are finite."""
    for head, loss in losses.items():
        if not math.isfinite(loss):
            raise JobError(f"the loss of {head} is {loss}; lower --optim.learning-rate, or check your custom code")


@torch.no_grad()
def check_epoch(run: RunState) -> None:
    """Raise `JobError` for a measured loss that is not finite, or if the parameters of the workers differ."""
    with phase("checks"):
        for scores in (run.history[-1].train, run.history[-1].heldout):
            require_finite({f"{head} in eval mode": each.loss_nats for head, each in scores.items() if each.count})
        for name, parameter in run.model.named_parameters():
            if distributed.world_size() == 1 or not parameter.numel():
                continue
            first = distributed.all_reduce_sum(parameter.contiguous() * (distributed.rank() == 0))
            is_same = bool((parameter - first).abs().max() <= SAME_PARAMETERS * first.abs().max())
            if (rank := distributed.first_rank_without(is_same, device=parameter.device)) is not None:
                raise JobError(
                    f"workers 0 and {rank} have different values of {name}: they do not exchange their gradients, or "
                    "custom code does not change parameters and gradients alike on all workers"
                )
