"""The training of ``linear+equal``: its network trains as any run does, and the regression joins it at the end.

The history and ``patience`` are those of the first fit. The second fit of ``blend.refit_on`` is the stage ``refit``. It
has no history, because it trains on the holdout clips.
"""

from functools import cached_property

import torch

from gblend.config import ComputeConfig, TrainConfig
from gblend.data.randomness import ALL_RANKS, seed_of
from gblend.data.run_data import RunData, join_clips, with_training_clips
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.methods.average import join_members, network_learner
from gblend.networks.average import average_model
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.networks.prepare import prepare_for_training
from gblend.runs.progress import Refit
from gblend.runs.trainer import Trainer
from gblend.training.loop import RUN_STREAM, EpochRange, train_networks
from gblend.training.train_state import TrainState


def network_seed(run_seed: int) -> int:
    """Return the seed of the network. Another formula would change the models of all seeds."""
    generator = torch.Generator().manual_seed(seed_of((run_seed, RUN_STREAM, 0, ALL_RANKS)))
    return int(torch.randint(2**31, (), generator=generator))


def begin_fit(
    data: RunData, clips: RunData, config: TrainConfig, *, run_seed: int, compute: ComputeConfig, device: torch.device
) -> TrainState:
    """Return the network before its first step on the training clips of ``clips``."""
    learner = network_learner(data, clips, config, seed=network_seed(run_seed), device=device)
    prepare_for_training(learner.model, config, compute)
    return TrainState(learners=[learner])


class AverageTrainer(Trainer):
    """Trains a run of `gblend.methods.average.Average`. Its ``train_state`` comes from `begin_fit`."""

    @property
    def seed(self) -> int:
        """The seed of both fits."""
        return network_seed(self.spec.seed)

    @property
    def planned_refit(self) -> Refit | None:
        """The second fit. It follows the schedule of the first, up to the epoch that ``patience`` has kept."""
        if not self.config.blend.refit_splits:
            return None
        epochs = self.kept_epoch if self.kept_epoch and self.is_trained else self.config.epochs
        return Refit(title="second fit", epochs=epochs, clips=len(self._more_clips.train), step_cost=1.0)

    @property
    def branch_epochs(self) -> float:
        """Those of both fits, and one for the regression."""
        return super().branch_epochs + (self.refit_state.epoch if self.refit_state else 0) + 1

    @property
    def refitted(self) -> None:
        """No fused head is refitted."""

    @cached_property
    def final_model(self) -> BlendModel:
        """The calibrated average of the trained network and a regression, which is fitted now."""
        data = self.data
        joint = make_model(data.modalities, data.classes, self.config.model, seed=self.seed, shapes=data.shapes)
        model = average_model(joint).to(self._device)
        # Where test is trained on anyway, it also makes the choices less noisy.
        val = join_clips(self._added) if self._added else data.splits.get("val", data.heldout)
        second = self.refit_state and (self._more_clips, self.refit_state.learners[0].model)
        join_members(model, data, self.config, val=val, first=self.measured.model, second=second)
        return model

    @property
    def _device(self) -> torch.device:
        return next(self.model.parameters()).device

    @property
    def _added(self) -> list[WindowDataset]:
        return [self.data.splits[name] for name in self.config.blend.refit_splits if name in self.data.splits]

    @cached_property
    def _more_clips(self) -> RunData:
        return with_training_clips(self.data, join_clips([self.data.train, self.data.heldout, *self._added]))

    def _begin_refit(self) -> TrainState:
        return begin_fit(
            self.data, self._more_clips, self.config, run_seed=self.spec.seed, compute=self.compute, device=self._device
        )

    def _refit(self) -> None:
        assert self.planned_refit is not None
        self.refit_state = self.refit_state or self._begin_refit()
        train_networks(
            self.refit_state,
            self._more_clips,
            self.config,
            epoch_range=EpochRange(start_epoch=0, epochs=self.planned_refit.epochs),
            seed=self.seed,
            after_step=self._count_step,
            after_epoch=lambda _epoch, _learning_rate: self.save(),
        )
