"""A custom method: Dynamic Weight Average (Liu, Johns and Davison, CVPR 2019, Eq. 7).

A head whose training loss has stopped falling gets more weight. From the root of the repository:

    gblend compare small-cpu --data DATA --out OUT --methods equal examples.custom_method:DynamicWeightAverage

Arguments are part of the name: 'examples.custom_method:DynamicWeightAverage(temperature=0.5)'.
"""

from dataclasses import dataclass

import torch

import gblend as gb


@dataclass(frozen=True)
class DynamicWeightAverage(gb.Method):
    """Loss weights are a softmax over the ratios of each head's last two training losses."""

    temperature: float = 2.0

    label = "DWA"
    description = "one model reads all modalities, and a head counts more when its training loss falls slowly"

    def super_epochs(self, config: gb.TrainConfig) -> list[int]:
        """Decide the weights before every epoch."""
        return [1] * config.epochs

    def loss_weights(self, super_epoch: gb.SuperEpoch) -> dict[str, float]:
        """Return equal weights for the first two epochs, as in the paper, and then the softmax."""
        equal = super_epoch.equal_weights
        if super_epoch.start_epoch < 2:
            return equal
        losses = torch.tensor([[epoch.train[head].loss_nats for head in equal] for epoch in super_epoch.history[-2:]])
        before, last = losses.clamp(min=1e-6)  # The loss of a head that fits its clips may round to 0.
        ratios = last / before
        weights = sum(equal.values()) * torch.softmax(ratios.nan_to_num(1.0) / self.temperature, dim=0)
        return dict(zip(equal, weights.tolist(), strict=True))
