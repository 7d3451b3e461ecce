"""Online Gradient-Blending for `lightning.pytorch.Trainer`: a callback that sets the loss weights of each epoch.

This is the only module that imports Lightning, and no other module of gblend imports it. Install Lightning with
``pip install "gblend[lightning]"``.
"""

import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from typing import Any

import torch
from torch import nn

from gblend.custom_models.batches import LogitsAndLabels, forward_batch
from gblend.custom_models.copies import copy_model
from gblend.custom_models.isolation import protect_loaders
from gblend.custom_models.measurer import Measurer
from gblend.custom_models.ranks import find_ddp
from gblend.data.randomness import preserve_random_state
from gblend.errors import InputError
from gblend.online_blend import OnlineBlend

try:
    from lightning.pytorch import Callback, LightningModule, Trainer
    from lightning.pytorch.strategies import DeepSpeedStrategy, FSDPStrategy, ModelParallelStrategy
    from lightning.pytorch.utilities import CombinedLoader
except ImportError as error:
    raise ImportError('gblend.lightning needs lightning: pip install "gblend[lightning]"') from error


class OnlineBlendCallback(Callback):
    """Sets ``module.loss_weights`` before every epoch. The module's ``training_step`` multiplies its losses by them.

    The weights are logged as ``weight/<head>``. Lightning's checkpoints contain the estimates, so a resumed fit does
    not repeat any probe, and ``validate`` gets the weights of its checkpoint. Before the first estimate, as in the
    sanity check and ``lr_find``, a module without weights of its own has equal ones. Epochs that a callback adds, such
    as `StochasticWeightAveraging`, keep the last weights.

    With DDP, all ranks train each probe together and get the same weights. The ``train`` of the blend gets a wrapped
    copy, and trains it on the share of its rank in a plain loop. With ``ddp_spawn``, only the ranks and the checkpoints
    have the estimates.

    Args:
        blend: Estimates the weights. Its ``epochs`` must be the ``max_epochs`` of the trainer, or the number of epochs
            that its ``max_steps`` begin.
        network: The model that the module trains, which must be a part of the module. Probes train copies of it.

    Raises:
        InputError: At the start of training, if the trainer has another number of epochs than ``blend``, if it shards
            the model (FSDP, DeepSpeed), or if ``network`` is no part of the module.
    """

    def __init__(self, blend: OnlineBlend, *, network: nn.Module) -> None:
        if isinstance(network, LightningModule):
            raise InputError(
                f"model must be the torch.nn.Module inside {type(network).__name__}, not the LightningModule itself"
            )
        self.blend = blend
        self.network = network
        self._given_epochs: int | None = None
        self._awaits_batch = False
        self._provisional: object = None
        """The weights that the module has got for the steps before the first epoch."""
        self._replaced: object = None

    def setup(self, trainer: Trainer, pl_module: LightningModule, stage: str) -> None:
        """Refuse a sharded model, and give the module weights for the steps before the first epoch."""
        strategy = trainer.strategy
        if stage == "fit" and isinstance(strategy, FSDPStrategy | DeepSpeedStrategy | ModelParallelStrategy):
            raise InputError(
                f"probes train copies of the whole model, and {type(strategy).__name__} shards the model or its "
                "optimizer; use strategy='ddp'"
            )
        self._given_epochs = trainer.max_epochs  # Other callbacks may add epochs after this hook.
        own = getattr(pl_module, "loss_weights", None)
        if own is None or own == {}:
            self._replaced = own
            self._provisional = _DeferredWeights(partial(self._find_provisional, trainer, pl_module))
            _set_weights(pl_module, self._provisional)

    def on_fit_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Make the weights a plain dict, now that the model is on its device."""
        _resolve_weights(pl_module)

    def on_validation_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Make the weights a plain dict, also outside a fit."""
        _resolve_weights(pl_module)

    on_test_start = on_predict_start = on_validation_start

    def teardown(self, trainer: Trainer, pl_module: LightningModule, stage: str) -> None:
        """Leave nothing in the module that refers to the trainer."""
        self._replace_provisional(pl_module, self._replaced)
        self._provisional = None

    def on_load_checkpoint(self, trainer: Trainer, pl_module: LightningModule, checkpoint: dict[str, Any]) -> None:
        """Set the last weights of the checkpoint. `load_state_dict` does not get the module."""
        if state := checkpoint["callbacks"].get(self.state_key):
            self.load_state_dict(state)
            if self.blend.estimates:
                _set_weights(pl_module, self.blend.estimates[-1].loss_weights)

    def on_train_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Check that the trainer and the module fit the blend."""
        if trainer.world_size > 1 and find_ddp(trainer.strategy.model or pl_module) is None:
            raise InputError(
                f"probes need one device or DDP, got {type(trainer.strategy).__name__}; use strategy='ddp'"
            )
        if set(self.network.parameters()).isdisjoint(pl_module.parameters()):
            raise InputError(
                f"network shares no parameter with {type(pl_module).__name__}, so probes would not start from the "
                "model that trains; give the model inside this module, and use a new callback for each module"
            )
        self._require_same_epochs(trainer)
        if self.blend.estimates or trainer.global_step:  # A fit that resumes in an epoch has no on_train_epoch_start.
            _set_weights(pl_module, self._weights(trainer))

    def on_train_epoch_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Set the weights of this epoch. At the start of a super-epoch, probes estimate them first."""
        estimates = len(self.blend.estimates)
        weights = self._weights(trainer)
        self._awaits_batch = len(self.blend.estimates) > estimates
        _set_weights(pl_module, weights)
        logged = {f"weight/{head}": weight for head, weight in weights.items()}
        pl_module.log_dict(logged, sync_dist=True, reduce_fx="max")  # All ranks agree, but Lightning warns if unsynced.

    def on_train_batch_start(self, trainer: Trainer, pl_module: LightningModule, batch: Any, batch_idx: int) -> None:
        """Note that the probes have left batches for the run."""
        self._awaits_batch = False

    def on_train_epoch_end(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Raise if the probes have used up the batches, as they can if `protect_loaders` does not see a loader."""
        if self._awaits_batch and not trainer.should_stop:
            raise InputError(
                f"epoch {trainer.current_epoch} had no batch, because the probes used up the loader of the run; give "
                "them a loader of their own, or set persistent_workers=False"
            )

    def state_dict(self) -> dict[str, Any]:
        """Return the estimates so far, for Lightning's checkpoint."""
        return self.blend.state_dict()

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Restore the estimates from Lightning's checkpoint."""
        self.blend.load_state_dict(state_dict)

    def _require_same_epochs(self, trainer: Trainer) -> None:
        if trainer.fast_dev_run or self.blend.epochs in (self._given_epochs, trainer.max_epochs):  # type: ignore[attr-defined]
            return
        epochs, setting = self._given_epochs, f"max_epochs of the trainer ({self._given_epochs})"
        if trainer.max_steps != -1 and math.isfinite(trainer.num_training_batches):
            steps = math.ceil(trainer.num_training_batches / trainer.accumulate_grad_batches)
            by_steps = math.ceil(trainer.max_steps / steps)
            if epochs in (None, -1) or by_steps < epochs:
                epochs, setting = by_steps, f"epochs of max_steps={trainer.max_steps} ({by_steps})"
        if epochs != self.blend.epochs:
            raise InputError(
                f"{setting} and epochs of the blend ({self.blend.epochs}) must be the same; set max_epochs="
                f"{self.blend.epochs}, or change the blend"
            )

    def _weights(self, trainer: Trainer) -> dict[str, float]:
        """Return the weights of the current epoch. Lightning may have opened its loaders for that epoch already."""
        epoch = min(trainer.current_epoch, self.blend.epochs - 1)
        with protect_loaders(CombinedLoader(trainer.train_dataloader).flattened):
            return self.blend._weights_at(epoch, self.network, self._measurer(trainer))

    def _replace_provisional(self, module: LightningModule, weights: object) -> None:
        """Leave weights alone that an estimate, a checkpoint or the user has set meanwhile."""
        if self._provisional is not None and getattr(module, "loss_weights", None) is self._provisional:
            self._provisional = weights
            _set_weights(module, weights)

    def _find_provisional(self, trainer: Trainer, module: LightningModule) -> dict[str, float]:
        weights = self._weights_before_training(trainer)
        self._replace_provisional(module, weights)
        return weights

    def _weights_before_training(self, trainer: Trainer) -> dict[str, float]:
        """Return the last estimate, or equal weights. A step asks for them, so one of the loaders may be open."""
        if self.blend.estimates:
            return self.blend.estimates[-1].loss_weights
        measurer = self._measurer(trainer)
        with preserve_random_state(self.blend.generators), protect_loaders(measurer.batches.values()):
            heads = measurer.first_logits(copy_model(self.network))
        return dict.fromkeys(heads, self.blend.blend.total(len(heads)) / len(heads))

    def _measurer(self, trainer: Trainer) -> Measurer:
        forward, precision = self.blend.forward, trainer.precision_plugin
        if forward is forward_batch and precision.precision in ("16-true", "bf16-true", "64-true"):
            forward = partial(_forward_in_precision, precision)
        ddp = find_ddp(trainer.strategy.model or self.network) if trainer.world_size > 1 else None
        return self.blend._measurer(forward, ddp)


class _DeferredWeights(Mapping[str, float]):
    """Weights that are found at their first use. Only the model can tell its heads, once it is on its device.

    ``lr_find`` runs its steps before the callback gets any hook but ``setup``.
    """

    def __init__(self, find: Callable[[], dict[str, float]]) -> None:
        self._find: Any = torch.compiler.disable(cache(find))  # The step that asks may be compiled.

    def __getitem__(self, head: str) -> float:
        return self._find()[head]

    def __iter__(self) -> Iterator[str]:
        return iter(self._find())

    def __len__(self) -> int:
        return len(self._find())

    def __or__(self, other: Mapping[str, float]) -> dict[str, float]:
        return {**self, **other}

    def __ror__(self, other: Mapping[str, float]) -> dict[str, float]:
        return {**other, **self}

    def copy(self) -> dict[str, float]:
        return dict(self)


def _resolve_weights(module: LightningModule) -> None:
    """Find deferred weights now, unless the model or its batches are not ready, as a later hook may prepare them.

    An error is only put off: it comes again when a step asks for the weights, and in the first estimate.
    """
    if isinstance(weights := getattr(module, "loss_weights", None), _DeferredWeights):
        with suppress(AttributeError, LookupError, OSError, RuntimeError, TypeError, ValueError):
            weights.copy()


def _set_weights(module: LightningModule, weights: Any) -> None:
    module.loss_weights = weights


def _forward_in_precision(precision: Any, network: nn.Module, batch: Any) -> LogitsAndLabels:
    """Call a model that Lightning has converted to another precision, as its steps do."""
    with precision.forward_context():
        return forward_batch(network, batch, convert=precision.convert_input)
