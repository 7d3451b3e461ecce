"""The linear head of one modality."""

import torch.nn.functional as F
from torch import Tensor, nn


class DropoutLinear(nn.Linear):
    """A linear layer with dropout on its input. Unlike a `nn.Sequential`, it keeps the names of the parameters."""

    def __init__(self, in_features: int, out_features: int, *, dropout: float) -> None:
        super().__init__(in_features, out_features)
        self.dropout = dropout

    def forward(self, input: Tensor) -> Tensor:
        """Map (batch, in_features) to (batch, out_features)."""
        return super().forward(F.dropout(input, self.dropout, self.training))


def unimodal_head(input_dim: int, classes: int, *, dropout: float) -> nn.Linear:
    """Return the head that maps the features of one encoder to logits."""
    return DropoutLinear(input_dim, classes, dropout=dropout) if dropout else nn.Linear(input_dim, classes)
