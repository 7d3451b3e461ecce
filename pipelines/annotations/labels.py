"""Convert label cells, as people and programs write them, to class indices.

Cells may hold several labels, or none. They become text in which `LABEL_SEPARATOR` separates the labels: lists of JSON,
Python and NumPy, answers of annotation tools such as ``{"choices": ["dog", "cat"]}``, and lists with a 1 for each class
that the clip shows.
"""

import ast
import json
import math
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from decimal import Decimal
from typing import Any, Literal

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.class_names import class_names, spellings
from gblend.pipelines.annotations.columns import empty_to_null, pc, to_array, to_mask
from gblend.pipelines.annotations.table import AnnotationRows, Labels
from gblend.schemas.task import Task


def single_labels(
    rows: AnnotationRows,
    column: str,
    task: str,
    *,
    classes: Sequence[str] | None = None,
    keys: Sequence[str] | None = None,
    where: str = "the class list",
) -> Labels:
    """Convert a column with one label per cell, and reject rows with others.

    ``classes`` are by default the labels of the good rows, sorted. ``keys`` are what the cells contain for each class;
    by default its name. ``where`` names the list of classes.
    """
    text = empty_to_null(rows[column])
    if classes is None:
        rows.check_bad_rows()
        classes, key_set, codes = _classes_of(text.filter(pa.array(rows.good)), task)
    else:
        key_set, codes = _key_set(keys or classes)
    index = codes.take(pc.index_in(text, key_set))
    rows.reject_unknown(column, pc.and_(pc.is_valid(text), pc.is_null(index)), classes, where=where)
    return Labels(task=Task(name=task, kind="single", classes=tuple(classes)), column=index)


def multi_labels(
    rows: AnnotationRows,
    column: str,
    task: str,
    *,
    separator: str,
    kind: Literal["multi", "auto"],
    classes: Sequence[str] | None = None,
    keys: Sequence[str] | None = None,
    where: str = "the class list",
    dropped: Collection[str] = (),
) -> Labels:
    """Convert a column with any number of labels per cell. The list of classes is given as for `single_labels`.

    The kind ``multi`` makes a multi-label task. ``auto`` does so only if a cell has several labels, or is `NO_CLASS`.
    The ``dropped`` labels are no classes, and make no row bad.
    """
    chunks = _split_cells(rows[column], separator)
    if classes is None:
        rows.check_bad_rows()
        good_labels = [labels.filter(pa.array(rows.good[positions])) for positions, labels in chunks]
        classes, key_set, code_of_key = _classes_of(pa.chunked_array(good_labels, pa.string()), task)
        chunks = _split_cells(rows[column], separator)
    else:
        key_set, code_of_key = _key_set(keys or classes)
    position_chunks, code_chunks = [np.empty(0, np.int64)], [np.empty(0, np.int32)]
    unknown = np.zeros(len(rows.good), bool)
    for positions, labels in chunks:
        index = pc.index_in(labels, key_set)
        known = to_mask(pc.is_valid(index))
        is_dropped = to_mask(pc.is_in(labels, pa.array([*dropped], pa.string())))
        unknown[positions[~known & ~is_dropped]] = True
        positions, codes = positions[known], code_of_key.take(index.drop_null()).to_numpy()
        # A label that is repeated in a cell counts once.
        _, first = np.unique(positions * len(key_set) + codes, return_index=True)
        first.sort()
        position_chunks.append(positions[first])
        code_chunks.append(codes[first])
    rows.reject_unknown(column, unknown, classes, where=where)
    positions, codes = np.concatenate(position_chunks), np.concatenate(code_chunks)
    counts = np.bincount(positions, minlength=len(rows.good))
    no_class = to_mask(pc.equal(rows[column], NO_CLASS))
    if kind == "auto" and (counts[rows.good] <= 1).all() and not no_class[rows.good].any():
        single = np.zeros(len(counts), np.int32)
        single[positions] = codes
        single_task = Task(name=task, kind="single", classes=tuple(classes))
        return Labels(task=single_task, column=pa.array(single, pa.int32(), mask=counts == 0))
    offsets = np.concatenate([[0], np.cumsum(counts)]).astype(np.int32)
    lists = pa.ListArray.from_arrays(
        pa.array(offsets), pa.array(codes, pa.int32()), mask=pa.array((counts == 0) & ~no_class)
    )
    return Labels(task=Task(name=task, kind="multi", classes=tuple(classes)), column=lists)


def count_labels(cells: Any, *, separator: str) -> Counter[str]:
    """Count how often each label occurs in a column with any number of labels per cell.

    >>> count_labels(pa.chunked_array([["a, b", "", "a"]]), separator=",")
    Counter({'a': 2, 'b': 1})
    """
    counts = Counter[str]()
    for _, labels in _split_cells(cells, separator):
        counts.update({each["values"]: each["counts"] for each in pc.value_counts(labels).to_pylist()})
    return counts


