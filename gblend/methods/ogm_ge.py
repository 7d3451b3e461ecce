"""OGM-GE: on-the-fly gradient modulation with generalization enhancement (Peng et al., CVPR 2022)."""

from collections.abc import Mapping, Sequence

import torch
from torch import Tensor

from gblend.config import TrainConfig
from gblend.data.batches import Batch
from gblend.errors import InputError
from gblend.methods.base import JOINT, Method
from gblend.methods.former_ogm_ge import FormerOgmGe
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.schemas import Task
from gblend.schemas.heads import FUSED, head_name
from gblend.training.hook_arguments import ForwardPass, Step
from gblend.training.step_hooks import StepHook


class OgmGeMethod(Method, name="ogm-ge"):
    """Train the fused head, and slow down the encoder that is ahead (`OgmGe`)."""

    label = "OGM-GE"
    changes_only_encoders = True
    description = f"{JOINT}, and training slows down the modality that is ahead"
    heads = "fused"
    settings = ("ogm_alpha", "ogm_last_epoch", "ogm_noise")
    has_former_variant = True
    takes_soft_labels = False

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Reject multi-label tasks, which have no probability of the label."""
        if multilabel := [task.name for task in tasks.values() if task.kind == "multi"]:
            raise InputError(
                f"method ogm-ge needs one label per clip, and clips have several labels for {multilabel[0]}; leave it "
                "out"
            )

    def step_hooks(self, model: BlendModel, config: TrainConfig, runs: Mapping[str, str]) -> Sequence[StepHook]:
        """Return the hook that modulates the gradients."""
        blend = config.blend
        if blend.rivals == "former":
            return [FormerOgmGe(alpha=blend.ogm_alpha)]
        return [OgmGe(alpha=blend.ogm_alpha, last_epoch=blend.ogm_last_epoch, noise=blend.ogm_noise)]


class OgmGe(StepHook):
    """Multiplies the gradient of the leading encoder by `gradient_factors`, and adds noise to those of all encoders.

    For two ResNets and a linear head, this is the authors' code. Other models extend it:

    - The authors modulate the kernels of convolutions. Here, those are all parameters with several axes.
    - With several tasks, their scores are added. Only clips with the modality and a label count.
    """

    def __init__(self, *, alpha: float, last_epoch: int = 50, noise: float = 1.0) -> None:
        self._alpha, self._last_epoch, self._noise = alpha, last_epoch, noise
        self._sums: list[Tensor] = []

    def before_step(self, step: Step) -> None:
        """Forget the scores of the last batch."""
        self._sums = []

    def after_forward(self, forward: ForwardPass) -> Tensor | float:
        """Score every modality by the features of this pass. The loss stays as it is."""
        if forward.step.epoch <= self._last_epoch:
            self._sums.append(score_sums(forward.step.model, forward.features, forward.batch))
        return 0.0

    @torch.no_grad()
    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Modulate the gradients of the encoders."""
        if not self._sums:
            return
        totals, counts = distributed.all_reduce_sum(torch.stack(self._sums).sum(dim=0)).unbind(dim=2)
        factors = gradient_factors((totals / counts.clamp(min=1)).sum(dim=1), self._alpha)
        for encoder, factor in zip(model.encoders.values(), factors, strict=True):
            for gradient in (each.grad for each in encoder.parameters() if each.grad is not None and each.dim() > 1):
                spread = gradient.std(correction=int(gradient.numel() > 1)) + 1e-8
                values = torch.randn(gradient.shape, generator=noise, device=gradient.device)
                gradient.mul_(factor).add_(values * spread, alpha=self._noise)


@torch.no_grad()
def score_sums(model: BlendModel, features: Mapping[str, Tensor], batch: Batch) -> Tensor:
    """Return the summed probability of the label from each modality alone, and its clips: (modalities, tasks, 2).

    A modality's logits are those of the fused head with zeros for the other features, and an equal part of the bias.
    """
    features = {name: values.float() for name, values in features.items()}
    other_bias = model.fused_logits(features, ()) * (1 - 1 / len(features))
    sums = []
    for name in model.modalities:
        logits = model.split_by_task({FUSED: model.fused_logits(features, [name]) - other_bias})
        for key, label in batch.labels.items():
            mask = batch.present[name].to(label.device, non_blocking=True) & (label >= 0)
            probability = logits[head_name(key, FUSED)].softmax(dim=1).gather(1, label.clamp(min=0)[:, None])
            sums.append(torch.stack([(probability[:, 0] * mask).sum(), mask.sum().float()]))
    return torch.stack(sums).view(len(features), len(batch.labels), 2)


def gradient_factors(scores: Tensor, alpha: float) -> Tensor:
    """Return 1 - tanh(alpha ratio) for the modalities with a ratio above 1, and 1 for the others (Eq. 10).

    The ratio is that of a score to the mean score of the other modalities, of which the paper has one.

    >>> gradient_factors(torch.tensor([0.6, 0.3]), alpha=0.5), gradient_factors(torch.zeros(2), alpha=0.5)
    (tensor([0.2384, 1.0000]), tensor([1., 1.]))
    """
    others = (scores.sum() - scores) / (len(scores) - 1)
    return torch.where(scores > others, 1 - torch.tanh(alpha * scores / others), 1.0)
