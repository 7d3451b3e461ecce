"""`OnlineBlend` in a plain loop of PyTorch, in one process or on two ranks."""

import copy
import importlib.util
import pickle
import random
import time
from datetime import timedelta

import numpy as np
import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler

import gblend as gb
from gblend.custom_models import ranks
from gblend.process.logs import redirect_log
from gblend.training.loss import clip_losses

LOADERS = {
    "whole": lambda samples: DataLoader(samples, 5),
    "padded": lambda samples: DataLoader(samples, 5, sampler=DistributedSampler(samples, shuffle=False)),
    "shuffled": lambda samples: DataLoader(samples, 5, sampler=DistributedSampler(samples)),
    "uneven": lambda samples: DataLoader(samples[3:] if dist.get_rank() else samples[:3], 5),
}
"""Ways to give the measured samples to the ranks."""


CALLBACKS = {
    "train reads attributes": {"in_probe": lambda branch: branch.heads},
    "branch that wraps": {
        "branch": lambda network, _: DistributedDataParallel(copy.deepcopy(network), find_unused_parameters=True)
    },
    "plain branch": {"branch": lambda network, _: copy.deepcopy(network) if type(network) is Net else None},
}
"""Functions of a user that depend on whether they get a wrapper."""


class Net(nn.Module):
    def __init__(self, norm):
        super().__init__()
        self.encoders = nn.ModuleList(nn.Sequential(nn.Linear(6, 8), norm(8), nn.Tanh()) for _ in "av")
        self.heads = nn.ModuleDict({"a": nn.Linear(8, 3), "v": nn.Linear(8, 3), "fused": nn.Linear(16, 3)})

    def forward(self, *inputs):
        a, v = (encoder(x) for encoder, x in zip(self.encoders, inputs, strict=True))
        return {"a": self.heads["a"](a), "v": self.heads["v"](v), "fused": self.heads["fused"](torch.cat([a, v], 1))}


class GatheringNorm(nn.BatchNorm1d):
    """Also collects its inputs from all ranks, as a contrastive loss does. That needs batches of one size."""

    def forward(self, input):
        dist.all_gather([torch.empty_like(input) for _ in range(2)], input.detach())
        return super().forward(input)


def loud_forward(model, batch):
    return {head: 20 * logits for head, logits in model(*batch[:2]).items()}, batch[2]


LOUD = {"forward": loud_forward, "loss": clip_losses}
"""Settings with which the heads start far above guessing, which is known for the default loss."""


def draw_samples(count):
    signals = 2 * torch.eye(6, dtype=torch.float64)
    return [(*(torch.randn(2, 6) + signals[at % 3]), at % 3) for at in range(count)]


def estimates_of(
    seed, *, loader=LOADERS["whole"], wrap=None, norm=nn.Identity, in_probe=lambda branch: None, **settings
):
    """Train for two super-epochs. With ``wrap``, this rank has half of every batch."""
    torch.manual_seed(seed)
    training = draw_samples(32)
    holdout = draw_samples(random.Random(seed).randrange(11, 40, 2))
    holdout[1] = (*holdout[1][:2], -1)  # It has no label.
    model = Net(norm).double()
    batches = DataLoader(training, 8)
    if wrap:
        model = wrap(model)
        batches = DataLoader(training[dist.get_rank() :: 2], 4)

    def train_epoch(network, weights):
        optimizer = torch.optim.SGD(network.parameters(), lr=0.3, momentum=0.5)
        for *inputs, labels in batches:
            logits = network(*inputs)
            optimizer.zero_grad()
            sum(w * nn.functional.cross_entropy(logits[head], labels) for head, w in weights.items()).backward()
            optimizer.step()

    def train_probe(branch, probe):
        in_probe(branch)
        train_epoch(branch, probe.weights)

    blend = gb.OnlineBlend(
        epochs=2,
        train=train_probe,
        train_batches=loader(training[:21]),
        valid_batches=loader(holdout),
        blend=gb.BlendConfig(first_epochs=1, next_epochs=1),
        **{"loss": nn.CrossEntropyLoss(reduction="none")} | settings,
    )
    for epoch in range(2):
        train_epoch(model, blend.weights_at(epoch, model))
    return blend.estimates


