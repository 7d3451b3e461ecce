"""The fused head, which maps the output of a fusion to logits.

The paper's head is a plain MLP. Under Adam, it fails if a modality has hundreds of features that are positive and much
alike in all clips, as with a fixed camera: every step moves all their weights in one direction, until no hidden unit
is active. `ModalityProjection` prevents that.
"""

from collections.abc import Sequence

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from gblend.config import ModelConfig


class ModalityProjection(nn.Module):
    """Normalizes the features of each modality, and maps them linearly to the same width.

    All modalities get the same Euclidean norm, so that none dominates by its number of features. BatchNorm fits as
    well with 16 clips in a forward pass, but not with two, which many workers or a rare modality may leave.
    """

    def __init__(self, dims: Sequence[int], *, width: int, dropout: float = 0.0) -> None:
        super().__init__()
        self.output_dim = width * len(dims)
        self.layers = nn.ModuleList(nn.Linear(dim, width) for dim in dims)
        self.dropout = nn.Dropout(dropout)
        self._dims = list(dims)
        self._width = width

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, sum of dims) to (batch, output_dim)."""
        parts = zip(self.layers, x.split(self._dims, dim=1), strict=True)
        return self.dropout(torch.cat([layer(normalize(part, width=self._width)) for layer, part in parts], dim=1))


def normalize(features: Tensor, *, width: int) -> Tensor:
    """Apply LayerNorm to (batch, dim), and scale to the norm that ``width`` features would have.

    The statistics include the constants 1 and -1, which hardly matter for long vectors. They make the map invertible,
    so that an encoder with one or two outputs loses nothing. The zeros of a missing modality stay zeros.

    >>> normalize(torch.tensor([[0.0], [1.0], [3.0]]), width=1).flatten().round(decimals=2).abs()
    tensor([0.0000, 0.7100, 1.2200])
    """
    one = torch.ones_like(features[:, :1])
    extended = torch.cat([features, one, -one], dim=1)
    return F.layer_norm(extended, extended.shape[1:])[:, :-2] * (width / features.shape[1]) ** 0.5


def fused_head(input_dim: int, classes: int, config: ModelConfig, dims: Sequence[int] = ()) -> nn.Sequential:
    """Return the head that maps fused features to logits, by default through two hidden layers (paper, section 4).

    ``dims`` are the lengths of the modalities' features. An input of another length than their sum is projected whole.
    """
    layers: list[nn.Module] = [nn.Dropout(config.fused_dropout)]
    if config.fused_layers and config.fused_projection:
        dropout = 0.0
        if config.fused_dropout_position == "after-projection":
            # Before the LayerNorm, dropout would change the scale of the features between training and eval mode.
            dropout = config.fused_dropout
            layers = [nn.Identity()]  # Checkpoints name the layers by their positions.
        parts = dims if sum(dims) == input_dim else [input_dim]
        projection = ModalityProjection(parts, width=config.fused_projection, dropout=dropout)
        layers.append(projection)
        input_dim = projection.output_dim
    for _ in range(config.fused_layers):
        layers += [nn.Linear(input_dim, config.fused_hidden), nn.ReLU()]
        input_dim = config.fused_hidden
    return nn.Sequential(*layers, nn.Linear(input_dim, classes))
