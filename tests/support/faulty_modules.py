"""Custom code with faults that only some phases of a run show."""

import logging
import os
import signal

import torch
import torch.distributed as dist

import gblend as gb
from tests.support.plain_blending import Encoder


class FailsInEvalMode(Encoder):
    def forward(self, x):
        if not self.training:
            raise KeyError("no cache")
        return super().forward(x)


class NanInEvalMode(Encoder):
    def forward(self, x):
        return super().forward(x) * (1.0 if self.training else torch.nan)


class NanInTraining(Encoder):
    def forward(self, x):
        return super().forward(x) * (torch.nan if self.training else 1.0)


class KilledInEvalMode(Encoder):
    def forward(self, x):
        if not self.training:
            os.kill(os.getpid(), signal.SIGKILL)
        return super().forward(x)


class LogsAndFails(gb.Method):
    def step_hooks(self, model, config, runs):
        logging.getLogger("gblend").warning("about to fail")
        raise KeyError("no hooks")


class OwnGradients(gb.StepHook):
    def after_backward(self, model, batch, generator):
        next(model.parameters()).grad += dist.get_rank()


class Unsynchronized(gb.Method):
    def step_hooks(self, model, config, runs):
        return [OwnGradients()]
