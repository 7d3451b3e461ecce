"""Stored outputs of heads: log-probabilities, from which every predictor can be computed later without the models.

``predictions.npz`` in a run directory holds them for V and every scored split. So the heads of one or several runs can
be combined later. The file contains only plain arrays:

    heads                 names
    <split>.log_probs     float32 (heads, clips, classes)
    <split>.counted       bool (heads, clips)
    <split>.labels        int64 (clips), or bool (clips, classes) for a multi-label task
    <split>.positions     int64 (clips)
    untrained             names of heads that were never trained, if there are any

With several tasks, ``tasks`` holds their names, and all names but ``heads`` begin with ``<task>/``.

For a multi-label task, the file holds log-sigmoids and not logits, so that values are log-probabilities for both kinds
of task. In float32, the logit can be recovered up to 87. The file takes 4 bytes per head, clip and class: 128 MB for
20,000 clips, 400 classes and four heads.
"""

import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from jaxtyping import Bool, Float, Int

from gblend.errors import InputError
from gblend.schemas.heads import FUSED, head_name
from gblend.schemas.run import REFIT
from gblend.scoring.combine_heads import log_sigmoid, logits_of, usable_outputs
from gblend.scoring.metrics import chunks
from gblend.storage.documents import reading
from gblend.storage.files import Store
from gblend.storage.open_file import open_file

PARTS = ("log_probs", "counted", "labels", "positions")
"""Arrays that are stored for every split."""

UNTRAINED = "untrained"
"""Array with the names of heads that were never trained. Most files have none."""

HELDOUT = "heldout"
"""Name of V among the splits."""


@dataclass(frozen=True, kw_only=True, slots=True)
class HeadOutputs:
    """Outputs of all heads of one task on a set of clips."""

    heads: tuple[str, ...]
    """Names of the heads' branches, in the order of the first axis."""
    log_probs: Float[np.ndarray, "heads clips classes"]
    """Natural logarithm of the softmax, or of the sigmoid for a multi-label task. 0 where ``counted`` is false."""
    counted: Bool[np.ndarray, "heads clips"]
    """False if the clip has no label, or lacks a modality that the head needs."""
    labels: Int[np.ndarray, " clips"] | Bool[np.ndarray, "clips classes"]
    """Class of each clip, -1 if unlabelled; or a mask of its classes for a multi-label task."""
    positions: Int[np.ndarray, " clips"]
    """Position of each clip in its split."""
    untrained: tuple[str, ...] = ()
    """Those of the heads that were never trained. They predict at random, so no predictor joins them."""

    @property
    def several(self) -> bool:
        """Whether the task is multi-label."""
        return self.labels.ndim == 2

    def take(self, clips: Sequence[int]) -> "HeadOutputs":
        """Return the outputs for some clips."""
        at = np.asarray(clips, dtype=np.int64)
        chosen = {"log_probs": self.log_probs[:, at], "counted": self.counted[:, at]}
        return replace(self, labels=self.labels[at], positions=self.positions[at], **chosen)

    def usable(self) -> Bool[np.ndarray, "heads clips"]:
        """Return where the output of a head is counted and finite. A diverged head has no usable output."""
        heads, clips, classes = self.log_probs.shape
        parts = chunks(clips, heads * classes) or [slice(None)]
        return np.concatenate([usable_outputs(self.log_probs[:, at], self.counted[:, at]) for at in parts], axis=1)


def split_refit(tasks: Mapping[str, HeadOutputs]) -> tuple[dict[str, HeadOutputs], dict[str, HeadOutputs]]:
    """Divide the outputs of one pass, by task key, into those of the model and those of its refitted head.

    That head follows the fused one, whose name it gets. If there is none, the second dictionary is empty.
    """
    own, refitted = dict(tasks), {}
    for key, task in tasks.items():
        if task.heads[-2:] == (FUSED, REFIT):
            log_probs, counted = task.log_probs, task.counted
            own[key] = replace(task, heads=task.heads[:-1], log_probs=log_probs[:-1], counted=counted[:-1])
            refitted[key] = replace(task, heads=(FUSED,), log_probs=log_probs[-1:], counted=counted[-1:], untrained=())
    return own, refitted


