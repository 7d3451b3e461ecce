"""A custom encoder for which the order of registration misleads."""

import torch


class Backwards(torch.nn.Module):
    """An encoder of vectors whose layers are registered in the opposite order of their use."""

    output_dim = 12

    def __init__(self, channels):
        super().__init__()
        self.blocks = torch.nn.ModuleList(torch.nn.Linear(12, 12) for _ in range(2))
        self.first = torch.nn.Linear(channels, 12)

    def forward(self, x):
        return self.blocks[0](self.blocks[1](self.first(x)))
