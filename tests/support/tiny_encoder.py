"""An encoder of images that needs no download."""

import time

import torch
from torch import nn

SEED = 0


class TinyEncoder(nn.Module):
    """Four mixtures of the mean color and of its spread."""

    def __init__(self):
        super().__init__()
        self.register_buffer("mixture", torch.randn(6, 4, generator=torch.Generator().manual_seed(SEED)))

    def forward(self, images):
        levels = images.float().flatten(2) / 255
        return torch.cat([levels.mean(dim=2), levels.std(dim=2)], dim=1) @ self.mixture


class SlowEncoder(TinyEncoder):
    """The same, but slow enough that a test can kill its process at work."""

    def forward(self, images):
        time.sleep(0.2)
        return super().forward(images)