def numbers_in_probes(differing):
    """Return the first number of each generator in a probe, if the ranks have seeded one of them differently."""
    numbers = []

    def wrap(model):
        for name, set_seed in {"torch": torch.manual_seed, "numpy": np.random.seed, "random": random.seed}.items():
            set_seed(dist.get_rank() if name == differing else 0)
        return DistributedDataParallel(model)

    def draw(_):
        numbers.append({"torch": torch.rand(1).item(), "numpy": np.random.rand(), "random": random.random()})  # noqa: NPY002

    estimates_of(0, wrap=wrap, in_probe=draw)
    return numbers[0]


def warning_of_a_lone_rank(file):
    """Rank 1 calls only after rank 0 has logged a line about it."""

    def wrap(model):
        model = DistributedDataParallel(model, process_group=dist.new_group())
        deadline_s = time.monotonic() + 30
        while dist.get_rank() and not file.exists() and time.monotonic() < deadline_s:
            time.sleep(0.01)
        return model

    def log(line):
        lines.append(line)
        file.touch()

    lines = []
    with pytest.MonkeyPatch.context() as patch, redirect_log(log):
        patch.setattr(ranks, "PATIENCE_S", 0.1)
        estimates_of(0, wrap=wrap)
    return lines


def on_two_ranks(seeds, directory):
    """Return the outcomes of each rank, by case."""
    torch.multiprocessing.start_processes(_work, args=(seeds, directory), nprocs=2, start_method="forkserver")
    return [pickle.loads((directory / str(rank)).read_bytes()) for rank in range(2)]


def _work(rank, seeds, directory):
    from torch.distributed.fsdp import fully_shard

    torch.set_num_threads(1)
    dist.init_process_group("gloo", f"file://{directory}/meeting", timedelta(seconds=60), 2, rank)
    ddp = DistributedDataParallel
    outcomes = {"log": []}
    with redirect_log(outcomes["log"].append):
        if rank == 0:
            outcomes["alone"] = estimates_of(0)
        for name, loader in LOADERS.items():
            outcomes[name] = [estimates_of(seed, loader=loader, wrap=ddp) for seed in seeds]
            outcomes[name, "BatchNorm"] = estimates_of(0, loader=loader, wrap=ddp, norm=nn.BatchNorm1d)
    outcomes["gathering"] = estimates_of(0, loader=LOADERS["padded"], wrap=ddp, norm=GatheringNorm)
    outcomes["loud"] = estimates_of(0, loader=LOADERS["uneven"], wrap=ddp, **LOUD)
    outcomes |= {name: estimates_of(0, wrap=ddp, **callbacks) for name, callbacks in CALLBACKS.items()}
    outcomes |= {name: numbers_in_probes(name) for name in ("torch", "numpy", "random")}
    outcomes["late"] = warning_of_a_lone_rank(directory / "warned")
    mesh = dist.init_device_mesh("cpu", (2,))
    refused = {
        "FSDP": {"wrap": lambda model: fully_shard(model, mesh=mesh)},
        "not finite": {"wrap": ddp, "loader": lambda x: LOADERS["padded"]([x[0], (x[2][0] * np.nan, *x[2][1:])])},
        "drop_last": {"wrap": ddp, "loader": lambda x: DataLoader(x, sampler=DistributedSampler(x, drop_last=True))},
    }
    for name, options in refused.items():
        with pytest.raises(gb.InputError) as refusal:
            estimates_of(0, **options)
        outcomes[name] = str(refusal.value)
    if importlib.util.find_spec("lightning"):
        from tests.support.lightning_ranks import outcomes_of_rank

        outcomes["lightning"] = outcomes_of_rank(seeds[0], directory)
    (directory / str(rank)).write_bytes(pickle.dumps(outcomes))
    dist.destroy_process_group()
