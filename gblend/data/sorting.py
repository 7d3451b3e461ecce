"""Distinct values of large arrays."""

import numpy as np
from jaxtyping import Int


def sorted_unique(values: Int[np.ndarray, " values"]) -> Int[np.ndarray, " distinct"]:
    """Return `np.unique` of integers. Since NumPy 2.3, that hashes them, which takes seconds for millions of values.

    >>> sorted_unique(np.array([3, 1, 3, -1])).tolist()
    [-1, 1, 3]
    """
    ordered = np.sort(values)
    is_first = np.ones(len(ordered), dtype=bool)
    is_first[1:] = ordered[1:] != ordered[:-1]
    return ordered[is_first]
