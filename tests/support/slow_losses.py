"""Losses that give a test the time to send a signal in the middle of an epoch."""

import itertools
import os
import time
from dataclasses import replace
from pathlib import Path

import torch.nn.functional as F

from gblend.config import TrainConfig
from tests.support.tiny_search import CONFIG

_steps = itertools.count(1)


def waits_in_step_3(logits, labels):
    """Cross-entropy. If ``WAIT_FILE`` names a file, the third step makes it, and takes a second."""
    if logits.requires_grad and next(_steps) == 3 and "WAIT_FILE" in os.environ:
        Path(os.environ["WAIT_FILE"]).touch()
        time.sleep(1.0)
    return F.cross_entropy(logits, labels, reduction="none")


def always_waits(logits, labels):
    """Cross-entropy, of which a step takes half a second."""
    time.sleep(0.5 * logits.requires_grad)
    return F.cross_entropy(logits, labels, reduction="none")


def with_loss(name: str = "waits_in_step_3") -> TrainConfig:
    """A recipe with one of these losses, and batches of two clips."""
    return replace(CONFIG, epochs=2, batch_size=2, loss=replace(CONFIG.loss, callable=f"{__name__}:{name}"))
