"""Losses before and after a probe, chosen by hand or drawn at random, and the weights estimated from them."""

import numpy as np

from gblend.config import BlendConfig
from gblend.estimation.estimate_weights import ENDS, ProbeLosses, estimate
from gblend.training.measure import HeadLosses

PAPER, FLOOR = BlendConfig(), BlendConfig(overfitting_floor="standard-error")


def losses(values, counted=None) -> HeadLosses:
    values = np.asarray(values, dtype=np.float64)
    counted = np.ones(values.size, dtype=bool) if counted is None else np.asarray(counted)
    return HeadLosses(loss_nats=values, correct=values < 1, counted=counted)


def probe(start_train, start_valid, end_train, end_valid) -> ProbeLosses:
    values = (start_train, start_valid, end_train, end_valid)
    return ProbeLosses(**{end: losses(part) for end, part in zip(ENDS, values, strict=True)})


def flat(start_train, start_valid, end_train, end_valid) -> ProbeLosses:
    """Return a probe with the same loss for each of four clips."""
    return probe(*([value] * 4 for value in (start_train, start_valid, end_train, end_valid)))


def noisy(seed: int, *, gain: float = 0.5, clips: int = 50) -> ProbeLosses:
    rng = np.random.default_rng(seed)
    start = rng.normal(2.0, 0.3, (2, clips))
    return probe(
        start[0], start[1], start[0] - 1.0 + rng.normal(0, 0.2, clips), start[1] - gain + rng.normal(0, 0.2, clips)
    )


def run(probes, config=PAPER, **changes):
    return estimate(probes, config, **{"epoch": 3, "probe_epochs": 2, **changes})


def predictions(right: str) -> HeadLosses:
    """Return correct ("+") and wrong ("-") predictions, with a loss that is higher for correct ones."""
    correct = np.array([letter == "+" for letter in right])
    return HeadLosses(loss_nats=np.where(correct, 5.0, 1.0), correct=correct, counted=np.ones(len(right), dtype=bool))


def graded(start_train: str, start_valid: str, end_train: str, end_valid: str) -> ProbeLosses:
    values = (start_train, start_valid, end_train, end_valid)
    return ProbeLosses(**{end: predictions(part) for end, part in zip(ENDS, values, strict=True)})
