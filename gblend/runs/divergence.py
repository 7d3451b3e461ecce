"""A run whose parameters are no longer finite: notice it, and keep what was saved before.

The parameters decide, because a model can recover from an infinite loss of some batches, but never from these.

The cause may be a passing fault. So a run that has ended by divergence has a result for its comparison, but also keeps
its last finite checkpoint, from which the same command tries again. That is a copy: while some branches are finite,
the run goes on saving, which deletes older checkpoints.
"""

import logging
import re
from collections.abc import Callable
from dataclasses import dataclass

from torch import nn

from gblend.config.settings import Settings
from gblend.networks import distributed
from gblend.networks.checkpoint import read_checkpoint
from gblend.runs.checkpoints import CheckpointManager, copy_checkpoint, save_state, saved_position
from gblend.runs.evaluation_files import delete_evaluations
from gblend.schemas.run import (
    CHECKPOINT_FILE,
    EPOCHS_DIRECTORY,
    LAST_FINITE_FILE,
    RESULT_FILE,
    RUN_FILES,
    STATE_DIRECTORY,
)
from gblend.storage.files import delete, exists, list_directory
from gblend.storage.own_files import delete_own
from gblend.training.train_state import TrainState, are_finite, without_prefix

logger = logging.getLogger(__name__)

FINITE_DIRECTORY = f"{STATE_DIRECTORY}/finite"

TRY_AGAIN = "after a passing fault, the same command continues from the last finite checkpoint"


@dataclass(kw_only=True)
class DivergenceCheck:
    """All workers call its methods together, which wait for their GPUs."""

    after_overflow: Callable[[], object] = lambda: None
    """Called when the model of the run first has a value that is not finite."""
    _finite: TrainState | None = None

    def watch(self, run: TrainState) -> None:
        """Begin with the model of the run. A custom one may have infinite masks from the start."""
        self._finite = run if is_finite(run.learners[0].model) else None

    def update(self, state: TrainState) -> None:
        """Set `TrainState.has_diverged` of what is being trained. This comes before a save, which deletes old ones."""
        if state is self._finite:
            self.watch(state)
            if self._finite is not None:
                return
            self.after_overflow()
        has_branch = any(learner.has_finite_branch() for learner in state.learners)
        device = next(state.learners[0].model.parameters()).device
        state.has_diverged = not distributed.all_true(has_branch, device=device)


def is_finite(model: nn.Module) -> bool:
    """Return whether all workers have finite parameters and buffers. BatchNorm's statistics often overflow first."""
    tensors = [*model.parameters(), *model.buffers()]
    return distributed.all_true(are_finite(tensors), device=tensors[0].device)


def keep_last_finite(checkpoints: CheckpointManager, directory: str, *, title: str) -> None:
    """Keep the newest checkpoint, also as the ``state_dict`` of its model, and warn. All workers call it together."""
    state = checkpoints.newest()
    if state is not None and distributed.rank() == 0:
        settings = checkpoints.settings
        copy_checkpoint(f"{directory}/{FINITE_DIRECTORY}", settings, of=checkpoints.directory, their_settings=settings)
        model, path = without_prefix(state, "lesson.0"), f"{directory}/{LAST_FINITE_FILE}"
        save_state(model["parameters"] | model["buffers"], path)
        logger.warning(
            f"warning: {title} diverges, as its model has values that are not finite; lower --optim.learning-rate, or "
            f"set --optim.clip-norm; {path} has its last finite checkpoint"
        )


def can_try_again(directory: str) -> bool:
    """Return whether a run that has ended has diverged, and can continue from before that."""
    return bool(saved_position(f"{directory}/{FINITE_DIRECTORY}"))


def return_to_last_finite(directory: str, settings: Settings) -> None:
    """Make a diverged run one that was stopped at its last finite checkpoint. After a kill, this can be repeated."""
    copy_checkpoint(
        f"{directory}/{STATE_DIRECTORY}", settings, of=f"{directory}/{FINITE_DIRECTORY}", their_settings=settings
    )
    delete_evaluations(directory)
    _delete_diverged_epochs(directory)
    delete(f"{directory}/{LAST_FINITE_FILE}")
    delete(f"{directory}/{RESULT_FILE}")


def _delete_diverged_epochs(directory: str) -> None:
    """Delete the models in ``epochs/`` that are not finite. They would be taken for those of the next attempt."""
    for name in list_directory(f"{directory}/{EPOCHS_DIRECTORY}"):
        epoch = f"{directory}/{EPOCHS_DIRECTORY}/{name}"
        if exists(f"{epoch}/{RESULT_FILE}") and not _has_finite_model(epoch):
            delete_evaluations(epoch)
            delete(f"{epoch}/{RESULT_FILE}")  # First, so that no kill leaves a part of a model that counts as whole.
            delete_own(epoch, "|".join(map(re.escape, RUN_FILES)))


def _has_finite_model(run: str) -> bool:
    path = f"{run}/{CHECKPOINT_FILE}"
    return exists(path) and are_finite(read_checkpoint(path).values())


def divergence_note(name: str, *, epoch: int, kept_epoch: int | None) -> str:
    """Describe why a run has ended early, and what is left of it."""
    kept = "" if kept_epoch is None else f" with the model of epoch {kept_epoch}"
    return f"{name} has diverged in epoch {epoch}, and has ended there{kept}; {TRY_AGAIN}."
