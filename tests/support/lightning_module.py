"""A user's `LightningModule` that records its steps, and a quiet trainer."""

import torch
import torch.nn.functional as F
from lightning.pytorch import LightningModule, Trainer
from lightning.pytorch.callbacks import ModelCheckpoint


class Module(LightningModule):
    def __init__(self, model, loss_weights=None):
        super().__init__()
        self.model, self.loss_weights = model, loss_weights
        self.labels, self.trained, self.validated = [], [], []

    def losses(self, batch):
        logits = self.model(*batch[:2])
        losses = {head: F.cross_entropy(values, batch[2]) for head, values in logits.items()}
        return sum(weight * losses[head] for head, weight in self.loss_weights.items()), losses["fused"]

    def training_step(self, batch, index):
        self.labels.append(batch[2].tolist())
        self.trained.append(dict(self.loss_weights))
        return self.losses(batch)[0]

    def validation_step(self, batch, index):
        self.log("fused_loss", self.losses(batch)[1], sync_dist=True)
        self.validated.append(dict(self.loss_weights))

    def configure_optimizers(self):
        return torch.optim.SGD(self.model.parameters(), lr=0.2)


def make_trainer(*callbacks, **settings):
    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False, "accelerator": "cpu"}
    saves = any(isinstance(callback, ModelCheckpoint) for callback in callbacks)
    return Trainer(callbacks=list(callbacks), enable_checkpointing=saves, **quiet | settings)
