"""Finds a shortcut: a property of the files, such as their length, that tells a class without their content."""

from dataclasses import dataclass

import numpy as np
from jaxtyping import Bool, Float, Int

MIN_SEPARATION = 0.6
"""Least true positive rate minus false positive rate on unseen groups, which is a balanced accuracy of 0.8."""

FALSE_ALARMS = 0.01
"""Probability that chance alone gives such a separation for any of the classes."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Shortcut:
    """A range of values that separates a class from the others."""

    label: int
    low: float
    high: float
    of_class: float
    """Fraction of the clips of the class that lie in the range."""
    of_others: float


def find_shortcuts(
    values: Float[np.ndarray, " clips"], truth: Bool[np.ndarray, "clips classes"], folds: Int[np.ndarray, " clips"]
) -> list[Shortcut]:
    """Return the classes that a range of the values tells in folds that it was not chosen on, the clearest first.

    >>> is_call, folds = np.arange(20) < 10, np.arange(20) % 5
    >>> find_shortcuts(np.where(is_call, 1.0, 10.0), is_call[:, None], folds)
    [Shortcut(label=0, low=1.0, high=1.0, of_class=1.0, of_others=0.0)]
    """
    levels, codes = np.unique(values, return_inverse=True)
    found = []
    for label, is_class in enumerate(truth.T if len(levels) > 1 else ()):
        predicted = np.zeros(len(values), dtype=bool)
        for fold in np.unique(folds):
            is_known = folds != fold
            predicted[~is_known] = _levels_of_class(codes[is_known], is_class[is_known], levels)[codes[~is_known]]
        if _separates(predicted, is_class, tests=truth.shape[1]):
            chosen = _levels_of_class(codes, is_class, levels)
            inside = (~chosen if chosen[0] and chosen[-1] else chosen)[codes]
            of_class, of_others = float(inside[is_class].mean()), float(inside[~is_class].mean())
            low, high = float(values[inside].min()), float(values[inside].max())
            found.append(Shortcut(label=label, low=low, high=high, of_class=of_class, of_others=of_others))
    return sorted(found, key=lambda each: each.of_others - each.of_class)


def _levels_of_class(codes: np.ndarray, is_class: np.ndarray, levels: np.ndarray) -> np.ndarray:
    """Return the mask of the range, or of all but a range, that separates best. Unseen levels go with the nearest.

    Its ends are the extremes of the difference of both distribution functions, as in Kuiper's test.
    """
    if is_class.all() or not is_class.any():
        return np.zeros(len(levels), dtype=bool)
    seen, codes = np.unique(codes, return_inverse=True)
    own, others = (np.bincount(codes[mask], minlength=len(seen)) for mask in (is_class, ~is_class))
    lead = np.concatenate([[0], np.cumsum(own * others.sum() - others * own.sum())])
    nearest = np.searchsorted((levels[seen][:-1] + levels[seen][1:]) / 2, levels)
    start, end = lead.argmin(), lead.argmax()
    return (nearest >= start) & (nearest < end) if start <= end else (nearest >= start) | (nearest < end)


def _separates(predicted: np.ndarray, is_class: np.ndarray, *, tests: int) -> bool:
    """Whether a prediction is good, and by Fisher's exact test no luck."""
    hits, clips, members = int((predicted & is_class).sum()), len(is_class), int(is_class.sum())
    if not 0 < members < clips or hits / members - predicted[~is_class].mean() < MIN_SEPARATION:
        return False
    from scipy.stats import hypergeom  # Only here, because its import takes half a second.

    return bool(hypergeom.sf(hits - 1, clips, members, predicted.sum()) * tests < FALSE_ALARMS)
