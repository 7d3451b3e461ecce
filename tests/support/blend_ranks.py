"""`OnlineBlend` in a plain loop of PyTorch, in one process or on two ranks."""

import pickle
import random
from datetime import timedelta

import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler

import gblend as gb
from gblend.process.logs import redirect_log

LOADERS = {
    "whole": lambda samples: DataLoader(samples, 5),
    "padded": lambda samples: DataLoader(samples, 5, sampler=DistributedSampler(samples, shuffle=False)),
    "shuffled": lambda samples: DataLoader(samples, 5, sampler=DistributedSampler(samples)),
    "uneven": lambda samples: DataLoader(samples[3:] if dist.get_rank() else samples[:3], 5),
}
"""Ways to give the measured samples to the ranks."""


class Net(nn.Module):
    def __init__(self, norm):
        super().__init__()
        self.encoders = nn.ModuleList(nn.Sequential(nn.Linear(6, 8), norm(8), nn.Tanh()) for _ in "av")
        self.heads = nn.ModuleDict({"a": nn.Linear(8, 3), "v": nn.Linear(8, 3), "fused": nn.Linear(16, 3)})

    def forward(self, *inputs):
        a, v = (encoder(x) for encoder, x in zip(self.encoders, inputs, strict=True))
        return {"a": self.heads["a"](a), "v": self.heads["v"](v), "fused": self.heads["fused"](torch.cat([a, v], 1))}


def draw_samples(count):
    signals = 2 * torch.eye(6, dtype=torch.float64)
    return [(*(torch.randn(2, 6) + signals[at % 3]), at % 3) for at in range(count)]


def estimates_of(seed, *, loader=LOADERS["whole"], wrap=None, norm=nn.Identity):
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

    blend = gb.OnlineBlend(
        epochs=2,
        train=lambda branch, probe: train_epoch(branch, probe.weights),
        train_batches=loader(training[:21]),
        valid_batches=loader(holdout),
        loss=nn.CrossEntropyLoss(reduction="none"),
        blend=gb.BlendConfig(first_epochs=1, next_epochs=1),
    )
    for epoch in range(2):
        train_epoch(model, blend.weights_at(epoch, model))
    return blend.estimates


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
    mesh = dist.init_device_mesh("cpu", (2,))
    refused = {
        "FSDP": {"wrap": lambda model: fully_shard(model, mesh=mesh)},
        "drop_last": {"wrap": ddp, "loader": lambda x: DataLoader(x, sampler=DistributedSampler(x, drop_last=True))},
    }
    for name, options in refused.items():
        with pytest.raises(gb.InputError) as refusal:
            estimates_of(0, **options)
        outcomes[name] = str(refusal.value)
    (directory / str(rank)).write_bytes(pickle.dumps(outcomes))
    dist.destroy_process_group()
