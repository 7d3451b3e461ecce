"""Choice of V: the training clips that are held out and stand in for unseen data when loss weights are estimated.

Clips are held out in whole groups (source videos or participants), because two clips of one video are not independent.
The choice is stratified by class, so that even a small V tends to have clips of every class. It depends on the data and
a seed only, so all runs of a comparison hold out the same clips.

A clip with several labels (of one multi-label task, or of several tasks) counts for each of them. As in iterative
stratification (Sechidis, Tsoumakas, Vlahavas, ECML-PKDD 2011), rare labels matter most: one clip too many costs more if
the target is small. In contrast to that method, every decision can be reversed. This brings datasets with a few very
large groups closer to the wanted share.
"""

from collections.abc import Collection, Hashable, Sequence
from typing import cast

import numpy as np
from jaxtyping import Bool, Int

from gblend.errors import InputError

Label = int | tuple[str, int]
"""A class, or a task name and one of its classes."""

LAST = 1.0
"""Cost of holding out the last training clip of a class. It equals the cost of holding out no clip of a class whose
target is one clip."""

PASSES = 10
"""Maximum number of passes over the groups if clips have several labels. A few are usually enough."""


def hold_out(
    labels: Sequence[int] | Sequence[Collection[Label]], groups: Sequence[Hashable], share: float, *, seed: int
) -> Bool[np.ndarray, " clips"]:
    """Choose the clips to hold out: whole groups, with about ``share`` of every class.

    ``labels`` are the class of each clip, or all classes of each clip; those of several tasks are pairs (task, class).

    If every clip has one label, each class has a whole number of clips as its target, and the targets add up to
    ``share`` of all clips. Groups are visited in random order, and a group is held out if that brings the class counts,
    or else their sum, closer to the targets. Otherwise, the choice brings all classes close to their shares and keeps a
    training clip of each class where possible; see `_hold_out_multilabel`.

    It is an `InputError` if no clip or every clip would be held out.

    >>> held = hold_out([0, 0, 0, 0, 1, 1, 1, 1], list("abcdefgh"), 0.25, seed=0)
    >>> int(held[:4].sum()), int(held[4:].sum())
    (1, 1)
    >>> labels = [[("verb", 0), ("noun", 0)], [("verb", 1), ("noun", 1)]] * 4
    >>> held = hold_out(labels, list("abcdefgh"), 0.25, seed=0)
    >>> int(held[::2].sum()), int(held[1::2].sum())
    (1, 1)
    """
    if len(labels) == 0:
        raise InputError("there is no training clip to hold out from")
    members: dict[Hashable, list[int]] = {}
    for clip, group in enumerate(groups):
        members.setdefault(group, []).append(clip)
    rng = np.random.default_rng(seed)
    if isinstance(labels[0], Collection):
        label_sets = cast(Sequence[Collection[Label]], labels)
        index_of = {label: i for i, label in enumerate(sorted({label for clip in label_sets for label in clip}))}
        indices = [sorted({index_of[label] for label in clip}) for clip in label_sets]
        if all(len(clip) == 1 for clip in indices):
            held = _hold_out_single_label(np.array(indices)[:, 0], list(members.values()), share, rng)
        else:
            held = _hold_out_multilabel(indices, list(members.values()), share, rng)
    else:
        classes = np.unique(np.asarray(labels), return_inverse=True)[1]
        held = _hold_out_single_label(classes, list(members.values()), share, rng)
    if not held.any() or held.all():
        raise InputError(
            f"cannot hold out {share:.0%} of {held.size} clips in {len(members)} groups: it would be "
            f"{'none' if not held.any() else 'all'} of them; use more clips or another blend.holdout_share"
        )
    return held


def sample_groups(groups: Int[np.ndarray, " clips"], clips: int, *, seed: int) -> Int[np.ndarray, " chosen"]:
    """Return the positions of the clips of random groups, in order: the fewest groups that have ``clips`` clips.

    >>> groups = np.array([0, 0, 1, 1, 2, 2])
    >>> np.bincount(groups[sample_groups(groups, 3, seed=0)], minlength=3).tolist().count(2)
    2
    """
    sizes = np.bincount(groups)
    order = np.random.default_rng(seed).permutation(len(sizes))
    is_chosen = np.zeros(len(sizes), dtype=bool)
    is_chosen[order[: np.searchsorted(np.cumsum(sizes[order]), clips) + 1]] = True
    return np.flatnonzero(is_chosen[groups])


