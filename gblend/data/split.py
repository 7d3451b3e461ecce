"""Opens a split of a dataset: which clips it has, with which labels and modalities, and which of them are left out.

A label is a class, or a list of classes in a multi-label task; null marks an unlabelled clip, and an empty list a clip
that has none of the classes. A clip takes part in the tasks that it has a label for. Clips that could not be stored at
all are in the ledger (`gblend.data.dataset_summary`).
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Float

from gblend.data.clip_index import ClipIndex, read_index
from gblend.data.sorting import sorted_unique
from gblend.errors import InputError, shorten
from gblend.holdout import Label
from gblend.schemas import DatasetInfo, Task
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.tables import pc
from gblend.storage.shard_files import ShardFiles

MODALITY_TEXTS = {"rgb": "frames (rgb)", "logmel": "audio (logmel)", "waveform": "audio (waveform)"}
"""Modalities with another name in sentences."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LeftOut:
    """Stored clips of a split that are not used, or not by one of the tasks, all for the same reason."""

    reason: Literal["unlabelled", "unknown", "unscored", "missing"]
    """No task has a label for them, their classes are unknown to the model, in all tasks or in one, or they lack
    modalities."""
    lacks: tuple[str, ...]
    """The modalities that they lack, or the unknown classes; empty for unlabelled clips."""
    clip_ids: tuple[str, ...]
    """Their ids, in stored order."""
    task: str = ""
    """Key of the task that does not use them, if others do (``unscored``)."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Split:
    """All clips that a dataset holds of a split, those of them to use, and the others by reason."""

    stored: ClipIndex
    clips: ClipIndex
    left_out: tuple[LeftOut, ...]

    def count(self, reason: Literal["unlabelled", "unknown", "missing"]) -> int:
        """Count the clips that are left out for a reason."""
        return sum(len(clips.clip_ids) for clips in self.left_out if clips.reason == reason)


def open_split(
    data: str | ShardFiles,
    info: DatasetInfo,
    split: str,
    modalities: tuple[str, ...],
    *,
    missing: Literal["zero", "drop", "keep"],
    unlabelled: Literal["drop", "keep", "allow"] = "drop",
    fold: str = "",
    clip_ids: Collection[str] | None = None,
    tasks: Mapping[str, Task] | None = None,
) -> Split:
    """Open a split, and leave out the clips that cannot be used. It is an error if none is left.

    With the policy ``zero`` for ``missing`` modalities, a clip needs at least one of them, with ``drop`` all, and with
    ``keep`` none. ``unlabelled`` clips have no label for any task; with ``allow``, all clips may be left out for that.
    ``fold`` is the one to test on, as "COLUMN=VALUE". With ``clip_ids``, the split has these clips, from all splits of
    the dataset. ``tasks`` are those of a model, by key: labels are translated to its classes by their names.
    """
    if clip_ids is None:
        stored = read_index(data, info, split, modalities, fold=fold)
    else:
        stored = _read_clips(data, info, clip_ids, modalities)
    unknown: tuple[LeftOut, ...] = ()
    if tasks is not None:
        stored, unknown = translate_clips(stored, tasks_by_key(info.tasks), tasks)
    opened = choose_clips(stored, missing=missing, unlabelled="keep" if unlabelled == "keep" else "drop")
    if not len(opened.clips) and not (unlabelled == "allow" and not stored.labelled().any()):
        raise InputError(_why_empty(split, opened, unknown, missing))
    return replace(opened, left_out=(*unknown, *opened.left_out))


def _read_clips(
    data: str | ShardFiles, info: DatasetInfo, clip_ids: Collection[str], modalities: tuple[str, ...]
) -> ClipIndex:
    batches = [read_index(data, info, split, modalities).to_arrow() for split in info.splits]
    index = ClipIndex.from_arrow(pa.Table.from_batches(batches).combine_chunks().to_batches()[0])
    is_chosen = index.clip_ids.is_in(clip_ids)
    if not is_chosen.any():
        raise InputError(f"none of the {len(clip_ids)} clips of the run's fold could be stored; see `gblend inspect`")
    return index.take(is_chosen)


def choose_clips(
    stored: ClipIndex, *, missing: Literal["zero", "drop", "keep"], unlabelled: Literal["drop", "keep"]
) -> Split:
    """Leave out the clips that cannot be used. The arguments are those of `open_split`."""
    clips, left_out = stored, []
    if unlabelled == "drop" and not (labelled := stored.labelled()).all():
        ids = tuple(stored.clip_ids.take(np.flatnonzero(~labelled)))
        left_out.append(LeftOut(reason="unlabelled", lacks=(), clip_ids=ids))
        clips = stored.take(labelled)
    if missing != "keep":
        usable = (np.any if missing == "zero" else np.all)(list(clips.present.values()), axis=0)
        if not usable.all():
            left_out += _by_lack(clips.take(~usable))
            clips = clips.take(usable)
    return Split(stored=stored, clips=clips, left_out=tuple(left_out))


def _why_empty(split: str, opened: Split, unknown: Sequence[LeftOut], missing: str) -> str:
    """Explain why no clip of a split can be used, and what to do."""
    names = ", ".join(opened.stored.present)
    if not opened.count("missing"):
        if unknown:
            return f"no clip of split {split!r} has a class that the model knows, only {', '.join(unknown[0].lacks)}"
        return f"no clip of split {split!r} has a label; give labels in the manifest (gblend predict needs none)"
    if missing == "zero":
        return f"no clip of split {split!r} has any of {names}; choose other modalities"
    return f"no clip of split {split!r} has all of {names}; use --missing zero or fewer modalities"


def left_out_notes(
    splits: Mapping[str, Split], tasks: Mapping[str, Task], *, lead: str = "Left out:", by_split: bool = True
) -> tuple[str, ...]:
    """Report which stored clips are not used, why, whether that costs a whole class, and how to keep them.

    Without ``by_split``, the splits are counted together, so that all folds of a dataset get the same notes.
    """
    totals = {name: len(split.stored) + split.count("unknown") for name, split in splits.items()}
    counts: dict[tuple[str, tuple[str, ...], str], dict[str, int]] = {}
    for name, split in splits.items():
        for clips in split.left_out:
            counts.setdefault((clips.reason, clips.lacks, clips.task), {})[name] = len(clips.clip_ids)
    notes = []
    for (reason, lacks, task), of_splits in counts.items():
        if by_split:
            shares = [f"{count} of {totals[name]} {name}" for name, count in of_splits.items()]
        else:
            shares = [f"{sum(of_splits.values())} of {sum(totals.values())}"]
        names = shorten([MODALITY_TEXTS.get(name, name) for name in lacks])
        if reason == "unscored":
            unknown = f"whose classes the model does not know ({names})"
            notes.append(f"{task} is not scored on {', '.join(shares)} clips, {unknown}.")
            continue
        why = {
            "unlabelled": "have no label",
            "unknown": f"are of classes that the model does not know ({names})",
            "missing": f"lack {names}",
        }[reason]
        notes.append(f"{lead} {', '.join(shares)} clips, which {why}.")
    modalities = {name for split in splits.values() for name in split.stored.present}
    if any(reason == "missing" and set(lacks) != modalities for reason, lacks, _ in counts):
        gone = _lost_classes(splits, tasks) if by_split else _wholly_lost_classes(splits.values(), tasks)
        lost = f"So no clip is left of {shorten(gone)}. " if gone else ""
        notes.append(f"{lost}--missing zero keeps clips that lack a modality; --modalities chooses what they need.")
    return tuple(notes)


def untrained_classes(tasks: Mapping[str, Task], counts: Mapping[str, Sequence[int]]) -> dict[str, list[str]]:
    """Return the classes without a training clip, for the task keys that have some."""
    names = {key: [tasks[key].classes[at] for at, count in enumerate(of) if not count] for key, of in counts.items()}
    return {key: classes for key, classes in names.items() if classes}


def untrained_note(task: Task, classes: Sequence[str]) -> str:
    """Report classes that a model never predicts."""
    return f"No clip to train on has these classes of {task.name}: {shorten(classes)}."


def _lost_classes(splits: Mapping[str, Split], tasks: Mapping[str, Task]) -> list[str]:
    """Return the classes that have stored clips but none that is used, with the names of these splits."""
    lost: dict[str, list[str]] = {}
    for name, split in splits.items():
        for key, task in tasks.items():
            stored, used = (
                count_classes(index.labels[key], len(task.classes)) for index in (split.stored, split.clips)
            )
            for class_name, before, now in zip(task.classes, stored, used, strict=True):
                if before and not now:
                    lost.setdefault(class_name, []).append(name)
    return [f"{class_name} ({', '.join(names)})" for class_name, names in lost.items()]


def _wholly_lost_classes(splits: Collection[Split], tasks: Mapping[str, Task]) -> list[str]:
    """Return the classes that have stored clips, but none that any split uses."""
    lost = []
    for key, task in tasks.items():
        stored = np.any([count_classes(split.stored.labels[key], len(task.classes)) for split in splits], axis=0)
        used = np.any([count_classes(split.clips.labels[key], len(task.classes)) for split in splits], axis=0)
        lost += [task.classes[at] for at in np.flatnonzero(stored & ~used)]
    return lost


def translate_clips(
    stored: ClipIndex, tasks: Mapping[str, Task], known: Mapping[str, Task]
) -> tuple[ClipIndex, tuple[LeftOut, ...]]:
    """Translate labels to the classes of a model, and separate the clips that have only other classes.

    Clips that have another class in some tasks only stay, and are named as well. ``tasks`` are those of the clips, and
    ``known`` those of the model, by key.
    """
    own_keys = {key: _own_key(task, tasks, known) for key, task in known.items()}
    own = replace(stored, labels={key: stored.labels[own_key] for key, own_key in own_keys.items()})
    labels = {key: translate_labels(own.labels[key], tasks[own_keys[key]], task) for key, task in known.items()}
    index = replace(stored, labels=labels)

    def classes_of(clips: Bool[np.ndarray, " clips"], keys: Collection[str]) -> tuple[str, ...]:
        names = {
            tasks[own_keys[key]].classes[label]: None
            for key in keys
            for labels_of_clip in own.labels[key].take(pa.array(np.flatnonzero(clips))).to_pylist()
            for label in _as_list(labels_of_clip)
        }
        return tuple(names)

    def ids_of(clips: Bool[np.ndarray, " clips"]) -> tuple[str, ...]:
        return tuple(stored.clip_ids.take(np.flatnonzero(clips)))

    unknown = own.labelled() & ~index.labelled()
    left_out = []
    if unknown.any():
        left_out.append(LeftOut(reason="unknown", lacks=classes_of(unknown, known), clip_ids=ids_of(unknown)))
    for key in known:
        before, after = (each.labels[key].is_valid().to_numpy(zero_copy_only=False) for each in (own, index))
        unscored = before & ~after & ~unknown
        if unscored.any():
            lacks = classes_of(unscored, (key,))
            left_out.append(LeftOut(reason="unscored", lacks=lacks, clip_ids=ids_of(unscored), task=key))
    return index.take(~unknown), tuple(left_out)


def unknown_class_notes(tasks: Mapping[str, Task], known: Mapping[str, Task]) -> tuple[str, ...]:
    """Report which classes a model does not know in clips that it is scored on, because they may have several."""
    several = {key: task for key, task in known.items() if task.kind == "multi"}
    unknown = {
        name: None
        for task in several.values()
        for name in tasks[_own_key(task, tasks, known)].classes
        if name not in task.classes
    }
    if not unknown:
        return ()
    return (f"The model does not know {shorten(list(unknown))}; its scores are about the other classes.",)


def _own_key(task: Task, tasks: Mapping[str, Task], known: Mapping[str, Task]) -> str:
    """Return the key of a model's task among those of the clips. If both have one task, its name does not matter."""
    return next(key for key, own in tasks.items() if own.name == task.name or len(tasks) == len(known) == 1)