def concatenate_outputs(pieces: Iterable[Mapping[str, HeadOutputs]], clips: int) -> dict[str, HeadOutputs]:
    """Join the outputs for consecutive pieces of ``clips`` clips, by task key. One piece at a time is in memory."""
    joined: dict[str, HeadOutputs] = {}
    part = slice(0, 0)
    for piece in pieces:
        part = slice(part.stop, part.stop + len(next(iter(piece.values())).positions))
        for key, outputs in piece.items():
            if key not in joined:
                joined[key] = _allocate_like(outputs, clips)
            joined[key].log_probs[:, part], joined[key].counted[:, part] = outputs.log_probs, outputs.counted
            joined[key].labels[part], joined[key].positions[part] = outputs.labels, outputs.positions
    return joined


def _allocate_like(outputs: HeadOutputs, clips: int) -> HeadOutputs:
    heads, _, classes = outputs.log_probs.shape
    return replace(
        outputs,
        log_probs=np.empty((heads, clips, classes), outputs.log_probs.dtype),
        counted=np.empty((heads, clips), bool),
        labels=np.empty((clips, *outputs.labels.shape[1:]), outputs.labels.dtype),
        positions=np.empty(clips, np.int64),
    )


def average_views(outputs: HeadOutputs, views: int) -> HeadOutputs:
    """Average the outputs for windows, at positions ``clip * views + view``, to one per clip, in the order of clips."""
    order = np.argsort(outputs.positions).reshape(-1, views)  # (clips, views)
    means = [mean_over_views(log_probs[order.T], multilabel=outputs.several) for log_probs in outputs.log_probs]
    first = order[:, 0]
    counted = outputs.counted[:, first]
    return HeadOutputs(
        heads=outputs.heads,
        log_probs=np.where(counted[:, :, None], np.stack(means), np.float32(0.0)),
        counted=counted,
        labels=outputs.labels[first],
        positions=outputs.positions[first] // views,
        untrained=outputs.untrained,
    )


def average_groups(outputs: HeadOutputs, sizes: Sequence[int]) -> HeadOutputs:
    """Average groups of so many consecutive clips to one each. A head counts where it does for any clip of the group.

    >>> log_probs, counted = np.log([[[0.5, 0.5], [0.1, 0.9], [1.0, 1.0]]]), np.array([[True, True, False]])
    >>> three = HeadOutputs(heads=("a",), log_probs=log_probs, counted=counted, labels=np.zeros(3, int),
    ...                     positions=np.arange(3))
    >>> np.exp(average_groups(three, [3]).log_probs).round(6).tolist()
    [[[0.3, 0.7]]]
    """
    starts = np.cumsum([0, *sizes[:-1]])
    counted, log_probs = np.logical_or.reduceat(outputs.counted, starts, axis=1), outputs.log_probs[:, starts]
    for head, group in np.argwhere(counted):
        members = slice(starts[group], starts[group] + sizes[group])
        used = outputs.log_probs[head, members][outputs.counted[head, members]]
        log_probs[head, group] = mean_over_views(used[:, None], multilabel=outputs.several)[0]
    first = {"labels": outputs.labels[starts], "positions": np.arange(len(starts))}
    return replace(outputs, log_probs=log_probs, counted=counted, **first)


def mean_over_views(
    log_probs: Float[np.ndarray, "views clips classes"], *, multilabel: bool
) -> Float[np.ndarray, "clips classes"]:
    """Return the logarithm of the mean probability over views.

    For a single view, the result equals the input to the bit. For a multi-label task, the mean of 1 - p is computed as
    well, so that p close to 1 keeps its digits.

    >>> np.exp(mean_over_views(np.log([[[0.5, 0.5]], [[0.1, 0.9]]]), multilabel=False)).round(6).tolist()
    [[0.3, 0.7]]
    >>> np.exp(mean_over_views(np.log([[[0.5, 0.8]], [[0.1, 0.9]]]), multilabel=True)).round(6).tolist()
    [[0.3, 0.85]]
    """
    values = log_probs.astype(np.float64)
    with np.errstate(invalid="ignore"):  # The mean of NaN is NaN.
        log_sum = np.logaddexp.reduce(values, axis=0)
        if multilabel:
            log_sum_of_complement = np.logaddexp.reduce(log_sigmoid(-logits_of(values)), axis=0)
            return log_sigmoid(log_sum - log_sum_of_complement).astype(log_probs.dtype)
    return (log_sum - np.log(len(values))).astype(log_probs.dtype)


