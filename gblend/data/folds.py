"""Folds for cross-validation: of whole groups, or of clusters of similar clips where the groups are unknown."""

from collections.abc import Collection, Iterator, Sequence

import numpy as np
from jaxtyping import Float, Int

from gblend.holdout import Label

CLIPS_PER_CLUSTER = 10

BLOCK_CLIPS = 4000
"""Most clips that are clustered together, because Ward's method needs memory in the square of their number."""


def group_folds(
    labels: Sequence[int] | Sequence[Collection[Label]], groups: Int[np.ndarray, " clips"], folds: int, *, seed: int
) -> Int[np.ndarray, " clips"]:
    """Return the fold of every clip. Groups stay whole, and every fold gets about the same fraction of each class.

    The largest groups come first, and each goes to the fold that has the least of its classes so far.

    >>> folds = group_folds([0, 0, 0, 0, 1, 1], np.array([0, 0, 1, 1, 2, 3]), 2, seed=0)
    >>> sorted(folds[:4].tolist()), sorted(folds[4:].tolist()), bool(folds[0] == folds[1])
    ([0, 0, 1, 1], [0, 1], True)
    """
    classes = strata_codes(labels)
    _, groups = np.unique(groups, return_inverse=True)
    members = np.split(np.argsort(groups, kind="stable"), np.cumsum(np.bincount(groups))[:-1])
    order = sorted(np.random.default_rng(seed).permutation(len(members)), key=lambda group: -len(members[group]))
    clips_of_class, taken, sizes = np.bincount(classes), np.zeros((folds, classes.max() + 1)), np.zeros(folds)
    fold_of = np.empty(len(groups), dtype=np.int64)
    for group in order:
        own = classes[members[group]]
        fold = np.lexsort((sizes, (taken[:, own] / clips_of_class[own]).sum(axis=1).round(9)))[0]
        np.add.at(taken[fold], own, 1)
        sizes[fold] += len(own)
        fold_of[members[group]] = fold
    return fold_of


def strata_codes(labels: Sequence[int] | Sequence[Collection[Label]]) -> Int[np.ndarray, " clips"]:
    """Return a number for the class of each clip; in a multi-label task, for its rarest class."""
    of_clips = [[str(each)] if isinstance(each, int) else sorted(map(str, each)) or [""] for each in labels]
    names, counts = np.unique([name for of_clip in of_clips for name in of_clip], return_counts=True)
    ranks = {str(names[at]): rank for rank, at in enumerate(np.argsort(counts, kind="stable"))}
    return np.array([min(ranks[name] for name in of_clip) for of_clip in of_clips], dtype=np.int64)


def join_sets(groups: Int[np.ndarray, " clips"], others: Int[np.ndarray, " clips"]) -> Int[np.ndarray, " clips"]:
    """Return groups that keep those of both arguments whole. Each has the smallest of its numbers in ``groups``.

    >>> join_sets(np.array([5, 6, 6, 7, 8]), np.array([0, 0, 1, 1, 2])).tolist()
    [5, 5, 5, 5, 8]
    """
    joined, before = groups, None
    while before is None or (joined != before).any():
        before = joined
        for sets in (others, groups):
            smallest = np.full(sets.max() + 1, groups.max(), dtype=groups.dtype)
            np.minimum.at(smallest, sets, joined)
            joined = smallest[sets]
    return joined


def similar_clusters(
    features: Float[np.ndarray, "clips dim"], classes: Int[np.ndarray, " clips"]
) -> Int[np.ndarray, " clips"]:
    """Return clusters of clips that are alike in what does not tell their class, such as a speaker or a place.

    These are the clusters of Ward's method, after the mean of every class is removed from standardized features.
    """
    from scipy.cluster.hierarchy import fcluster, ward  # Only here, because its import takes a third of a second.

    rest = features.copy()
    for label in np.unique(classes):
        rest[classes == label] -= rest[classes == label].mean(axis=0)
    clusters = np.zeros(len(rest), dtype=np.int64)
    for block in similar_blocks(rest):
        distances = squared_distances(rest[block])[np.triu_indices(len(block), 1)]
        tree = ward(np.sqrt(distances.clip(min=0), dtype=np.float64))
        clusters[block] = clusters.max() + fcluster(tree, max(1, len(block) // CLIPS_PER_CLUSTER), "maxclust")
    return clusters


def similar_blocks(features: Float[np.ndarray, "clips dim"]) -> Iterator[np.ndarray]:
    """Yield the positions of the clips in blocks of at most `BLOCK_CLIPS`, which keep most neighbors together."""
    blocks = [np.arange(len(features))]
    while blocks:
        block = blocks.pop()
        if len(block) <= BLOCK_CLIPS:
            yield block
        else:
            values = features[block]
            blocks += np.array_split(block[np.argsort(values @ _main_direction(values))], 2)


def squared_distances(values: Float[np.ndarray, "clips dim"]) -> Float[np.ndarray, "clips clips"]:
    """Return the squared Euclidean distances. Rounding may make some negative."""
    squares = np.square(values).sum(axis=1)
    return squares[:, None] + squares - 2 * values @ values.T


def _main_direction(values: np.ndarray) -> np.ndarray:
    """Return about the first principal axis, by power iteration on a sample. A cut across it parts few neighbors."""
    sample = values[:: -(-len(values) // BLOCK_CLIPS)]
    sample, direction = sample - sample.mean(axis=0), np.ones(values.shape[1], dtype=values.dtype)
    for _ in range(10):
        direction = sample.T @ (sample @ direction)
        direction /= np.linalg.norm(direction) or 1.0
    return direction
