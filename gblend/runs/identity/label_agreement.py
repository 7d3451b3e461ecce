"""Whether clips with equal ids are the same clips, as far as their labels tell.

Unrelated tables often number their rows alike. Taking them for one dataset only scores fewer clips, and the opposite
mistake scores training clips. So equal ids count unless the labels speak against it.
"""

from collections import Counter
from collections.abc import Hashable, Sequence

import numpy as np

SIGNIFICANCE = 0.01
"""The largest probability with which unrelated labels pass for the same ones."""

PERMUTATIONS = 999


def agree_beyond_chance(own: Sequence[Hashable], given: Sequence[Hashable]) -> bool | None:
    """Compare two labels of each clip. None if they cannot be compared: no name is shared, or too few clips are.

    >>> own = "abc" * 8
    >>> [agree_beyond_chance(own, given) for given in ("abc" * 5 + "cab" * 3, "bca" * 8, "aabbcc" * 4, "xxyyzz" * 4)]
    [True, True, False, None]
    """
    from scipy.special import bdtrc  # Only here, so that jobs start sooner.

    clips, counts, given_counts = len(own), Counter(own), Counter(given)
    if not clips:
        return None
    by_chance = sum(count * given_counts[label] for label, count in counts.items()) / clips**2
    if not by_chance or by_chance**clips > SIGNIFICANCE:
        return None
    pairs = set(zip(own, given, strict=True))
    if len(pairs) == len(counts) == len(given_counts) <= clips / 2:  # The classes may have swapped their names.
        return True
    equal = sum(one == other for one, other in zip(own, given, strict=True))
    is_closer_to_always = equal / clips > (1 + by_chance) / 2  # With few clips, one wrong label hides significance.
    if is_closer_to_always or (equal and bdtrc(equal - 1, clips, by_chance) <= SIGNIFICANCE):
        return True
    return _beats_permutations(own, given, equal=equal)


def _beats_permutations(own: Sequence[Hashable], given: Sequence[Hashable], *, equal: int) -> bool:
    """The binomial test is quick, but overrates chance if one class has most clips. A permutation test does not."""
    codes = {label: code for code, label in enumerate(dict.fromkeys([*own, *given]))}
    ours, theirs = (np.array([codes[label] for label in labels]) for labels in (own, given))
    rng, as_good = np.random.default_rng(0), 1
    for _ in range(PERMUTATIONS):
        as_good += int(np.count_nonzero(ours == rng.permutation(theirs)) >= equal)
        if as_good > SIGNIFICANCE * (PERMUTATIONS + 1):
            return False
    return True