def _hold_out_single_label(
    labels: Int[np.ndarray, " clips"], members: list[list[int]], share: float, rng: np.random.Generator
) -> Bool[np.ndarray, " clips"]:
    """Choose clips to hold out if every clip has one label. ``members`` are the clips of each group."""
    target = _target_counts(np.bincount(labels), share, rng)
    taken = np.zeros_like(target)
    held = np.zeros(labels.size, dtype=bool)
    for group in rng.permutation(len(members)):
        clips = members[group]
        count = np.bincount(labels[clips], minlength=target.size)
        if _distance(target - taken - count) < _distance(target - taken):
            taken = taken + count
            held[clips] = True
    return held


def _hold_out_multilabel(
    labels: list[list[int]], members: list[list[int]], share: float, rng: np.random.Generator
) -> Bool[np.ndarray, " clips"]:
    """Choose clips to hold out if clips have any number of labels. Arguments as for `_hold_out_single_label`.

    The function minimises a cost by local search: it visits the groups in random order and moves a group into V, or
    back into T, if that lowers the cost. It stops when no move helps. The cost is the sum over the classes c, and over
    the clips as a whole, of

        (n_c - share N_c)^2 / max(1, share N_c)

    where n_c of the N_c clips of c are held out, plus `LAST` for every class without a clip in T, because such a class
    is never trained. Because of the maximum, a class whose target is below half a clip tends to have no clip in V.

    The targets are not guaranteed. If groups are large and classes are rare, all clips of a class may end up in V;
    ``untrained_classes`` in the result of a run counts such classes. The time is proportional to the number of labels:
    seconds for 250,000 clips and 500 classes.
    """
    any_clip = 1 + max((clip[-1] for clip in labels if clip), default=-1)  # Index of an extra label of every clip.
    group_counts: list[list[tuple[int, int]]] = []  # Pairs (label, number of its clips) for every group.
    for clips in members:
        counts = {any_clip: len(clips)}
        for clip in clips:
            for label in labels[clip]:
                counts[label] = counts.get(label, 0) + 1
        group_counts.append(sorted(counts.items()))
    training = [0] * (any_clip + 1)
    for pairs in group_counts:
        for label, count in pairs:
            training[label] += count
    targets = [share * count for count in training]
    scale = [1.0 / max(1.0, target) for target in targets]
    missing, chosen = list(targets), [False] * len(members)
    for _ in range(PASSES):
        changed = False
        for group in rng.permutation(len(members)).tolist():
            sign = -1 if chosen[group] else 1
            gain = 0.0  # Decrease of the cost. For each label, m^2 - (m - sign c)^2 = c (2 sign m - c).
            for label, count in group_counts[group]:
                gain += count * (2 * sign * missing[label] - count) * scale[label]
                if training[label] == (count if sign > 0 else 0):
                    gain -= sign * LAST
            if gain > 1e-9:
                changed, chosen[group] = True, not chosen[group]
                for label, count in group_counts[group]:
                    missing[label] -= sign * count
                    training[label] -= sign * count
        if not changed:
            break
    held = np.zeros(len(labels), dtype=bool)
    for clips, is_held in zip(members, chosen, strict=True):
        held[clips] = is_held
    return held


def _target_counts(
    counts: Int[np.ndarray, " classes"], share: float, rng: np.random.Generator
) -> Int[np.ndarray, " classes"]:
    """Return how many clips of each class to hold out.

    Shares are rounded down. The remaining clips go to the classes with the largest remainders, ties at random.

    >>> _target_counts(np.array([10, 5, 3]), 0.25, np.random.default_rng(0)).tolist()  # 2.5, 1.25, 0.75
    [2, 1, 1]
    """
    exact = share * counts
    whole = np.floor(exact + 1e-9).astype(np.int64)
    rest = round(share * int(counts.sum())) - int(whole.sum())
    order = np.lexsort((rng.random(counts.size), np.round(whole - exact, 9)))
    whole[order[:rest]] += 1
    return whole


def _distance(missing: Int[np.ndarray, " classes"]) -> tuple[int, int]:
    """Return the distance of the class counts from their targets: summed over the classes, then of the total."""
    return int(np.abs(missing).sum()), abs(int(missing.sum()))
