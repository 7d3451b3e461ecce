"""Which optional checkpoints are worth their time. The trainer follows this rule, and a dry run counts saves by it.

A run always saves after each of its epochs, and when it has decided its loss weights. It also has an occasion to save
after every ``checkpoint_every`` steps, and after an epoch of probes. The result does not depend on which it takes.
"""

from collections.abc import Sequence
from statistics import median_low

SAVING_FRACTION = 0.05
"""The part of the time that slow optional saves may take."""

QUICK_SAVE_S = 1.0

DEFAULT_STEPS = 200


def steps_between_occasions(checkpoint_every: int | None) -> int:
    """Return the interval in steps; 0 if only the ends of epochs are occasions."""
    return DEFAULT_STEPS if checkpoint_every is None else checkpoint_every


def least_work_s(checkpoint_every: int | None, saves_s: Sequence[float]) -> float:
    """Return how long a run trains before it takes an occasion, given the durations of earlier saves in this stage.

    The median of the last three counts, so that an outage of a store counts only if it meets the first save.

    >>> [least_work_s(None, saves_s) for saves_s in ([], [0.5], [10.0], [10.0, 300.0])], least_work_s(200, [10.0])
    ([0.0, 0.0, 190.0, 190.0], 0.0)
    """
    save_s = median_low(saves_s[-3:] or [0.0])
    return save_s / SAVING_FRACTION - save_s if checkpoint_every is None and save_s > QUICK_SAVE_S else 0.0
