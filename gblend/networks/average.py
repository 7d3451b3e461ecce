"""One model that contains a logistic regression and a network on the same pooled features, and averages them."""

import copy
from collections.abc import Mapping, Sequence
from typing import cast

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from gblend.networks.model import BlendModel
from gblend.networks.tensor_encoders import PooledMlp
from gblend.schemas.heads import FUSED


class PooledAndHidden(PooledMlp):
    """An encoder ``mlp`` that returns its pooled input, followed by its features."""

    def __init__(self, mlp: PooledMlp) -> None:
        nn.Module.__init__(self)
        self.pooling, self.layers = copy.deepcopy(mlp.pooling), copy.deepcopy(mlp.layers)
        self.output_dim = mlp.pooling.output_dim + mlp.output_dim

    def forward(self, x: Tensor) -> Tensor:
        """Return (batch, output_dim)."""
        pooled = self.pooling(x)
        return torch.cat([pooled, self.layers(pooled)], dim=1)


class BothLogits(nn.Module):
    """A fusion that returns the logits of the regression, followed by those of the network."""

    is_audio: Tensor

    def __init__(self, network: BlendModel) -> None:
        super().__init__()
        classes = sum(network.classes.values())
        self._widths = [cast(PooledMlp, encoder).pooling.output_dim for encoder in network.encoders.values()]
        self.regression = nn.Linear(sum(self._widths), classes)
        self.fusion, self.head = copy.deepcopy(cast(nn.Module, network.fusion)), copy.deepcopy(network.heads[FUSED])
        self.output_dim = 2 * classes
        self.without_audio: nn.Linear | None = None
        self.register_load_state_dict_pre_hook(_expect_stored_parts)

    def add_fallback(self, regression: nn.Linear, is_audio: Tensor) -> None:
        """Let a copy of another regression predict the clips that lack these pooled features.

        With zeros in their place, the main one is poor: its other weights only correct what the audio gets wrong.
        """
        self.without_audio = copy.deepcopy(regression)
        self.register_buffer("is_audio", is_audio.to(regression.weight, copy=True))

    def forward(self, features: Sequence[Tensor]) -> Tensor:
        """Map the outputs of `PooledAndHidden` to (batch, 2 * classes)."""
        pooled = torch.cat([x[:, :width] for x, width in zip(features, self._widths, strict=True)], dim=1)
        hidden = [x[:, width:] for x, width in zip(features, self._widths, strict=True)]
        logits = self.regression(pooled)
        if self.without_audio is not None:
            has_audio = (pooled * self.is_audio).abs().sum(dim=1, keepdim=True) > 0
            logits = torch.where(has_audio, logits, self.without_audio(pooled))
        return torch.cat([logits, self.head(self.fusion(hidden))], dim=1)


def _expect_stored_parts(both: BothLogits, state: Mapping[str, Tensor], prefix: str, *_: object) -> None:
    if both.without_audio is None and f"{prefix}is_audio" in state:
        both.add_fallback(both.regression, state[f"{prefix}is_audio"])


class MeanProbability(nn.Module):
    """A head that returns the logits of the mean probability of two models, divided by a temperature for each task.

    >>> head = MeanProbability({"": 2})
    >>> head(torch.tensor([[0.9, 0.1, 0.5, 0.5]]).log()).softmax(dim=1)
    tensor([[0.7000, 0.3000]])
    """

    temperature: Tensor
    is_multi_label: Tensor

    def __init__(self, classes: Mapping[str, int]) -> None:
        super().__init__()
        self._counts = list(classes.values())
        self.register_buffer("temperature", torch.ones(len(classes)))
        self.register_buffer("is_multi_label", torch.zeros(len(classes), dtype=torch.bool))

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, 2 * classes) to (batch, classes)."""
        tasks = []
        for at, logits in enumerate(x.float().unflatten(1, (2, -1)).split(self._counts, dim=2)):
            single = logits.log_softmax(dim=2).logsumexp(dim=1)
            multi = (-F.softplus(-logits)).logsumexp(dim=1) - (-F.softplus(logits)).logsumexp(dim=1)
            tasks.append(torch.where(self.is_multi_label[at], multi, single) / self.temperature[at])
        return torch.cat(tasks, dim=1)


def average_model(network: BlendModel) -> BlendModel:
    """Return a model with a copy of the fused branch of a network with ``mlp`` encoders, and a new regression."""
    model = network.branch(FUSED)
    model.encoders.update({name: PooledAndHidden(cast(PooledMlp, each)) for name, each in network.encoders.items()})
    model.fusion, model.heads[FUSED] = BothLogits(network), MeanProbability(network.classes)
    return model


def load_members(model: BlendModel, *, regression: nn.Linear, network: BlendModel) -> None:
    """Copy the parameters of both members into an `average_model`."""
    both = cast(BothLogits, model.fusion)
    model.encoders.load_state_dict(network.encoders.state_dict())
    for part, source in (
        (both.regression, regression),
        (both.fusion, network.fusion),
        (both.head, network.heads[FUSED]),
    ):
        part.load_state_dict(cast(nn.Module, source).state_dict())
