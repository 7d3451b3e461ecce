"""Classification tasks, and events. The labels of a task are in the column ``label.<name>``, as indices of its classes.

The tasks are stored as JSON in the schema metadata of the manifest and of every ``clips.arrow``, and in
``dataset.json``, so that every file with labels also has the class names.
"""

import json
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

import pyarrow as pa
from pyarrow.compute import call_function

from gblend.errors import InputError

TaskKind = Literal["single", "multi"]

TASKS_KEY = b"gblend.tasks"
"""Key of the tasks in the schema metadata."""

LABEL_PREFIX = "label."


@dataclass(frozen=True, kw_only=True, slots=True)
class Task:
    """One classification task.

    >>> Task(name="action", kind="single", classes=("noop", "fire")).column
    'label.action'
    """

    name: str
    """Short name without ``/``, for example ``action``, ``verb`` or ``noun``."""
    kind: TaskKind
    """``single``: one class per clip (int32). ``multi``: any number of classes per clip (list<int32>)."""
    classes: tuple[str, ...]
    """Class names. A label is an index into this tuple."""

    def __post_init__(self) -> None:
        if self.kind not in ("single", "multi"):
            raise InputError(f"task {self.name!r} has kind {self.kind!r}; allowed: single, multi")
        if "/" in self.name:
            raise InputError(
                f"task {self.name!r} has a / in its name, which separates task and branch in head names; rename it"
            )
        if not self.classes:
            raise InputError(f"task {self.name!r} has no classes; name at least one")
        repeated = sorted(name for name, count in Counter(self.classes).items() if count > 1)
        if repeated:
            raise InputError(f"task {self.name!r} names the class {repeated[0]!r} twice; class names are unique")

    @property
    def column(self) -> str:
        """Name of the label column."""
        return LABEL_PREFIX + self.name

    @property
    def arrow_type(self) -> pa.DataType:
        """Type of the label column."""
        return pa.int32() if self.kind == "single" else pa.list_(pa.int32())


def label_fields(tasks: tuple[Task, ...]) -> list[pa.Field]:
    """Return the Arrow field of each task's label column. A null label means that the clip is not labelled."""
    return [pa.field(task.column, task.arrow_type) for task in tasks]


def class_names(labels: pa.Array, task: Task) -> pa.Array:
    """Return the class names of labels, or lists of them for a multi-label task.

    >>> class_names(pa.array([[1], None, []]), Task(name="a", kind="multi", classes=("x", "y"))).to_pylist()
    [['y'], None, []]
    """
    classes = pa.array(task.classes)
    if task.kind == "single":
        return classes.take(labels)
    return with_items(labels, classes.take(labels.flatten()))


def with_items(lists: pa.Array, items: pa.Array) -> pa.Array:
    """Return lists of the same lengths, with other items in place of those of ``lists.flatten()``."""
    ends = call_function("cumulative_sum", [lists.value_lengths().fill_null(0).cast(pa.int32())])
    offsets = pa.concat_arrays([pa.array([0], pa.int32()), ends])
    return pa.ListArray.from_arrays(offsets, items, mask=lists.is_null())


def encode_tasks(tasks: tuple[Task, ...]) -> dict[bytes, bytes]:
    """Return schema metadata that holds the tasks."""
    # `asdict` would copy each class name, for every shard.
    values = [{"name": task.name, "kind": task.kind, "classes": task.classes} for task in tasks]
    return {TASKS_KEY: json.dumps(values, sort_keys=True).encode()}


def decode_tasks(metadata: Mapping[bytes, bytes] | None, *, what: str) -> tuple[Task, ...]:
    """Read the tasks from schema metadata. ``what`` names the file in the error.

    >>> decode_tasks(encode_tasks((Task(name="a", kind="single", classes=("x",)),)), what="m")[0].classes
    ('x',)
    """
    if metadata is None or TASKS_KEY not in metadata:
        raise InputError(
            f"{what} does not say which tasks its labels belong to (no schema metadata {TASKS_KEY.decode()!r}); "
            "write it with `gblend manifest`"
        )
    try:
        values = json.loads(metadata[TASKS_KEY])
    except ValueError as error:
        raise InputError(f"{what}: schema metadata {TASKS_KEY.decode()!r} is not JSON ({error})") from None
    return tasks_from_json(values, what=what)


def tasks_from_json(values: Any, *, what: str = "dataset.json") -> tuple[Task, ...]:
    """Read the tasks from JSON values as in ``dataset.json``. ``what`` names the file in errors.

    >>> tasks_from_json([{"name": "a", "kind": "single"}], what="m")
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: m: task 0 must have name, kind and classes (a list of names), got {'name': 'a', 'kind':
    'single'}
    """
    if not isinstance(values, list) or not values:
        raise InputError(f"{what}: tasks must be a list of at least one task, got {values!r:.200}")
    tasks = []
    for index, value in enumerate(values):
        entry = value if isinstance(value, dict) else {}
        classes = entry.get("classes")
        texts: list[Any] = [entry.get("name"), entry.get("kind"), *(classes if isinstance(classes, list) else [None])]
        if not all(isinstance(text, str) for text in texts):
            raise InputError(
                f"{what}: task {index} must have name, kind and classes (a list of names), got {value!r:.200}"
            )
        try:
            tasks.append(Task(name=texts[0], kind=texts[1], classes=tuple(texts[2:])))
        except ValueError as error:
            raise InputError(f"{what}: {error}") from None
    if len({task.name for task in tasks}) < len(tasks):
        raise InputError(f"{what}: two tasks have the same name: {', '.join(task.name for task in tasks)}")
    return tuple(tasks)


@dataclass(frozen=True, kw_only=True, slots=True)
class Event:
    """One class during one span of a recording. Several at once are several events."""

    file: str
    """Path of the recording, as the annotations or the user name it."""
    start_s: float
    """First moment."""
    end_s: float
    """First moment after the event."""
    label: str
    """Name of the class."""
    probability: float | None = None
    """How sure the model is, on average over the span. None if a person annotated the event."""


NO_EVENT = "none"
"""Class of the clips between events. What a model takes for this class is no event."""

UNCLEAR_EVENT = "?"
"""Label of times in which something happens, but nobody knows what. They are no class, and no time between events."""
