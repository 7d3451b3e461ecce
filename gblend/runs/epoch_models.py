"""The models in ``RUN/epochs``: those that ``keep_every`` keeps, and those of checkpoints that a job has used.

Each is a run directory that every job can read. Its evaluations and the runs that start from it name that directory, so
they are never mistaken for those of the finished run. The model is not evaluated on any clip, which would take hours on
a CPU. So its best head follows from the last measurement of the run, and its stack has equal weights.

These models outlast the run: another job may be reading one, and its checkpoint is gone, so it cannot be made again.
Only those that have diverged are deleted when the run is tried again (`gblend.runs.divergence`).
"""

import logging
import re
from collections.abc import Sequence
from dataclasses import replace
from itertools import count

from gblend.methods import Method
from gblend.methods.average import Average
from gblend.networks.model import BlendModel
from gblend.runs.identity.dataset_location import DatasetLocation, write_location
from gblend.runs.make_trainer import RunSetup
from gblend.runs.run_output import describe_run, write_model
from gblend.runs.trainer import Trainer
from gblend.schemas.heads import task_key_of
from gblend.schemas.run import CONFIG_FILE, EPOCHS_DIRECTORY, RESULT_FILE, PredictionScores, RunResult
from gblend.storage.documents import write_json
from gblend.storage.files import Store, exists, list_directory, make_parent

logger = logging.getLogger(__name__)

Position = tuple[int, int]
"""The finished epochs of a run, and the steps since."""


def epoch_directory(run: str, position: Position) -> str:
    """Return where the model of a position lies.

    >>> epoch_directory("run", (12, 0)), epoch_directory("run", (12, 400))
    ('run/epochs/12', 'run/epochs/12+400')
    """
    epoch, step = position
    return f"{run}/{EPOCHS_DIRECTORY}/{epoch}{f'+{step}' * bool(step)}"


def stored_positions(run: str) -> list[Position]:
    """Return the positions that have a directory."""
    names = (
        re.fullmatch(r"(0|[1-9]\d*)(?:\+([1-9]\d*))?", name) for name in list_directory(f"{run}/{EPOCHS_DIRECTORY}")
    )
    return sorted((int(name[1]), int(name[2] or 0)) for name in names if name)


def set_aside(run: str, positions: Sequence[Position]) -> None:
    """Move the models of an earlier attempt to a new folder, so that none is taken for one of the present attempt."""
    if not positions:
        return
    store = Store(f"{run}/{EPOCHS_DIRECTORY}")
    taken = store.entries()
    folder = next(name for number in count(1) if (name := f"former-{number}") not in taken)
    for position in positions:
        name = epoch_directory(run, position).rpartition("/")[2]
        store.change(f"{folder}/{name}", make_parent)
        store.move(name, f"{folder}/{name}")
    logger.warning(
        f"note: {run} trains epochs again, so their former models have moved to {store.url}/{folder}; give that place "
        "as --init to work that has started from one"
    )


def can_keep_epochs(method: Method) -> bool:
    """Whether a method has a whole model after each epoch. The regression of `Average` joins only at the end."""
    return not (method.is_ensemble or isinstance(method, Average))


def keep_epoch(run: RunSetup, location: DatasetLocation, trainer: Trainer, *, every: int) -> None:
    """Write the model of the epoch that has just been saved, if it is due.

    Worker 0 calls this alone, and the training goes on. So it takes part in no collective, and changes no model.
    """
    epoch = trainer.train_state.epoch
    out = epoch_directory(run.directory, (epoch, 0))
    if epoch % every or trainer.train_state.has_diverged or exists(f"{out}/{RESULT_FILE}"):
        return
    rule = trainer.measured.stand_in
    model = trainer.measured.model
    note = f"This is the model of {run.directory} after {epoch} of {trainer.config.epochs} epochs"
    result = replace(
        describe_epoch(run, trainer, model, note=note),
        kept_epoch=None,
        needed_modalities=rule.candidates,
        stand_in_without=rule.choose_without_measuring(trainer.untrained_heads),
        is_kept_epoch=True,
    )
    write_epoch(out, run, location, model, result)


def describe_epoch(run: RunSetup, trainer: Trainer, model: BlendModel, *, note: str) -> RunResult:
    """Return the result of a model that is not scored. ``note`` begins the sentence on where it comes from."""
    has_stack = len(model.branches) > 1
    return replace(
        describe_run(run, trainer, model),
        predictions=_unfitted_predictors(trainer, model) if has_stack else None,
        workers=trainer.workers[0],
        unfinished=f"{note}{', and its stack has equal weights' * has_stack}.",
    )


def write_epoch(out: str, run: RunSetup, location: DatasetLocation, model: BlendModel, result: RunResult) -> None:
    """Write a model as a run directory."""
    write_json(f"{out}/{CONFIG_FILE}", run.stored)
    write_location(out, location)
    write_model(out, run, model, result)


def _unfitted_predictors(trainer: Trainer, model: BlendModel) -> PredictionScores:
    heads, scores, keys = model.head_names, trainer.history[-1].heldout, [*trainer.data.tasks]
    ranking = sorted(
        (head for head in heads if head not in trainer.untrained_heads),
        key=lambda head: (keys.index(task_key_of(head)), -scores[head].value, scores[head].loss_nats),
    )
    tasks = [*map(task_key_of, ranking)]
    weights = {head: 1 / tasks.count(task_key_of(head)) if head in ranking else 0.0 for head in heads}
    return PredictionScores(scores={}, ranking=tuple(ranking), stack_weights=weights, stack_clips=0)