def absent_classes(labels: Labels) -> list[str]:
    """Return a note about classes that no row has. The class list may have a header, or be a wrong one."""
    column = to_array(labels.column)
    codes = (column.flatten() if labels.task.kind == "multi" else column).drop_null().to_numpy()
    counts = np.bincount(codes, minlength=len(labels.task.classes))
    absent = [labels.task.classes[code] for code in np.flatnonzero(counts == 0)]
    if not absent:
        return []
    names = ", ".join(absent[:3]) + (", ..." if len(absent) > 3 else "")
    return [f"{len(absent)} of the {len(counts)} classes in the list occur in no row: {names}"]


def _split_cells(column: Any, separator: str) -> Iterator[tuple[np.ndarray, Any]]:
    """Yield the labels in every chunk of a column, with the row position of each label."""
    first_row = 0
    for chunk in column.chunks:
        lists = pc.split_pattern(chunk, separator)
        positions = pc.list_parent_indices(lists).to_numpy().astype(np.int64) + first_row
        labels = pc.utf8_trim_whitespace(pc.list_flatten(lists))
        not_blank = to_mask(pc.invert(pc.is_in(labels, pa.array(["", NO_CLASS]))))
        yield (positions, labels) if not_blank.all() else (positions[not_blank], labels.filter(pa.array(not_blank)))
        first_row += len(chunk)


def _key_set(keys: Sequence[str]) -> tuple[pa.Array, pa.Array]:
    """Return the texts that stand for the classes of a list, and the class index of each."""
    texts, codes = spellings(keys)
    return pa.array(texts, pa.string()), pa.array(codes, pa.int32())


def _classes_of(labels: Any, task: str) -> tuple[list[str], pa.Array, pa.Array]:
    """Return the sorted classes of the labels that occur, the different labels, and the class index of each."""
    names = class_names(pc.unique(labels.drop_null()).to_pylist())
    if not names:
        raise InputError(f"task {task!r} has no label in any row")
    classes = _sorted_classes(set(names.values()))
    code_by_class = {name: code for code, name in enumerate(classes)}
    codes = [code_by_class[name] for name in names.values()]
    return classes, pa.array(list(names), pa.string()), pa.array(codes, pa.int32())


def _sorted_classes(names: set[str]) -> list[str]:
    if all(name.removeprefix("-").isascii() and name.removeprefix("-").isdigit() for name in names):
        return sorted(names, key=lambda name: (Decimal(name), name))  # `int` refuses over 4,300 digits.
    return sorted(names)


LABEL_SEPARATOR = "|"
"""Separator of several labels in a cell."""

NO_CLASS = "[]"
"""Cell of a clip that shows none of the classes. An empty cell means that its labels are unknown."""

LIST_TEXT = r"^[\[({].*[\])}]$"
"""Matches text that may be a list."""

NUMPY_ITEM = r"'([^']*)'|\"([^\"]*)\"|([+-]?\d+\.?\d*|True|False)"
NUMPY_LIST = rf"\[\s*(?:{NUMPY_ITEM})(?:\s+(?:{NUMPY_ITEM}))*\s*\]"
"""Matches a list as NumPy prints it: without commas. Python would join its strings to one."""

FLAGS = r"(?i)(0|1)(\.0+)?|true|false"
NUMBERS = r"[+-]?\d+(\.\d*)?([eE][+-]?\d+)?"


def join_labels(value: Any) -> str:
    """Return a value of a label column as a cell. Missing values of JSON and of Python are empty.

    >>> join_labels(["dog", 2]), join_labels([]), join_labels({"choices": ["dog"]}), join_labels(float("nan"))
    ('dog|2', '[]', 'dog', '')
    """
    if isinstance(value, dict):
        value = _answer(value)
    if not isinstance(value, list | tuple | set):
        return cell_text(value)
    labels = [cell_text(each) for each in value]
    for label in labels:
        if LABEL_SEPARATOR in label:
            raise InputError(f"has the label {label!r}, and {LABEL_SEPARATOR!r} separates labels; rename the class")
    return LABEL_SEPARATOR.join(sorted(labels) if isinstance(value, set) else labels) if labels else NO_CLASS


def _answer(answers: dict[str, Any]) -> Any:
    """Return the labels that an annotation tool stores by name: what is written there, or the names of ticked boxes.

    >>> _answer({"dog": True, "cat": False}), _answer({"dog": 1, "cat": 1}), _answer({"animal": "dog"}), _answer({})
    (['dog'], ['dog', 'cat'], ['dog'], None)
    """
    given = {name: value for name, value in answers.items() if value is not None}
    if not given:
        return None
    (name, value), *others = given.items()
    if all(isinstance(each, bool) or (others and each in (0, 1)) for each in given.values()):
        return [name for name, ticked in given.items() if ticked]
    if others:
        raise InputError(f"has several answers, {json.dumps(given, default=str)[:60]}; write a column for each")
    if isinstance(value, int | float):
        raise InputError(f"has {json.dumps(given)[:60]}, whose class can be {name!r} or {value}; write the class alone")
    return value if isinstance(value, list) else [value]


