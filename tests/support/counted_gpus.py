"""The command `gblend` for nodes whose GPUs exist only in Ray's count. Workers hold them, and compute on CPUs."""

import sys
from dataclasses import replace

import ray.train.torch
import torch

from gblend.jobs.cli import main
from gblend.workers import gpu_nodes, ray_group
from gblend.workers.gpu_choice import Gpu
from gblend.workers.process_group import torch_config

COMMAND = (sys.executable, "-c", f"from {__name__} import run; run()")
"""Workers import the functions below by the name of this module, so it is not run as the main one."""


def describe_gpus():
    return [Gpu(memory_bytes=24 * 2**30, has_bf16=False)]


def work_on_cpu(settings):
    assert len(ray.get_gpu_ids()) == 1
    ray.train.torch.get_device = lambda: torch.device("cpu")
    ray_group._work_on_tasks(settings)


def gloo_config(*, has_gpus):
    return replace(torch_config(has_gpus=False), backend="gloo")


def run():
    gpu_nodes.local_gpus = describe_gpus
    ray_group._work_on_tasks = work_on_cpu
    ray_group.torch_config = gloo_config
    sys.exit(main())
