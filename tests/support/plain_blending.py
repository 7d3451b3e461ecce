"""Generated problems for the method, and their model and loss in plain PyTorch.

Only the initial parameters come from gblend. Every step takes all clips, so that their order does not matter.
"""

import math
import pickle
import random
from dataclasses import dataclass, replace

import numpy as np
import torch
import torch.distributed as dist
import torch.nn.functional as F

import gblend as gb
from gblend.data.run_data import RunData
from gblend.runs.source_run import start_model
from gblend.schemas import FeatureSpec, Task
from tests.support.trained_runs import train_run

NAMES = ("watch", "depth", "pose", "accelerometer")
TASKS = (
    Task(name="verb", kind="single", classes=tuple("abc")),
    Task(name="event", kind="multi", classes=tuple("abcd")),
    Task(name="noun", kind="single", classes=tuple("ab")),
)
CHANNELS = 6
"""The same for all modalities, so that no shape stops one from taking the place of another."""

TOLERANCE = 1e-4
"""Sums of up to 50 float32 terms near 1 differ by 50 * 2^-23 with their order, and runs have fewer than ten steps.

It does not hold if rounding changes the sign of a ReLU's input, which a rare case of `make test-deep` can do."""


class Encoder(torch.nn.Linear):
    output_dim = 5

    def __init__(self, channels):
        super().__init__(channels, self.output_dim)

    def forward(self, x):
        return super().forward(x).tanh()


class NormalizedEncoder(Encoder):
    def __init__(self, channels):
        super().__init__(channels)
        self.norm = torch.nn.BatchNorm1d(self.output_dim)
        self.frozen = torch.nn.BatchNorm1d(self.output_dim).requires_grad_(False)

    def forward(self, x):
        return self.frozen(self.norm(super().forward(x)))


def drop_first_feature(x, p=0.5, training=True, inplace=False):
    """Replaces `F.dropout`, with a mask that does not depend on the order of the clips."""
    return x * (torch.arange(x.shape[1]) > 0) / (1 - p) if p and training else x


@dataclass(frozen=True, kw_only=True)
class Clips:
    """A `WindowDataset` of vectors. A clip has values even for a modality that it lacks, which nothing may read."""

    tasks: dict
    inputs: dict
    present: dict
    labels: dict

    def __len__(self):
        return len(next(iter(self.labels.values())))

    def __getitem__(self, index):
        position, _ = index
        fields = {"labels": self.labels, "arrays": self.inputs, "present": self.present}
        sample = {field: {name: each[position].numpy() for name, each in by.items()} for field, by in fields.items()}
        return {"position": position, **sample}

    def select_modalities(self, modalities):
        return replace(self, inputs={name: x for name, x in self.inputs.items() if name in modalities})

    def take(self, positions):
        fields = {field: getattr(self, field) for field in ("inputs", "present", "labels")}
        return replace(self, **{field: {k: x[positions] for k, x in by.items()} for field, by in fields.items()})


def draw_clips(count, modalities, tasks, *, missing, unlabelled, seed):
    rng = np.random.default_rng(seed)
    cause = rng.normal(size=(count, CHANNELS))
    inputs = {name: cause + rng.normal(0, 0.3 + at, cause.shape) for at, name in enumerate(modalities)}
    present = rng.random((len(modalities), count)) >= missing
    present[rng.integers(len(modalities), size=count), np.arange(count)] = True
    labels = {}
    for key, task in tasks.items():
        logits = cause @ rng.normal(size=(CHANNELS, len(task.classes)))
        labels[key] = torch.tensor(logits.argmax(axis=1) if task.kind == "single" else np.float32(logits > 0))
        labels[key][rng.random(count) < unlabelled] = -1
    return Clips(
        tasks=tasks,
        inputs={name: torch.tensor(values).float() for name, values in inputs.items()},
        present=dict(zip(modalities, torch.tensor(present), strict=True)),
        labels=labels,
    )


def draw_problem(seed):
    """Return data and settings. Modalities and tasks come in any order, and no number of workers divides the clips."""
    rng = random.Random(seed)
    modalities = tuple(rng.sample(NAMES, rng.randint(2, 4)))
    chosen = rng.sample(TASKS, rng.randint(1, 3))
    tasks = {task.name if len(chosen) > 1 else "": task for task in chosen}
    count = rng.choice([37, 41, 47])
    missing = rng.choice([0.0, 0.2, 0.5])
    clips = draw_clips(count + 35, modalities, tasks, missing=missing, unlabelled=rng.choice([0.0, 0.2]), seed=seed)
    data = RunData(
        train=clips.take(slice(count)),
        train_slice=sorted(rng.sample(range(count), 25)),
        heldout=clips.take(slice(count, -6)),
        splits={"val": clips.take(slice(-6, None))},
        modalities=modalities,
        spec=FeatureSpec(),
        shapes=dict.fromkeys(modalities, (CHANNELS,)),
    )
    config = gb.TrainConfig(
        name="plain",
        batch_size=count,
        micro_batches=rng.randint(1, 3),
        missing="zero" if missing else "drop",
        model=gb.ModelConfig(
            encoders=gb.EncodersConfig(other=dict.fromkeys(modalities, f"{__name__}:Encoder")),
            fused_layers=rng.randint(0, 1),
            fused_projection=4,
            fused_hidden=8,
        ),
        loss=gb.LossConfig(label_smoothing=rng.choice([0.0, 0.2])),
        optim=gb.OptimConfig(learning_rate=0.5, weight_decay=0.0, clip_norm=1e6),
        blend=gb.BlendConfig(refit_epochs=0),
    )
    return data, config