def cell_text(value: Any) -> str:
    """Return a value of JSON or Python as a text cell."""
    if value is None or (isinstance(value, float) and math.isnan(value)):
        return ""
    if not isinstance(value, str | int | float):
        raise InputError(f"must be text or a number, got {json.dumps(value, default=str)[:60]}")
    return str(value)


def read_lists(cells: Any) -> Any:
    """Replace lists as text by their labels, in a column of cells. Text that is no list stays.

    >>> read_lists(pa.chunked_array([["['a' 'b']", '["a"]', "(a)", "{'x': [1, 2]}"]])).to_pylist()
    ['a|b', 'a', '(a)', '1|2']
    """
    is_list = pc.match_substring_regex(cells, LIST_TEXT)
    if not pc.any(is_list).as_py():
        return cells
    texts = pc.unique(cells.filter(is_list))
    labels = pa.array([_read_list(text) for text in texts.to_pylist()], pa.string())
    return pc.coalesce(labels.take(pc.index_in(cells, value_set=texts)), cells)


def _read_list(text: str) -> str:
    if re.fullmatch(NUMPY_LIST, text):
        return join_labels([one or other or number.rstrip(".") for one, other, number in re.findall(NUMPY_ITEM, text)])
    for read in (json.loads, ast.literal_eval):
        try:
            value = read(text)
            return join_labels(value) if isinstance(value, list | tuple | set | dict) else text
        except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
            continue
    return text


def read_flags(cells: Any, *, column: str) -> tuple[Any, list[str], list[str]]:
    """Replace lists that have a 1 for each class that the clip shows, and a 0 for the others, by the class numbers.

    Returns the cells, the classes, and the cells that are no such list. Classes are empty if the column has other
    labels. Lists with other values for each class are an `InputError`. Class numbers are no such values, because no
    list repeats one.

    >>> cells, classes, odd = read_flags(pa.chunked_array([["0|1|1", "", "0|0|0", "1|0"]]), column="label")
    >>> cells.to_pylist(), classes, odd
    (['1|2', '', '[]', ''], ['0', '1', '2'], ['1|0'])
    >>> read_flags(pa.chunked_array([["1|0", "0|1", "2"]]), column="label")[0].to_pylist()
    ['0', '1', '']
    """
    clips = {each["values"]: each["counts"] for each in pc.value_counts(cells).to_pylist()}
    lists = {text: text.split(LABEL_SEPARATOR) for text in clips if text and text != NO_CLASS}
    if all(len(each) < 2 for each in lists.values()):
        return cells, [], []
    values = {value for each in lists.values() for value in each}
    known = {value for value in values if re.fullmatch(FLAGS, value)}
    widths = Counter(len(each) for each in lists.values() if known.issuperset(each))
    width = max(widths, key=lambda width: (widths[width], width), default=0)
    flags = {text: each for text, each in lists.items() if len(each) == width and known.issuperset(each)}
    odd = [text for text in lists if text not in flags]
    if odd:
        # Class numbers neither repeat in a list, nor come in another order in the next one.
        repeating = any(len(set(each)) < width for each in flags.values())
        reordered = len(set(map(frozenset, flags.values()))) < len(flags)
        if not (repeating or reordered) or sum(clips[text] for text in odd) > sum(clips[text] for text in flags):
            if len(set(map(len, lists.values()))) == 1 and all(re.fullmatch(NUMBERS, value) for value in values):
                _refuse_amounts(list(lists.values()), column=column)
            return cells, [], []
    named = dict.fromkeys(odd, "")
    for text, each in flags.items():
        named[text] = join_labels([place for place, flag in enumerate(each) if flag.lower().startswith(("1", "true"))])
    numbers = pa.array(list(named.values()), pa.string()).take(pc.index_in(cells, value_set=pa.array(list(named))))
    return pc.coalesce(numbers, cells), [str(place) for place in range(width)], odd


def _refuse_amounts(lists: list[list[str]], *, column: str) -> None:
    """Raise `InputError` if a list repeats a number or has a fraction, as lists of class numbers never do."""
    for each in lists:
        if len(set(each)) < len(each) or not all(float(value).is_integer() for value in each):
            raise InputError(
                f"{column} has lists of numbers such as {', '.join(each)[:60]}, which are no class numbers; write the "
                "classes that a clip shows, or a list with 1 for these and 0 for the others"
            )
