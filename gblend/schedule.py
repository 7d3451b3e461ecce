"""Schedules of a run: the super-epochs of online Gradient-Blending (Algorithm 3) and the learning rate."""

import bisect
import itertools
import math
from collections.abc import Mapping, Sequence

from gblend.config import OptimConfig, TrainConfig
from gblend.config.settings import Change, changes_of
from gblend.schemas.heads import branch_of

MIN_ENCODER_RATE = 0.02
"""Smallest factor of `encoder_rate_factors`. An encoder that stands still could never earn its weight back."""


def super_epochs(total: int, first: int, length: int) -> list[int]:
    """Divide a run into super-epochs and return their lengths in epochs.

    The last super-epoch gets the epochs that remain.

    Args:
        total: Epochs of the run.
        first: Length of the first super-epoch.
        length: Length of the others.

    >>> super_epochs(45, 10, 5)  # the paper, on Kinetics
    [10, 5, 5, 5, 5, 5, 5, 5]
    >>> super_epochs(12, 5, 4)
    [5, 4, 3]
    >>> super_epochs(3, 10, 5)
    [3]
    """
    lengths = []
    while (remaining := total - sum(lengths)) > 0:
        lengths.append(min(remaining, length if lengths else first))
    return lengths


def last_estimate(config: TrainConfig) -> int:
    """Return the epoch after which a run with super-epochs decides its loss weights for the last time."""
    *before_last, _ = super_epochs(config.epochs, config.blend.first_epochs, config.blend.next_epochs)
    return sum(before_last)


def late_changes(config: TrainConfig) -> list[Change]:
    """Return the changes of rules of the loss weights that come after the last estimate. They have no effect.

    >>> later = ("10 blend.smoothing 0.3", "11 blend.smoothing 0.5", "11 optim.learning_rate 0.1")
    >>> [str(change) for change in late_changes(TrainConfig(name="doc", epochs=12, later=later))]
    ['11 blend.smoothing 0.5']
    """
    return [
        change
        for change in changes_of(config)
        if change.name.startswith("blend.") and change.name != "blend.fixed_weights"
        if change.epoch > last_estimate(config)
    ]


def super_epoch_at(lengths: Sequence[int], epoch: int) -> tuple[int, int]:
    """Find the super-epoch that trains next after ``epoch`` finished epochs. Return its first epoch and its length.

    >>> [super_epoch_at([5, 4, 3], epoch) for epoch in (0, 4, 5, 11)]
    [(0, 5), (0, 5), (5, 4), (9, 3)]
    """
    ends = list(itertools.accumulate(lengths))
    index = bisect.bisect_right(ends, epoch)
    return ends[index] - lengths[index], lengths[index]


def learning_rate_at(config: OptimConfig, epoch: float, epochs: int) -> float:
    """Return the learning rate after ``epoch`` epochs, which may be a fraction, of a run of ``epochs`` epochs.

    A probe from epoch e of the run starts at epoch e of this schedule.

    >>> step = OptimConfig(learning_rate=1.0, schedule="step", milestones=(20, 30), warmup_epochs=10.0)
    >>> [round(learning_rate_at(step, e, 45), 3) for e in (0.0, 5.0, 10.0, 19.9, 20.0, 30.0)]
    [0.0, 0.5, 1.0, 1.0, 0.1, 0.01]
    >>> cosine = OptimConfig(learning_rate=1.0, schedule="cosine")
    >>> [round(learning_rate_at(cosine, e, 10), 3) for e in (0.0, 5.0, 10.0)]
    [1.0, 0.5, 0.0]
    """
    peak = config.learning_rate
    if epoch < config.warmup_epochs:
        return peak * epoch / config.warmup_epochs
    if config.schedule == "step":
        # Epochs are sums of 1 / steps, so rounding may leave them just below a milestone.
        return peak * 0.1 ** sum(epoch >= milestone - 1e-9 for milestone in config.milestones)
    if config.schedule == "cosine":
        progress = (epoch - config.warmup_epochs) / max(epochs - config.warmup_epochs, 1e-9)
        return peak * 0.5 * (1.0 + math.cos(math.pi * min(progress, 1.0)))
    return peak


def encoder_rate_factors(weights: Mapping[str, float], modalities: Sequence[str]) -> dict[str, float]:
    """Return the factor of each encoder's learning rate for ``blend.encoder_rates weighted``, given the loss weights.

    A low loss weight alone hardly slows an encoder: the fused head still trains it, and Adam cancels the scale of its
    gradient. No factor exceeds 1, so a learning rate that was stable stays so. Weights are summed over the tasks.

    >>> encoder_rate_factors({"rgb": 0.4, "logmel": 0.1, "fused": 0.5}, ["rgb", "logmel"])
    {'rgb': 1.0, 'logmel': 0.25}
    >>> encoder_rate_factors({"rgb": 0.0, "logmel": 0.0, "fused": 1.0}, ["rgb", "logmel"])
    {'rgb': 1.0, 'logmel': 1.0}
    """
    sums = {name: sum(weight for head, weight in weights.items() if branch_of(head) == name) for name in modalities}
    largest = max(sums.values())
    return {name: max(weight / largest, MIN_ENCODER_RATE) if largest else 1.0 for name, weight in sums.items()}