def translate_labels(labels: pa.Array, task: Task, known: Task) -> pa.Array:
    """Translate labels of one task to the classes of another by their names. A label of another class becomes null.

    >>> ours, theirs = (Task(name="a", kind="single", classes=classes) for classes in (("x", "y"), ("y", "z")))
    >>> translate_labels(pa.array([0, 1, None], pa.int32()), ours, theirs).to_pylist()
    [None, 0, None]
    """
    if (task.kind, task.classes) == (known.kind, known.classes):
        return labels
    codes = {name: code for code, name in enumerate(known.classes)}
    translated: list[Any] = []
    for label in labels.to_pylist():
        kept = [codes[name] for name in (task.classes[each] for each in _as_list(label)) if name in codes]
        if known.kind == "multi":
            translated.append(None if label is None else kept)
        else:
            translated.append(kept[0] if kept else None)
    return pa.array(translated, known.arrow_type)


def _by_lack(clips: ClipIndex) -> list[LeftOut]:
    """Group clips by the modalities that they lack."""
    ids: dict[tuple[str, ...], list[str]] = {}
    for i, clip_id in enumerate(clips.clip_ids):
        ids.setdefault(tuple(name for name, mask in clips.present.items() if not mask[i]), []).append(clip_id)
    return [LeftOut(reason="missing", lacks=lacks, clip_ids=tuple(of_lack)) for lacks, of_lack in ids.items()]


