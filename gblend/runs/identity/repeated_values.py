"""Tells whether equal tensors identify a clip, or different clips share them by chance, as ratings and categories do.

The values themselves do not tell: a category may be looked up in a table of dense vectors. Their repeats do. The share
of training clips with a twin in train estimates the share of new clips that equal a training clip (Good, 1953).
"""

import math
from dataclasses import dataclass

import numpy as np

from gblend.runs.identity.seen_keys import ABSENT, Keys

SIGNIFICANCE = 1e-3

MAX_CHANCE = 0.5
"""If more of the new clips equal a training clip, no number of matches is counted."""

MAX_FALSE_SHARE = 0.1
"""The largest part of a count that may be due to chance."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Repeats:
    """How often the clips of one split share their tensor of a modality."""

    clips: int
    twins: int
    """Clips whose tensor another one has, too."""

    @classmethod
    def of(cls, keys: Keys) -> "Repeats":
        """Count the repeats, given the key of each clip.

        >>> Repeats.of(np.array([5, 7, 5, ABSENT, ABSENT]))
        Repeats(clips=3, twins=2)
        """
        counts = np.unique(keys[keys != ABSENT], return_counts=True)[1]
        return cls(clips=int(counts.sum()), twins=int(counts[counts > 1].sum()))

    @property
    def share(self) -> float:
        """The share of the clips that have a twin."""
        return self.twins / max(1, self.clips)

    def chance(self, *, values: int = 0) -> float:
        """Return an upper estimate of the probability that a new clip equals one of these.

        With ``values``, it is for a larger set of the same kind, with so many distinct values.
        """
        twins = self.twins + 2 * math.sqrt(2 * self.twins)  # Two standard errors of a Poisson count of pairs.
        return twins / max(1, self.clips) * max(1, values / max(1, self.clips - self.twins))


def exceeds_chance(matches: int, *, clips: int, chance: float) -> bool:
    """Whether so many of the scored clips equal a training clip that nearly all of these must be training clips.

    >>> [exceeds_chance(matches, clips=200, chance=0.02) for matches in (5, 15, 60, 200)]
    [False, False, True, True]
    """
    if not matches or chance > MAX_CHANCE:
        return False
    if chance == 0:
        return True
    # The clips without a match are new, and tell how many further new ones have matched.
    false_matches = (clips - matches) * chance / (1 - chance)
    log_subsets = math.lgamma(clips + 1) - math.lgamma(matches + 1) - math.lgamma(clips - matches + 1)
    log_p = log_subsets + matches * math.log(chance)  # The union bound on the binomial tail.
    return false_matches <= MAX_FALSE_SHARE * matches and log_p < math.log(SIGNIFICANCE)
