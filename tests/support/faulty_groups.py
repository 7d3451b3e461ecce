"""The command `gblend` with a fault in every group of workers, and the check of a cluster on few clips."""

import sys
import time

import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from gblend.demo import keypad, keypad_jobs
from gblend.jobs.cli import main
from gblend.workers import ray_group


def command(fault):
    """Workers import the functions below by the name of this module, so it is not run as the main one."""
    return sys.executable, "-c", f"from {__name__} import run; run({fault!r})"


def healthy(settings):
    ray_group._work_on_tasks(settings)


def without_exchange(settings):
    """Every backward pass keeps its gradients, as within `no_sync`."""
    forward = DistributedDataParallel.forward

    def forward_alone(network, *arguments, **options):
        with network.no_sync():
            return forward(network, *arguments, **options)

    DistributedDataParallel.forward = forward_alone
    healthy(settings)


def hanging_at_first(settings):
    if dist.get_rank() == 1:
        time.sleep(35)
    healthy(settings)


def run(fault):
    ray_group._work_on_tasks = globals()[fault]
    keypad.CLIPS.update(train=40, val=10, test=10)
    keypad_jobs.SETTINGS.update(epochs=3, min_epoch_steps=0)
    keypad_jobs.SETTINGS["blend"]["shrinkage"] = 0.0  # Otherwise all trials would train the same model.
    sys.exit(main())