def label_value(label: int | list[int] | None, task: Task) -> int | Float[np.ndarray, " classes"]:
    """Return a label as training takes it: the class, or 1 for each class of the clip and 0 for the others; -1 if none.

    >>> label_value([2, 0], Task(name="event", kind="multi", classes=("a", "b", "c"))).tolist()
    [1.0, 0.0, 1.0]
    """
    if task.kind == "single":
        assert not isinstance(label, list)
        return -1 if label is None else label
    assert not isinstance(label, int)
    values = np.full(len(task.classes), -1.0 if label is None else 0.0, dtype=np.float32)
    values[label or []] = 1.0
    return values


def label_values(labels: pa.Array, task: Task) -> np.ndarray:
    """Return `label_value` of several clips: int64 (clips), or float32 (clips, classes) for a multi-label task.

    >>> label_values(pa.array([2, None]), Task(name="action", kind="single", classes=("a", "b", "c"))).tolist()
    [2, -1]
    """
    if task.kind == "single":
        return labels.fill_null(-1).to_numpy().astype(np.int64)
    values = np.zeros((len(labels), len(task.classes)), dtype=np.float32)
    values[clips_and_classes(labels)] = 1.0
    values[labels.is_null().to_numpy(zero_copy_only=False)] = -1.0
    return values


