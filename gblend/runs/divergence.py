"""A run whose parameters are no longer finite: notice it, and keep what was saved before.

The parameters decide, because a model can recover from an infinite loss of some batches, but never from these.
"""

import logging

from torch import nn

from gblend.networks import distributed
from gblend.runs.checkpoints import CheckpointManager, save_state
from gblend.schemas.run import LAST_FINITE_FILE
from gblend.training.train_state import TrainState, are_finite, without_prefix

logger = logging.getLogger(__name__)


def check_divergence(state: TrainState) -> bool:
    """Set and return `TrainState.has_diverged`. All workers call it together, and it waits for their GPUs."""
    is_finite = any(learner.has_finite_branch() for learner in state.learners)
    device = next(state.learners[0].model.parameters()).device
    state.has_diverged = not distributed.all_true(is_finite, device=device)
    return state.has_diverged


def is_finite(model: nn.Module) -> bool:
    """Return whether all workers have finite parameters and buffers. BatchNorm's statistics often overflow first."""
    tensors = [*model.parameters(), *model.buffers()]
    return distributed.all_true(are_finite(tensors), device=tensors[0].device)


def keep_last_finite(checkpoints: CheckpointManager, directory: str, *, title: str) -> None:
    """Write the model of the newest checkpoint as a ``state_dict``, and warn. All workers call it together."""
    state = checkpoints.newest()
    if state is not None and distributed.rank() == 0:
        model, path = without_prefix(state, "lesson.0"), f"{directory}/{LAST_FINITE_FILE}"
        save_state(model["parameters"] | model["buffers"], path)
        logger.warning(
            f"warning: {title} diverges, as its model has values that are not finite; lower --optim.learning-rate, or "
            f"set --optim.clip-norm; {path} has its last finite checkpoint"
        )


def divergence_note(name: str, *, epoch: int, kept_epoch: int | None) -> str:
    """Describe why a run has ended early, and what is left of it."""
    left = (
        f"{LAST_FINITE_FILE} has its last finite checkpoint" if kept_epoch is None else f"it keeps epoch {kept_epoch}"
    )
    return f"{name} has diverged in epoch {epoch}, and has ended there; {left}."
