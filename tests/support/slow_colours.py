"""An encoder that is slow enough for a test to kill a job at work."""

import time

import torch


def encode(images: torch.Tensor) -> torch.Tensor:
    time.sleep(0.3)
    return images.float().mean(dim=(2, 3))
