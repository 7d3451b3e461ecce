"""What a `gblend.StepHook` gets: an epoch, a step, and a forward pass.

Their methods hide how a batch is divided among workers and micro-batches. A hook that uses them, instead of means or
random numbers of its own, gives the same result with any division, or is refused.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import count
from typing import Literal

import numpy as np
import torch
from numpy.typing import ArrayLike
from torch import Tensor

from gblend.config import TrainConfig
from gblend.data.batches import Batch, only_label
from gblend.data.run_data import RunData
from gblend.errors import InputError
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.training.epoch_means import EpochMeans
from gblend.training.outputs import ClipOutputs, measure_features


@dataclass(frozen=True, kw_only=True, slots=True)
class Epoch:
    """An epoch that is about to start. It is the same on every worker."""

    number: int
    """Number of finished epochs."""
    seed: int
    """Seed of the run."""
    config: TrainConfig
    """The settings that apply in this epoch."""
    model: BlendModel
    """The model, on its device. All workers must change it in the same way."""
    optimizer: torch.optim.Optimizer
    """The optimizer. Every step sets its learning rate from the schedule."""
    generator: torch.Generator
    """Random generator on the CPU, seeded by the run and the epoch. So are the global generators during the call."""
    data: RunData
    """The clips of the run."""
    sample_weights: Tensor
    """float64 (training clips), on the CPU: how often the epoch draws each clip on average. Change it in place, or
    with `set_sample_weights`. It starts at 1, or at the weights of ``sampling="balanced"``."""
    _values: EpochMeans

    def outputs(self, clips: Literal["train", "heldout"] = "train") -> ClipOutputs:
        """Return the features, logits and labels of all training or holdout clips, on every worker.

        This is one pass in eval mode over the central windows. Row i of ``train`` is the clip with `Batch.position` i.
        """
        if clips not in ("train", "heldout"):
            raise InputError(f"Epoch.outputs: clips must be train or heldout, got {clips!r}")
        if clips == "heldout" and self.data.trains_on_heldout:
            raise InputError("Epoch.outputs: this run holds no clips out; let Method.needs_holdout return True")
        return measure_features(self.model, getattr(self.data, clips), spec=self.data.spec)

    def set_sample_weights(self, weights: Tensor | ArrayLike) -> None:
        """Replace `sample_weights` for this epoch. With a weight of 2 for every clip, it has twice as many steps."""
        given = torch.as_tensor(weights).detach()
        if given.shape != self.sample_weights.shape:
            raise InputError(
                f"Epoch.set_sample_weights needs one weight for each of the {len(self.sample_weights)} training clips, "
                f"got shape {tuple(given.shape)}"
            )
        self.sample_weights.copy_(given)

    def record(self, values: Mapping[str, float | Tensor]) -> None:
        """Add numbers to ``values`` in this epoch's line of ``history.jsonl``, and to the curves of ``--log``."""
        self._values.add(values)


@dataclass(frozen=True, kw_only=True, slots=True)
class StepPosition:
    """Where a batch is in the training."""

    entropy: tuple[int, ...]
    """Seed, random stream and epoch."""
    number: int
    """Finished batches of the epoch."""
    clips: int
    """Size of the batch on all workers together."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Step:
    """One update of the parameters."""

    epoch: int
    """Number of finished epochs."""
    number: int
    """Number of finished batches of this epoch."""
    update: int
    """Number of earlier updates with this batch; 0 unless `StepHook.updates_per_batch` is more than 1."""
    model: BlendModel
    """The model, on its device."""
    optimizer: torch.optim.Optimizer
    """The optimizer, with the learning rate of this step."""
    batch: Batch
    """This worker's part of the batch, with all its micro-batches."""
    generator: torch.Generator
    """Random generator on the model's device, in the same state on every worker."""
    _position: StepPosition
    _values: EpochMeans

    def record(self, values: Mapping[str, float | Tensor]) -> None:
        """As `Epoch.record`. The line has the mean over the epoch's calls, on the first worker."""
        self._values.add(values)


@dataclass(frozen=True, kw_only=True, slots=True)
class ForwardPass:
    """One forward pass of a step: a micro-batch of a worker. All its tensors have one row for each of its clips."""

    step: Step
    """The step that it belongs to."""
    batch: Batch
    """Inputs, labels and positions of its clips."""
    features: Mapping[str, Tensor] = field(default_factory=dict)
    """Output of every encoder by modality, with gradients. It is zero for a clip that lacks the modality."""
    logits: Mapping[str, Tensor] = field(default_factory=dict)
    """Logits by head, with gradients. Empty in `StepHook.before_fusion`."""
    losses: Mapping[str, Tensor] = field(default_factory=dict)
    """Weighted loss by head, on the scale of a mean over its clips. Empty in `StepHook.before_fusion`."""
    _first: int
    _draws: Iterator[int] = field(default_factory=count)

    @property
    def label(self) -> Tensor:
        """The labels of the only task (`Batch.labels`)."""
        return only_label(self.batch.labels)

    @property
    def scale(self) -> float:
        """Factor of its losses: its fraction of the whole batch, times the workers, whose gradients are averaged."""
        return len(self.batch.position) * distributed.world_size() / self.step._position.clips

    def batch_mean(self, values: Tensor) -> Tensor:
        """Return the mean of (clips, ...) over the whole batch of all workers, without gradients.

        Raises:
            InputError: The batch has micro-batches, of which the later ones have not been computed yet.
        """
        if len(self.batch.position) < len(self.step.batch.position):
            raise InputError(
                "a hook needs a mean over the whole batch (ForwardPass.batch_mean), which a micro-batch does not have; "
                "set micro_batches to 1, and use more workers if the batch does not fit in memory"
            )
        return distributed.all_reduce_sum(values.detach().float().sum(dim=0)) / self.step._position.clips

    def rand(self) -> Tensor:
        """Return a new uniform random number for every clip, which does not depend on workers and micro-batches."""
        position = self.step._position
        # The last number keeps these draws apart from all others, because NumPy ignores trailing zeros of a seed.
        rng = np.random.default_rng((*position.entropy, position.number, self.step.update, next(self._draws), 1))
        of_worker = rng.random(position.clips, dtype=np.float32)[distributed.rank() :: distributed.world_size()]
        drawn = torch.from_numpy(of_worker[self._first : self._first + len(self.batch.position)].copy())
        return drawn.to(self.batch.position.device, non_blocking=True)
