"""A custom fusion: the Gated Multimodal Unit (Arevalo et al., ICLR 2017 workshop).

From the root of the repository:

    gblend train small-cpu --data DATA --out OUT --model.fusion examples.custom_fusion:GatedUnit
"""

from collections.abc import Sequence

import torch
from torch import Tensor, nn

import gblend as gb


class GatedUnit(nn.Module):
    """Projects every modality to one width, and adds them, each scaled by a gate that reads all modalities."""

    def __init__(self, dims: Sequence[int], config: gb.ModelConfig) -> None:
        super().__init__()
        self.output_dim = config.fused_hidden
        self.projections = nn.ModuleList(nn.Linear(dim, self.output_dim) for dim in dims)
        self.gates = nn.Linear(sum(dims), len(dims) * self.output_dim)

    def forward(self, features: Sequence[Tensor]) -> Tensor:
        """Map (batch, dim) per modality to (batch, output_dim). A modality that a clip lacks arrives as zeros."""
        hidden = torch.stack([project(x).tanh() for project, x in zip(self.projections, features, strict=True)], dim=1)
        gates = self.gates(torch.cat(list(features), dim=1)).sigmoid()
        return (gates.view_as(hidden) * hidden).sum(dim=1)
