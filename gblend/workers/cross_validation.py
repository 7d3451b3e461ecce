"""Cross-validation of the method ``linear+equal`` over all clips of a dataset, in processes of this machine.

A fold is no run: nobody needs its model, and its clips come from no column of the dataset. Its logits are saved under
a name that depends on its clips, so a stopped job goes on with the other folds.
"""

import io
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256

import numpy as np
import torch
from jaxtyping import Bool, Float

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.data.clip_contents import MutedClips
from gblend.data.folds import group_folds
from gblend.data.run_data import RunData, join_clips, load_run_data, with_training_clips
from gblend.data.split import strata
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import JobError
from gblend.methods.average import Average, fit_average
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.process.machine_limits import count_cores
from gblend.process.progress import progress
from gblend.schemas.heads import FUSED
from gblend.storage.documents import reading
from gblend.storage.files import exists, read_bytes, write_bytes
from gblend.training.feature_pass import CLIPS_AT_ONCE, read_features
from gblend.workers.local_worker import LocalWorker
from gblend.workers.run_queue import RunQueue, at_work
from gblend.workers.train_runs import raise_failures
from gblend.workers.worker import WorkerProcess

VAL_FOLDS = 5
"""One of this many parts of a fold's training clips chooses the regularization."""

FOLD_FILE = r"[0-9a-f]{16}\.npy"
"""Matches the names of the saved logits."""

NICENESS = 3
"""A fold gets half the processor time of the final model, which trains twice as long, and would otherwise end alone."""


def all_clips(data: RunData) -> StoredClipDataset:
    """Return the labelled clips of all splits."""
    return join_clips([data.train, data.heldout, *data.splits.values()])


@torch.no_grad()
def logits_by_modality(
    model: BlendModel, clips: StoredClipDataset, muted: MutedClips
) -> Float[np.ndarray, "heads clips classes"]:
    """Return the fused head's logits of all tasks side by side: with all features, then with each modality alone."""
    parts, subsets = [], [model.modalities, *((name,) for name in model.modalities)]
    present = {name: torch.tensor(has).split(CLIPS_AT_ONCE) for name, has in muted.masked(clips.index).present.items()}
    for at, batch in enumerate(read_features(clips, range(len(clips)), model.modalities)):
        masks = ({name: present[name][at] & (name in kept) for name in batch.present} for kept in subsets)
        parts.append(np.stack([model.heads[FUSED](dict(model.read(batch.arrays, mask))[FUSED]) for mask in masks]))
    return np.concatenate(parts, axis=1)


@dataclass(frozen=True, kw_only=True, slots=True)
class Fold:
    """The task to fit the model without some clips, and to predict these."""

    data: str
    config: TrainConfig
    basis: DataBasis | None = None
    is_held_out: Bool[np.ndarray, " clips"]
    """Mask of `all_clips`."""
    groups: np.ndarray
    """Number of every clip's group, which val must not divide either."""
    out: str
    is_test: Bool[np.ndarray, " clips"] | None = None
    """Further clips that it must not train on."""
    muted: MutedClips = field(default_factory=MutedClips)
    needed: dict[str, str] = field(default_factory=dict)
    epochs: float = 1.0
    title: str = "a fold"

    @property
    def directory(self) -> str:
        """The file with its logits."""
        return f"{self.out}/{sha256(self.is_held_out.tobytes() + self.groups.tobytes()).hexdigest()[:16]}.npy"

    def work(self, process: WorkerProcess) -> None:
        """Save `logits_by_modality` at temperature 1."""
        data = load_run_data(self.data, self.config, process.loader_settings, basis=self.basis)
        clips = all_clips(data)
        if data.inputs is not None and not all(has.all() for has in self.muted.masked(clips.index).present.values()):
            data = replace(data, inputs=data.inputs.with_encoders(self.data))  # For the regression without audio.
        is_known = ~(self.is_held_out if self.is_test is None else self.is_held_out | self.is_test)
        known = clips.with_index(clips.index.take(is_known))
        is_val = group_folds(strata(known.index), self.groups[is_known], VAL_FOLDS, seed=0) == 0
        # A single group cannot be divided, and then the training clips make the choices.
        val, train = (known.with_index(known.index.take(mask)) for mask in (is_val, ~is_val | is_val.all()))
        data = replace(with_training_clips(data, train), heldout=val, splits={})
        joint = make_model(data.modalities, data.classes, self.config.model, seed=0, shapes=data.shapes)
        model = Average().build_model(joint)
        fit_average(model, data, self.config, val=val, final=known, seed=0, calibrates=False)
        file = io.BytesIO()
        np.save(
            file, logits_by_modality(model.eval(), clips.with_index(clips.index.take(self.is_held_out)), self.muted)
        )
        write_bytes(self.directory, file.getvalue())


def predict_folds(
    folds: Sequence[Fold], *, meanwhile: Callable[[], object]
) -> list[Float[np.ndarray, "_heads _clips classes"]]:
    """Return the logits of the clips that each fold holds out. This thread calls ``meanwhile`` as they are trained."""
    queue = RunQueue(fold for fold in folds if not exists(fold.directory))
    if queue.tasks:
        _train_folds(queue, meanwhile)
    else:
        meanwhile()
    return [_read_logits(fold.directory) for fold in folds]


def _train_folds(queue: RunQueue, meanwhile: Callable[[], object]) -> None:
    # One more than the cores, or the last of five folds would train alone on two or four of them.
    count = min(len(queue.tasks), max(1, int(count_cores())) + 1)
    workers = [LocalWorker(at, sharers=count, compute=ComputeConfig(), niceness=NICENESS) for at in range(count)]
    done, bar = list[int](), None

    def finish(index: int, _: object) -> None:
        done.append(index)
        if bar is not None:  # Until then, `meanwhile` shows its own progress.
            bar.report(len(done) / len(queue.tasks), "")

    with at_work(workers, queue, finish=finish, fail=finish):
        meanwhile()
        try:
            with progress("cross-validate", "folds", total=len(queue.tasks)) as bar:
                queue.wait()
            raise_failures(queue.tasks, queue.failures, queue.first_error)
        except RuntimeError as error:
            raise JobError(f"cross-validation failed: {error}") from error


def _read_logits(path: str) -> np.ndarray:
    with reading(path):
        return np.array(np.load(io.BytesIO(read_bytes(path))), ndmin=3)  # Release 0.4.0 saved no single modalities.