def heads_of(data):
    """Return task key and branch of each head, in the order of ``blend.fixed_weights``."""
    return [(key, branch) for key in data.tasks for branch in (*data.modalities, "fused")]


def initial_parameters(data, config):
    return copy_of(start_model(data, config, seed=0).model.state_dict())


def copy_of(parameters):
    return {name: values.detach().clone().requires_grad_() for name, values in parameters.items()}


def predict(parameters, clips, head, *, dropout=0.0):
    """Return the logits and the labels of the clips that count for a head."""

    def linear(x, layer):
        return F.linear(x, parameters[f"{layer}.weight"], parameters[f"{layer}.bias"])

    def features(name):
        return linear(clips.inputs[name], f"encoders.{name}.network").tanh() * clips.present[name][:, None]

    key, branch = head
    counted = clips.labels[key].reshape(len(clips), -1)[:, 0] >= 0
    if branch == "fused" and "heads.fused.4.weight" in parameters:
        parts = [
            linear(normalized(features(name)), f"heads.fused.1.layers.{at}") for at, name in enumerate(clips.inputs)
        ]
        logits = linear(linear(F.dropout(torch.cat(parts, dim=1), dropout), "heads.fused.2").relu(), "heads.fused.4")
    elif branch == "fused":
        logits = linear(
            F.dropout(torch.cat([features(name) for name in clips.inputs], dim=1), dropout), "heads.fused.1"
        )
    else:
        logits = linear(F.dropout(features(branch), dropout), f"heads.{branch}")
        counted &= clips.present[branch]
    by_task = logits.split([len(task.classes) for task in clips.tasks.values()], dim=1)
    return by_task[list(clips.tasks).index(key)][counted], clips.labels[key][counted]


def normalized(x):
    """Return the input of a projection from five features to four."""
    mean = x.sum(dim=1, keepdim=True) / 7
    variance = (x.square().sum(dim=1, keepdim=True) + 2) / 7 - mean**2
    return (x - mean) / (variance + 1e-5).sqrt() * math.sqrt(4 / 5)


def training_loss(logits, labels, smoothing):
    if labels.ndim == 1:
        return F.cross_entropy(logits, labels, label_smoothing=smoothing)
    return labels.shape[1] * F.binary_cross_entropy_with_logits(logits, labels * (1 - smoothing) + smoothing / 2)


def new_optimizer(parameters, optim=None):
    optim = optim or gb.OptimConfig(weight_decay=0.0)
    groups = []
    for name, values in parameters.items():
        is_exempt = optim.weight_decay_on == "weights" and name.endswith("bias")
        groups.append({"params": [values], "weight_decay": 0.0 if is_exempt else optim.weight_decay})
    return torch.optim.SGD(groups, momentum=0.9, nesterov=optim.momentum_type == "nesterov")


def plain_step(parameters, optimizer, clips, weights, config, *, epoch):
    """Take a step on the sum of w_i L_i (Eq. 7), with the learning rate of a cosine schedule."""
    for group in optimizer.param_groups:
        group["lr"] = config.optim.learning_rate * (1 + math.cos(math.pi * epoch / config.epochs)) / 2
    optimizer.zero_grad()
    smoothing = config.loss.label_smoothing
    for head, weight in weights.items():
        dropout = config.model.fused_dropout if head[1] == "fused" else config.model.unimodal_dropout
        if weight:
            (weight * training_loss(*predict(parameters, clips, head, dropout=dropout), smoothing)).backward()
    optimizer.step()


def train_on_workers(runs, directory, *, workers):
    """Train runs, each given as method, data and settings, into numbered folders."""
    arguments = (workers, pickle.dumps(runs), directory)  # PyTorch would pass a file descriptor for each tensor.
    torch.multiprocessing.start_processes(_work, args=arguments, nprocs=workers, start_method="forkserver")


def _work(rank, workers, runs, directory):
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{directory}/meeting", rank=rank, world_size=workers)
    try:
        for number, (method, data, config) in enumerate(pickle.loads(runs)):
            train_run(directory / str(number), method, config=config, data=data)
    finally:
        dist.destroy_process_group()