def join_outputs(outputs: Mapping[str, HeadOutputs]) -> HeadOutputs:
    """Combine the heads of several models. Their names become ``<network>/<head>``.

    Raises:
        InputError: The models have outputs for different clips or classes.

    >>> one = HeadOutputs(
    ...     heads=("rgb",), log_probs=np.log([[[0.5, 0.5]]]), counted=np.array([[True]]), labels=np.array([1]),
    ...     positions=np.array([0]))
    >>> join_outputs({"a": one, "b": one}).heads
    ('a/rgb', 'b/rgb')
    """
    if not outputs:
        raise InputError("there is no model to join; give at least one")
    (first_name, first), *others = outputs.items()
    for name, other in others:
        same_clips = np.array_equal(first.labels, other.labels) and np.array_equal(first.positions, other.positions)
        if not same_clips or first.log_probs.shape[2] != other.log_probs.shape[2]:
            raise InputError(
                f"{first_name} and {name} predicted for different clips or classes; join runs of one comparison, which "
                "share the data and the hold-out"
            )
    return HeadOutputs(
        heads=tuple(f"{name}/{head}" for name, network_outputs in outputs.items() for head in network_outputs.heads),
        log_probs=np.concatenate([network_outputs.log_probs for network_outputs in outputs.values()]),
        counted=np.concatenate([network_outputs.counted for network_outputs in outputs.values()]),
        labels=first.labels,
        positions=first.positions,
        untrained=tuple(f"{name}/{head}" for name, joined in outputs.items() for head in joined.untrained),
    )


def save_outputs(path: str, tasks: Mapping[str, Mapping[str, HeadOutputs]]) -> None:
    """Write the outputs of one model, given per task key (`gblend.schemas.heads`) and split."""
    arrays = {
        f"{head_name(key, split)}.{part}": getattr(outputs, part)
        for key, splits in tasks.items()
        for split, outputs in splits.items()
        for part in PARTS
    }
    heads = np.array(next(iter(next(iter(tasks.values())).values())).heads)
    for key, splits in tasks.items():
        if untrained := next(iter(splits.values())).untrained:
            arrays[head_name(key, UNTRAINED)] = np.array(untrained)
    if len(tasks) > 1:
        arrays["tasks"] = np.array(list(tasks))
    directory, _, name = path.rpartition("/")
    with Store(directory or ".").publish([name]) as paths, open(paths[name], "wb") as file:
        np.savez(file, heads=heads, **arrays)


def load_outputs(path: str | os.PathLike[str], task: str = "", *, split: str | None = None) -> dict[str, HeadOutputs]:
    """Read the outputs of one task, per split. Nothing is unpickled.

    Args:
        path: ``predictions.npz`` of a run.
        task: Name of the task; empty if there is only one.
        split: The only split to read. None: all.

    Raises:
        InputError: The file does not exist, or it has no such task.
    """
    try:
        file = open_file(os.fspath(path))
    except FileNotFoundError:
        raise InputError(f"{path} does not exist; is the directory above it a finished run of this version?") from None
    with file, reading(os.fspath(path)), np.load(file, allow_pickle=False) as arrays:
        tasks = arrays["tasks"].tolist() if "tasks" in arrays.files else [""]
        if task not in tasks:
            raise InputError(f"{path} has no task {task!r}; it has {', '.join(tasks) or 'one, without a name'}")
        heads = tuple(arrays["heads"].tolist())
        prefix, suffix = head_name(task, ""), ".labels"
        names = [name for name in arrays.files if name.startswith(prefix) and name.endswith(suffix)]
        splits = [name.removeprefix(prefix).removesuffix(suffix) for name in names]
        untrained = tuple(arrays[prefix + UNTRAINED].tolist()) if prefix + UNTRAINED in arrays.files else ()
        return {
            name: HeadOutputs(
                heads=heads, untrained=untrained, **{part: arrays[f"{prefix}{name}.{part}"] for part in PARTS}
            )
            for name in splits
            if split in (None, name)
        }


def same_labels(outputs: HeadOutputs, labels: Sequence[int | list[int] | None]) -> bool:
    """Return whether a run was scored on clips with these labels in this order.

    >>> outputs = HeadOutputs(
    ...     heads=("rgb",), log_probs=np.log([[[0.9, 0.1], [0.5, 0.5]]]), counted=np.array([[True, False]]),
    ...     labels=np.array([1, -1]), positions=np.arange(2))
    >>> same_labels(outputs, [1, None]), same_labels(outputs, [0, None]), same_labels(outputs, [1])
    (True, False, False)
    """
    if len(labels) != len(outputs.labels) or not np.array_equal(outputs.positions, np.arange(len(labels))):
        return False
    if outputs.several:
        return all(
            of_clip is None or sorted(of_clip) == np.flatnonzero(stored).tolist()  # type: ignore[arg-type]
            for of_clip, stored in zip(labels, outputs.labels, strict=True)
        )
    return outputs.labels.tolist() == [-1 if label is None else label for label in labels]
