"""Custom code for the tests, also with mistakes. Workers import this module."""

from dataclasses import dataclass

import numpy as np
import psutil
import torch

import gblend as gb


class RunningScale(gb.StepHook, torch.nn.Module):
    """Divides the loss weights by a running mean of the loss, so the run depends on every earlier step."""

    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("mean", torch.rand(()) + 1)

    def loss_weights(self, weights):
        return {head: weight / float(self.mean) for head, weight in weights.items()}

    def before_backward(self, losses, *, is_last):
        self.mean.lerp_(sum(losses.values()).detach(), 0.3)
        return 0.0


class Normalized(gb.Method):
    def step_hooks(self, model, config, runs):
        return [RunningScale()]


class ForgetsAHead(gb.Method):
    def loss_weights(self, super_epoch):
        return {"fused": 1.0}


class TooShort(gb.Method):
    def super_epochs(self, config):
        return [1]


@dataclass(frozen=True)
class Brightness(gb.Extractor):
    offset: float = 0.0

    reads = "rgb"

    def __call__(self, clip):
        return torch.from_numpy(clip.rgb).float().mean(dim=(0, 1, 2)) + self.offset


class NotFinite(gb.Extractor):
    reads = "logmel"

    def __call__(self, clip):
        return np.array([1.0, np.nan])


class ChannelsFirst(gb.Extractor):
    reads = "rgb"

    def __call__(self, clip):
        return np.zeros((2, int(clip.rgb.mean())))


def three_epochs():
    return gb.recipes.small_cpu().with_settings({"name": "mine", "epochs": 3})


class KeepsAllClips(gb.Method):
    def configure(self, config):
        return config.with_settings({"missing": "zero"})


class ReadsWrongKey(gb.StepHook):
    def before_forward(self, model, batch):
        return batch.labels["label"]


class WrongKey(gb.Method):
    def step_hooks(self, model, config, runs):
        return [ReadsWrongKey()]


class OnlyLoopback(gb.Method):
    """Fails if its worker listens on another interface."""

    def step_hooks(self, model, config, runs):
        hosts = {each.laddr.ip for each in psutil.Process().net_connections() if each.status == "LISTEN"}
        assert {host.removeprefix("::ffff:") for host in hosts} == {"127.0.0.1"}, hosts
        return []


class MeanEncoder(torch.nn.Linear):
    """An encoder of any modality: a layer on the mean of each channel."""

    output_dim = 3

    def __init__(self, channels):
        super().__init__(channels, self.output_dim)

    def forward(self, x):
        return super().forward(x.flatten(2).mean(dim=2))
