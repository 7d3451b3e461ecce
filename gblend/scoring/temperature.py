"""Temperature scaling (Guo et al., ICML 2017): one divisor of the logits that makes probabilities calibrated."""

import torch
import torch.nn.functional as F
from torch import Tensor

TEMPERATURES = torch.logspace(-2, 2, 65, base=2.0)
"""The candidates, from 1/4 to 4 in steps of 4 %."""


def fit_temperature(logits: Tensor, labels: Tensor) -> float:
    """Return the temperature with the lowest log loss on labelled clips; 1 without any.

    As in Platt scaling, the targets allow for one error among the clips. Otherwise, a few clips that are all right
    would ask for certainty.

    >>> logits = torch.tensor([[4.0, 0.0]]).repeat(1000, 1)
    >>> round(fit_temperature(logits, (torch.arange(1000) < 119).long()), 1)  # 119 of 1000 is sigmoid(-2)
    2.0
    """
    if not len(labels):
        return 1.0
    smoothing = 1 / (len(labels) + 1)

    def loss(temperature: Tensor) -> float:
        if labels.dim() == 1:
            return float(F.cross_entropy(logits / temperature, labels, label_smoothing=smoothing))
        spread = smoothing / labels.shape[1]
        return float(F.binary_cross_entropy_with_logits(logits / temperature, labels * (1 - 2 * spread) + spread))

    return float(min(TEMPERATURES, key=loss))
