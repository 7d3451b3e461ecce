"""Precise BatchNorm, as in PySlowFast: statistics of the present parameters, from some training batches.

Running statistics average over the parameters of the last 20 steps or so. In a short run or probe, these are all of its
steps, so a model that fits its clips may score like guessing in eval mode. Training steps do not read the statistics.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import cast

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _BatchNorm

from gblend.config import TrainConfig
from gblend.data.batches import training_batches, training_loader
from gblend.data.inputs import to_inputs
from gblend.data.randomness import preserve_random_state, seed_generators, seed_of
from gblend.data.run_data import RunData
from gblend.data.sampler import ClipWeights
from gblend.networks import distributed
from gblend.networks.model import BlendModel, eval_mode
from gblend.training.step import set_modes


def trained_norms(model: nn.Module) -> list[_BatchNorm]:
    """Return the BatchNorm layers whose running statistics a training step changes."""
    with eval_mode(model):  # At its end, every layer returns to its mode.
        set_modes(model)
        norms = [part for part in model.modules() if isinstance(part, _BatchNorm)]
        return [norm for norm in norms if norm.training and norm.track_running_stats and norm.momentum != 0]


@torch.no_grad()
def estimate_statistics(
    model: BlendModel,
    data: RunData,
    config: TrainConfig,
    *,
    max_batches: int,
    seed: int,
    part: Sequence[int] | None = None,
    weights: ClipWeights | None = None,
) -> None:
    """Set the running statistics of the `trained_norms` to their mean over some training batches.

    The batches are drawn from ``part`` of the training clips, with these sampling ``weights``. They are the same after
    every epoch, so that their choice adds little noise to O and G. All workers call this together.
    """
    norms = trained_norms(model) if max_batches else []
    if not norms:
        return
    positions = np.arange(len(data.train)) if part is None else np.asarray(part)
    drawn = training_batches(
        len(positions),
        batch_size=config.batch_size,
        entropy=(seed,),
        rank=distributed.rank(),
        world=distributed.world_size(),
        micro_batches=config.micro_batches,
        weights=weights,
    )
    batches = [positions[batch].tolist() for batch in drawn[:max_batches]]
    clips = data.train.select_modalities(model.modalities)
    device = next(model.parameters()).device
    with eval_mode(model), _averaging(norms), preserve_random_state():
        seed_generators(seed_of((seed, distributed.rank())))  # A custom module may draw numbers in eval mode too.
        for batch in training_loader(clips, batches, (seed,)):
            for piece in batch.to(device).split(config.micro_batches):
                model(to_inputs(piece.arrays, data.spec, enlarged=piece.enlarged), piece.present)
    _average_over_workers(norms)


@contextmanager
def _averaging(norms: Sequence[_BatchNorm]) -> Iterator[None]:
    """Let layers begin a cumulative average. One that gets no clip, for lack of its modality, keeps its statistics."""
    momenta = [norm.momentum for norm in norms]
    for norm in norms:
        norm.training = True
        norm.momentum = None
        cast(Tensor, norm.num_batches_tracked).zero_()
    try:
        yield
    finally:
        for norm, momentum in zip(norms, momenta, strict=True):
            norm.momentum = momentum


def _average_over_workers(norms: Sequence[_BatchNorm]) -> None:
    """Weight each worker by its batches, because one without clips of a modality still has the former statistics."""
    if distributed.world_size() == 1:
        return
    counts = torch.stack([cast(Tensor, norm.num_batches_tracked) for norm in norms])
    totals = distributed.all_reduce_sum(counts.clone())
    factors = torch.where(totals > 0, counts * distributed.world_size() / totals, 1.0)
    for norm, factor in zip(norms, factors, strict=True):
        cast(Tensor, norm.running_mean).mul_(factor)
        cast(Tensor, norm.running_var).mul_(factor)
    distributed.average_buffers(nn.ModuleList(norms))
