"""Names of heads. Each branch (one modality, or all of them fused) has one head for every task.

With one task, a head has the name of its branch, such as ``rgb`` or ``fused``. With several tasks, its name is
``<task>/<branch>``. Values that belong to a task are stored by *task key*: the name of the task, or an empty string if
it is the only one. So with several tasks, the name ``fused`` is free for the fused heads of all tasks together.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeVar

from gblend.schemas.task import Task

Value = TypeVar("Value")

FUSED = "fused"
"""Name of the branch that reads all modalities. Every other branch has the name of its modality."""


def tasks_by_key(tasks: Sequence[Task]) -> dict[str, Task]:
    """Return the tasks by task key.

    >>> list(tasks_by_key([Task(name="action", kind="single", classes=("a", "b"))]))
    ['']
    """
    return {"" if len(tasks) == 1 else task.name: task for task in tasks}


def head_name(key: str, branch: str) -> str:
    """Return the name of the head that a branch has for a task.

    >>> head_name("", "rgb"), head_name("verb", "rgb")
    ('rgb', 'verb/rgb')
    """
    return f"{key}/{branch}" if key else branch


def head_names(keys: Iterable[str], branches: Sequence[str]) -> tuple[str, ...]:
    """Return the names of all heads, task by task, with the branches in the given order.

    >>> head_names(["verb", "noun"], ["rgb", "fused"])
    ('verb/rgb', 'verb/fused', 'noun/rgb', 'noun/fused')
    """
    return tuple(head_name(key, branch) for key in keys for branch in branches)


def branch_of(head: str) -> str:
    """Return the branch of a head.

    >>> branch_of("verb/rgb"), branch_of("rgb")
    ('rgb', 'rgb')
    """
    return head.rpartition("/")[2]


def task_key_of(head: str) -> str:
    """Return the task key of a head.

    >>> task_key_of("verb/rgb"), task_key_of("rgb")
    ('verb', '')
    """
    return head.rpartition("/")[0]


def heads_by_task(heads: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Group heads by task key. The order of the heads stays the same.

    >>> heads_by_task(["verb/rgb", "verb/fused", "noun/rgb", "noun/fused"])["noun"]
    ('noun/rgb', 'noun/fused')
    """
    groups: dict[str, list[str]] = {}
    for head in heads:
        groups.setdefault(task_key_of(head), []).append(head)
    return {key: tuple(names) for key, names in groups.items()}


def task_names(heads: Iterable[str]) -> tuple[str, ...]:
    """Return the names of the tasks of some heads; none if there is only one.

    >>> task_names(["verb/rgb", "verb/fused", "noun/rgb"]), task_names(["rgb"])
    (('verb', 'noun'), ())
    """
    return tuple(task for task in heads_by_task(heads) if task)


def branches_of(heads: Iterable[str]) -> tuple[str, ...]:
    """Return the branches of some heads, each once.

    >>> branches_of(["verb/rgb", "verb/fused", "noun/rgb", "noun/fused"])
    ('rgb', 'fused')
    """
    return tuple(dict.fromkeys(map(branch_of, heads)))


def select_task(values: Mapping[str, Value], key: str) -> dict[str, Value]:
    """Select the values of one task from values by head, and return them by branch.

    >>> select_task({"verb/rgb": 1, "noun/rgb": 2, "rgb": 3}, "noun"), select_task({"noun/rgb": 2, "rgb": 3}, "")
    ({'rgb': 2}, {'rgb': 3})
    """
    return {branch_of(head): value for head, value in values.items() if task_key_of(head) == key}
