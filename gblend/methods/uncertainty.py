"""Loss weights that are learned with the model (Kendall, Gal, Cipolla, CVPR 2018)."""

import math
from collections.abc import Mapping, Sequence

import torch
from torch import Tensor, nn

from gblend.config import TrainConfig
from gblend.methods.base import JOINT, Method
from gblend.networks.model import BlendModel
from gblend.training.step_hooks import StepHook


class Uncertainty(Method, name="uncertainty"):
    """Train all heads, with `LearnedWeights`."""

    label = "learned weights"
    has_plural_label = True
    description = f"{JOINT}, and learns how much the loss of each prediction counts"

    def step_hooks(self, model: BlendModel, config: TrainConfig, runs: Mapping[str, str]) -> Sequence[StepHook]:
        """Return the weights, which start with the same sum as equal weights."""
        return [LearnedWeights(model.head_names, total=config.blend.total(len(model.branches)) * len(model.classes))]


class LearnedWeights(StepHook, nn.Module):
    """Loss weights learned with the model (Kendall, Gal, Cipolla, CVPR 2018).

    The weight of head i is exp(-s_i), where s_i is its log-variance, and the loss is the sum of exp(-s_i) L_i + s_i /
    2. It is lowest for a weight of 1 / (2 L_i). So the head with the lowest training loss gets the largest weight,
    whatever its holdout loss is. The weights start equal and sum to ``total``, so the first step is that of equal
    weights.
    """

    def __init__(self, heads: Sequence[str], *, total: float = 1.0) -> None:
        super().__init__()
        self.heads = tuple(heads)
        self.log_variance = nn.Parameter(torch.full((len(self.heads),), math.log(len(self.heads) / total)))

    def forward(self) -> tuple[dict[str, Tensor], Tensor]:
        """Return the weights by head, and the sum of s_i / 2, which keeps the weights from going to 0."""
        return dict(zip(self.heads, torch.exp(-self.log_variance).unbind(), strict=True)), self.log_variance.sum() / 2

    def values(self) -> dict[str, float]:
        """Return the current weights as numbers.

        >>> LearnedWeights(["rgb", "fused"]).values()
        {'rgb': 0.5, 'fused': 0.5}
        """
        return dict(zip(self.heads, torch.exp(-self.log_variance.detach()).tolist(), strict=True))

    def loss_weights(self, weights: Mapping[str, float]) -> Mapping[str, float | Tensor]:
        """Return the current weights, through which the loss is differentiated."""
        return self()[0]

    def before_backward(self, losses: Mapping[str, Tensor], *, is_last: bool) -> Tensor | float:
        """Return the sum of s_i / 2, once a step."""
        return self()[1] if is_last else 0.0
