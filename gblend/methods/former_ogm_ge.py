"""OGM-GE as 0.3.0 and earlier releases had it, for the runs that they have started (``blend.rivals``)."""

import math
from collections.abc import Mapping

import torch

from gblend.data.batches import Batch
from gblend.networks import distributed
from gblend.networks.model import BlendModel, eval_mode
from gblend.schemas.heads import FUSED, head_name
from gblend.training.step_hooks import StepHook


class FormerOgmGe(StepHook):
    """Scores each modality by another forward pass in eval mode, and modulates all parameters in all epochs."""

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
        with eval_mode(model):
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
