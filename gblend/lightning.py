"""Online Gradient-Blending for `lightning.pytorch.Trainer`: a callback that sets the loss weights of each epoch.

This is the only module that imports Lightning, and no other module of gblend imports it. Install Lightning with
``pip install "gblend[lightning]"``.
"""

from typing import Any

from torch import nn

from gblend.errors import InputError
from gblend.online_blend import OnlineBlend

try:
    from lightning.pytorch import Callback, LightningModule, Trainer
except ImportError as error:
    raise ImportError('gblend.lightning needs lightning: pip install "gblend[lightning]"') from error


class OnlineBlendCallback(Callback):
    """Sets ``module.loss_weights`` before every epoch. The module's ``training_step`` multiplies its losses by them.

    The weights are logged as ``weight/<head>``. Lightning's checkpoints contain the estimates, so a resumed fit does
    not repeat any probe.

    Args:
        blend: Estimates the weights. Its ``epochs`` must be the ``max_epochs`` of the trainer.
        network: The model that the module trains. It must be a part of the module, because a `LightningModule` cannot
            be copied while it belongs to a trainer.

    Raises:
        InputError: At the start of training, if the trainer has another number of epochs than ``blend`` or runs several
            processes.
    """

    def __init__(self, blend: OnlineBlend, *, network: nn.Module) -> None:
        if isinstance(network, LightningModule):
            raise InputError(
                f"model must be the torch.nn.Module inside {type(network).__name__}, not the LightningModule itself"
            )
        self.blend = blend
        self.network = network

    def on_train_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Check that the settings of the trainer fit the blend."""
        if trainer.world_size > 1:
            raise InputError(f"probes train in one process, and the trainer has {trainer.world_size}; use devices=1")
        if trainer.max_epochs != self.blend.epochs:
            raise InputError(
                f"max_epochs of the trainer ({trainer.max_epochs}) and epochs of the blend ({self.blend.epochs}) must "
                "be the same"
            )
        if self.blend.estimates:  # Lightning does not call on_train_epoch_start if it resumes within an epoch.
            pl_module.loss_weights = self.blend.weights_at(trainer.current_epoch, self.network)  # type: ignore[assignment]

    def on_train_epoch_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Set the weights of this epoch. At the start of a super-epoch, probes estimate them first."""
        weights = self.blend.weights_at(trainer.current_epoch, self.network)
        pl_module.loss_weights = weights  # type: ignore[assignment]
        pl_module.log_dict({f"weight/{head}": weight for head, weight in weights.items()})

    def state_dict(self) -> dict[str, Any]:
        """Return the estimates so far, for Lightning's checkpoint."""
        return self.blend.state_dict()

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Restore the estimates from Lightning's checkpoint."""
        self.blend.load_state_dict(state_dict)
