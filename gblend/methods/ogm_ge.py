"""OGM-GE: on-the-fly gradient modulation with generalization enhancement (Peng et al., CVPR 2022)."""

import math
from collections.abc import Mapping, Sequence

import torch

from gblend.config import TrainConfig
from gblend.data.batches import Batch
from gblend.errors import InputError
from gblend.methods.base import JOINT, Method
from gblend.networks import distributed
from gblend.networks.model import BlendModel, eager, eval_mode
from gblend.schemas import Task
from gblend.schemas.heads import FUSED, head_name
from gblend.training.step_hooks import StepHook


class OgmGeMethod(Method, name="ogm-ge"):
    """Train the fused head, and slow down the encoder that is ahead (`OgmGe`)."""

    label = "OGM-GE"
    description = f"{JOINT}, and training slows down the modality that is ahead"
    heads = "fused"
    settings = ("ogm_alpha",)

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Reject multi-label tasks, which have no probability of the label."""
        if multilabel := [task.name for task in tasks.values() if task.kind == "multi"]:
            raise InputError(
                f"method ogm-ge needs one label per clip, and clips have several labels for {multilabel[0]}; leave it "
                "out"
            )

    def step_hooks(self, model: BlendModel, config: TrainConfig, runs: Mapping[str, str]) -> Sequence[StepHook]:
        """Return the hook that modulates the gradients."""
        return [OgmGe(alpha=config.blend.ogm_alpha)]


class OgmGe(StepHook):
    """OGM-GE: on-the-fly gradient modulation with generalization enhancement (Peng et al., CVPR 2022).

    The method trains the fused head alone and slows the encoder of a modality that is ahead of the others: its gradient
    is multiplied by the factor of `modulation_factors`. Gaussian noise with the standard deviation of each gradient
    tensor is added to every encoder.

    This implementation differs from the paper in three points:

    - The paper splits a *linear* fused classifier by modality. Here the fused head has hidden layers, which cannot be
      split. So the score of a modality comes from a forward pass in which the clip has only this modality, and the
      other features are zero. For a linear head, this gives the score of the paper, except that each modality gets the
      whole bias instead of a part.
    - All parameters of an encoder are modulated. The authors' code modulates only the kernels of 2D convolutions.
    - With several tasks, the scores of the tasks are added. Multi-label tasks have no such score and are refused.
    """

    def __init__(self, *, alpha: float) -> None:
        self._alpha = alpha

    @torch.no_grad()
    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Modulate the gradients of the encoders."""
        factors = modulation_factors(label_scores(model, batch), self._alpha)
        for name, encoder in model.encoders.items():
            for parameter in encoder.parameters():
                if parameter.grad is not None:
                    spread = parameter.grad.std(correction=0)
                    values = torch.randn(parameter.grad.shape, generator=noise, device=parameter.grad.device)
                    parameter.grad.mul_(factors[name]).add_(values * spread)


@torch.no_grad()
def label_scores(model: BlendModel, batch: Batch) -> dict[str, float]:
    """Compute the mean probability of the label from each modality alone, over the clips of all workers.

    Only clips with the modality and a label count; without any, the score is 0. The passes are in eval mode, so dropout
    is off and BatchNorm's statistics stay unchanged.
    """
    present = {name: batch.present[name] for name in model.modalities}
    sums = []
    for name in model.modalities:
        alone = {other: mask if other == name else torch.zeros_like(mask) for other, mask in present.items()}
        with eager(model), eval_mode(model):
            logits = model(batch.arrays, alone)
        for key, label in batch.labels.items():
            mask = present[name].to(label.device) & (label >= 0)
            probability = logits[head_name(key, FUSED)].float().softmax(dim=1).gather(1, label.clamp(min=0)[:, None])
            sums.append(torch.stack([(probability[:, 0] * mask).sum(), mask.sum().float()]))
    totals = distributed.all_reduce_sum(torch.stack(sums)).reshape(len(model.modalities), len(batch.labels), 2)
    return {
        name: sum(total / max(count, 1.0) for total, count in tasks)
        for name, tasks in zip(model.modalities, totals.tolist(), strict=True)
    }


def modulation_factors(scores: Mapping[str, float], alpha: float) -> dict[str, float]:
    """Compute the factor of each modality's gradient from the scores of the modalities.

    It is 1 - tanh(alpha ratio) if ratio > 1, else 1 (Eq. 10). The ratio is that of the score to the mean score of the
    other modalities, of which the paper has one.

    >>> {name: round(k, 3) for name, k in modulation_factors({"rgb": 0.6, "logmel": 0.3}, alpha=0.5).items()}
    {'rgb': 0.238, 'logmel': 1.0}
    """
    factors = {}
    for name, score in scores.items():
        others = [other for key, other in scores.items() if key != name]
        mean = sum(others) / len(others)
        ahead = score > mean  # False for equal scores, also if all are 0.
        ratio = score / mean if mean > 0 else float("inf")
        factors[name] = 1.0 - math.tanh(alpha * ratio) if ahead else 1.0
    return factors
