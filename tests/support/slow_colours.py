"""An encoder that a test can make slow enough to kill a job at work."""

import os
import time

import torch


def encode(images: torch.Tensor) -> torch.Tensor:
    time.sleep(float(os.environ.get("ENCODER_PAUSE_S", "0")))
    return images.float().mean(dim=(2, 3))