def clips_and_classes(labels: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Return the position of the clip and the class, for every label of a task. A repeated label counts once.

    >>> [part.tolist() for part in clips_and_classes(pa.array([[1, 1, 0], None, [2]]))]
    [[0, 0, 2], [0, 1, 2]]
    """
    if not pa.types.is_list(labels.type):
        return np.flatnonzero(labels.is_valid().to_numpy(zero_copy_only=False)), labels.drop_null().to_numpy()
    clips = np.repeat(np.arange(len(labels)), pc.list_value_length(labels).fill_null(0).to_numpy())
    classes = pc.list_flatten(labels).to_numpy()
    bound = int(classes.max(initial=0)) + 1
    return np.divmod(sorted_unique(clips * bound + classes), bound)


def count_classes(labels: pa.Array, classes: int) -> list[int]:
    """Count the clips of every class. In a multi-label task, a clip counts for each of its classes.

    >>> count_classes(pa.array([0, 1, None, 1]), 3), count_classes(pa.array([[0, 1], None, [], [1, 1]]), 3)
    ([1, 2, 0], [1, 2, 0])
    """
    return np.bincount(clips_and_classes(labels)[1], minlength=classes).tolist()


def strata(index: ClipIndex) -> Sequence[int] | Sequence[Collection[Label]]:
    """Return what the clips are stratified by: the class, or with several labels or tasks the set of all labels."""
    columns = {key: column.to_pylist() for key, column in index.labels.items()}
    if all(isinstance(label, int) for label in columns.get("", [None])):
        return columns[""]
    return [
        {(key, label) for key, labels in columns.items() for label in _as_list(labels[clip])}
        for clip in range(len(index))
    ]


def _as_list(label: int | list[int] | None) -> list[int]:
    return [] if label is None else [label] if isinstance(label, int) else label
