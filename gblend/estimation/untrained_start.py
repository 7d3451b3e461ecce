"""The start of a probe from epoch 0, where an untrained head may be far worse than guessing (``untrained_start``).

Losses are measured in eval mode. Before the first step, BatchNorm has its initial statistics 0 and 1, so nothing
normalizes, and the activations grow from block to block: 50 layers have 25 to 44 nats, where guessing has 6. G would
count the way down to guessing as generalization, although it takes no learning. So such a head starts from guessing.

The head must be that bad on T' too. One that is worse than guessing only on V has overfitted, and its gap is real.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import replace

import numpy as np

from gblend.estimation.estimate_weights import ProbeLosses
from gblend.schemas.run import EstimateRecord

GUESSING_FACTOR = 1.1
"""Nearly every new head starts a little above guessing, which does not distort G."""


def starts_from_guessing(measured: Mapping[str, float], guessing: Mapping[str, float]) -> bool:
    """Whether guessing replaces the start of a head, given the mean losses of both on T' and on V.

    A custom loss that is not positive has no scale for the factor. Without counted clips, both means are NaN.

    >>> guessing = {"train": 2.3, "heldout": 2.3}
    >>> starts_from_guessing({"train": 15.5, "heldout": math.inf}, guessing)
    True
    >>> starts_from_guessing({"train": 0.1, "heldout": 3.0}, guessing)
    False
    """
    return all(
        0 < loss < math.inf and not -math.inf < measured[part] <= GUESSING_FACTOR * loss
        for part, loss in guessing.items()
    )


def from_guessing(
    probes: Mapping[str, ProbeLosses], guessing: Callable[[str, str], np.ndarray]
) -> tuple[dict[str, ProbeLosses], str]:
    """Return probes from epoch 0 with the starts that count, and the reason for the record, if one changed.

    ``guessing`` gives the loss of guessing for every clip, by head and part ("train" or "heldout").
    """
    corrected = dict(probes)
    replaced = []
    for head, probe in probes.items():
        starts = {"train": probe.start_train, "heldout": probe.start_heldout}
        guessed = {
            part: replace(start, loss_nats=np.where(start.counted, guessing(head, part), 0.0))
            for part, start in starts.items()
        }
        measured = {part: start.mean("loss") for part, start in starts.items()}
        if starts_from_guessing(measured, {part: start.mean("loss") for part, start in guessed.items()}):
            corrected[head] = replace(probe, start_train=guessed["train"], start_heldout=guessed["heldout"])
            losses = f"{measured['heldout']:.3g} on the holdout set, {measured['train']:.3g} on training clips"
            replaced.append(f"{head} (measured {losses})")
    return corrected, f"untrained loss replaced by that of guessing: {', '.join(replaced)}" if replaced else ""


def with_reason(record: EstimateRecord, reason: str) -> EstimateRecord:
    """Return the record with the reason of `from_guessing` before those of the later rules."""
    return replace(record, reason="; ".join(filter(None, [reason, record.reason])))
