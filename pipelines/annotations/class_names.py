"""Read lists of classes, and recognize labels that mean the same class, or probably do.

Labels stay the text that users wrote. Only two kinds of difference are removed, because they come from programs: the
accents that macOS stores as separate characters, and the ``.0`` that pandas adds to whole numbers if one is missing.

Copies of a class list have a header, or a number beside each name. Taken as names, these would shift or change every
class, so they are recognized.
"""

import html
import json
import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.notes import SplitNote
from gblend.pipelines.annotations.text_files import (
    BadRow,
    Text,
    csv_rows,
    plain_name,
    read_header,
    text_lines,
    to_columns,
    whole_number,
)
from gblend.schemas.task import Task

WHOLE_NUMBER = r"(-?\d+)([.,]0+)?"

NO_VALUE = r"(?i:nan|nat)|<NA>|#(N/A|NAME\?|REF!|VALUE!|DIV/0!|NULL!|NUM!)"
"""Matches what pandas and spreadsheets write where a value is missing or wrong. ``none`` may be a class."""

JOINED = r",(?=\S)(?!\d{3}\b)|;|^\d+([ #]\d+)+$|\w\w ?# ?[^\W\d]"
"""Matches several labels in one name. ``C#``, ``F#m`` and ``take #2`` are none."""

MAYBE_NO_VALUE = frozenset({"None", "null", "NULL", "NA", "N/A", "n/a", "?"})
"""Class names that may stand for a missing label."""


def class_names(labels: Iterable[str]) -> dict[str, str]:
    r"""Map every different label to the name of its class.

    >>> class_names(["2.0", "10", "3.0"])
    {'2.0': '2', '10': '10', '3.0': '3'}
    >>> class_names(["2.0", "dog"]), len(set(class_names(["caf\u00e9", "cafe\u0301"]).values()))
    ({'2.0': '2.0', 'dog': 'dog'}, 1)
    >>> class_names(["1,0", "2,0"]), class_names(["1,0", "1"])  # Beside a plain number, it is no decimal comma.
    ({'1,0': '1', '2,0': '2'}, {'1,0': '1,0', '1': '1'})
    """
    labels = list(labels)
    numbers = [re.fullmatch(WHOLE_NUMBER, label, re.ASCII) for label in labels]
    if all(numbers) and len({"," in label for label in labels}) < 2:
        return {label: number[1] for label, number in zip(labels, numbers, strict=True) if number}
    by_composed: dict[str, list[str]] = {}
    for label in labels:
        by_composed.setdefault(" ".join(unicodedata.normalize("NFC", label).split()), []).append(label)
    # A label with a single spelling stays as it is, so that class names do not depend on this function.
    return {
        label: composed if len(spellings) > 1 or len(label.splitlines()) > 1 else label
        for composed, spellings in by_composed.items()
        for label in spellings
    }


def spellings(names: Sequence[str]) -> tuple[list[str], list[int]]:
    r"""Return all ways to store the names of a class list, and the position of the name for each.

    >>> [ascii(name) for name in spellings(["dog", "caf\u00e9"])[0]], spellings(["dog", "caf\u00e9"])[1]
    (["'dog'", "'caf\\xe9'", "'cafe\\u0301'"], [0, 1, 1])
    """
    positions = {name: at for at, name in enumerate(names)}
    for form in ("NFC", "NFD"):
        for at, name in enumerate(names):
            if not name.isascii():
                positions.setdefault(unicodedata.normalize(form, name), at)
            elif name.isdigit():
                positions.setdefault(f"{name}.0", at)
    return list(positions), list(positions.values())


def class_notes(task: Task, clips: Mapping[str, Mapping[str, int]], *, is_official: bool = False) -> list[str]:
    """Return notes about classes that look alike, and about names that may stand for several labels or for none.

    ``clips`` has the number of clips of each class, by split. Official annotations have no cells to correct.

    >>> class_notes(Task(name="a", kind="single", classes=("Dog", "dog", "NULL")), {})
    ["classes 'Dog' and 'dog' of a look alike; merge them if they are one",
     "'NULL' is taken as a class of a; leave the cell empty if the label is missing"]
    >>> class_notes(Task(name="a", kind="single", classes=("0.13", "0.5", "1")), {})
    ['each number in a is a class of its own, such as 0.13; gblend learns no amounts, so write ranges such as low and
     high']
    """
    amounts = [name for name in task.classes if re.fullmatch(r"-?\d*[.,]\d*[1-9]\d*", name, re.ASCII)]
    if len(task.classes) > 2 and 2 * len(amounts) > len(task.classes):
        return [
            f"each number in {task.name} is a class of its own, such as {amounts[0]}; gblend learns no amounts, so "
            "write ranges such as low and high"
        ]
    notes = []
    if len(task.classes) == 1:
        notes.append(f"{task.name} has a single class, {task.classes[0]!r}, so there is nothing to learn")
    joined = _joined_names(task.classes)
    if joined:
        more = f", as are {len(joined) - 1} other names" if len(joined) > 1 else ""
        notes.append(f"{joined[0]!r} is taken as one class of {task.name}{more}; separate several labels by '|'")
    counted = {name for of_split in clips.values() for name in of_split}
    unseen = sorted(counted - clips["train"].keys()) if "train" in clips else []
    first: dict[str, str] = {}
    for name in task.classes:
        other = first.setdefault(folded(name), name)
        if other != name and name not in joined:
            notes.append(f"classes {other!r} and {name!r} of {task.name} look alike; merge them if they are one")
        if name not in unseen and (name in MAYBE_NO_VALUE or (name == "-1" and len(task.classes) > 2)):
            notes.append(f"{name!r} is taken as a class of {task.name}; leave the cell empty if the label is missing")
    if unseen:
        remedy = "" if is_official else "; if a name means that the label is unknown, leave the cell empty"
        notes.append(SplitNote(f"no training clip has these classes of {task.name}: {shorten(unseen)}{remedy}"))
    return notes


def _joined_names(names: Sequence[str]) -> list[str]:
    """Return the names that are probably several labels.

    Official names have commas, but a space after each, and hardly ever semicolons. Few have a part in common.

    >>> _joined_names(["dog", "cat", "dog, cat", "dog;cow", "dog and cat", "bee,fly", "3 1", "cat food"])
    ['dog, cat', 'dog;cow', 'dog and cat', 'bee,fly', '3 1']
    >>> _joined_names(["Drum, Music", "Guitar, Music", "Siren, Alarm"]), _joined_names(["pigeon, dove", "1,500 m"])
    (['Drum, Music', 'Guitar, Music'], [])
    """
    classes = frozenset(names)
    joined = {name for name in names if re.search(JOINED, html.unescape(name))}
    for words in (r" and ", r" "):  # A line break in a cell has become a space.
        joined |= {name for name in names if len(parts := re.split(words, name)) > 1 and classes.issuperset(parts)}
    for sign in ",;/+&|#":
        parts = {name: {part.strip() for part in name.split(sign)} - {""} for name in names if sign in name}
        parts = {name: each for name, each in parts.items() if len(each) > 1}
        joined |= {name for name, each in parts.items() if each <= classes}
        others = {name: each for name, each in parts.items() if name not in joined}
        counts = Counter(part for each in others.values() for part in each)
        sharing = {name for name, each in others.items() if any(counts[part] > 1 for part in each)}
        joined |= sharing if 2 * len(sharing) > len(others) else set()
    return [name for name in names if name in joined]


def folded(name: str) -> str:
    """Return a name without what people do not see or often write differently. A sign before or behind it counts.

    >>> folded("Dog_Bark "), folded("01"), folded("1.0"), folded("-1")
    ('dog bark', '1', '1', '-1')
    """
    visible = (char for char in unicodedata.normalize("NFKC", name).casefold() if unicodedata.category(char) != "Cf")
    text = re.sub(r"(?<=\w)[\s_-]+(?=\w)|[\s_]+", " ", "".join(visible)).strip(" .") or name
    return re.sub(r"^0+(?=\d)|[.,]0+$", "", text) if re.fullmatch(r"\d+([.,]\d+)?", text, re.ASCII) else text


HEADERS = frozenset(
    {"name", "names", "label", "labels", "class", "classes", "category", "categories", "classname", "labelname"}
    | {"displayname", "action", "actions", "actionname", "activity", "event", "events", "eventname", "sport", "sound"}
)
"""Plain names of the column of class names."""

NUMBERED = (r"(?P<index>\d+)(?:\s*[,;:]\s*|\s+)(?P<name>.+)", r"(?P<name>.+?)\s*[,;\t]\s*(?P<index>\d+)")
"""Match a class with its index before or after it."""


def read_small_table(text: Text, *, what: str) -> tuple[list[str], list[dict[str, str]]]:
    r"""Return the header of a small CSV file, and a dictionary for each row by plain column name (`plain_name`).

    >>> read_small_table("Class ID,Source\n0,tap\n", what="nouns.csv")
    (['Class ID', 'Source'], [{'classid': '0', 'source': 'tap'}])
    """
    rows = csv_rows(text, what=what)
    header = read_header(rows)
    names = [plain_name(name) for name in header]
    bad: list[BadRow] = []
    table = to_columns(rows, names, what=what, source=0, bad=bad)
    if bad:
        raise InputError(str(bad[0]))
    return header, table.select(range(table.num_columns - 2)).to_pylist()  # Without the file and the line.


def class_list(text: Text, *, what: str, labels: Callable[[], Iterable[str]] = tuple) -> tuple[str, ...]:
    r"""Read class names from a file with one name per line, in the order of the class indices.

    A header is skipped. Lines may have the index before or after the name, and the file may be a JSON list or map.

    >>> class_list("abseiling\nair drumming\n", what="label_map.txt")
    ('abseiling', 'air drumming')
    >>> class_list("id,name\n1,air drumming\n0,abseiling\n", what="labels.csv")
    ('abseiling', 'air drumming')
    """
    return tuple(class_numbers(text, what=what, first=0, labels=labels))


def class_numbers(text: Text, *, what: str, first: int, labels: Callable[[], Iterable[str]] = tuple) -> dict[str, int]:
    r"""Return the classes of `class_list` with the numbers that annotations have for them.

    They count from ``first``, unless the list is of a subset whose classes have kept their numbers. If the
    ``labels`` of the annotations are whole lines, such as "100 m sprint", these numbers are parts of the names.

    >>> class_numbers("9 dunk\n3 archery\n", what="classInd.txt", first=1)
    {'archery': 3, 'dunk': 9}
    """
    lines = [line for _, line in text_lines(text, what=what)]
    if lines and lines[0][0] in "[{":
        by_index = _json_names("\n".join(lines), what)
    else:
        if lines and (lines[0].startswith("#") or set(map(plain_name, re.split("[,;\t]", lines[0]))) & HEADERS):
            lines = lines[1:]
        by_index = _numbered_names(lines)
        whole = [*map(_unquoted, lines)]
        if not by_index or (_has_gaps(by_index) and not set(whole).isdisjoint(labels())):
            by_index = dict(enumerate(whole))
    names = check_classes([*by_index.values()], what=what)
    numbers = by_index if _has_gaps(by_index) else range(first, first + len(names))
    return dict(zip(names, numbers, strict=True))


def by_class_number(table: Sequence[dict[str, str]], column: str, *, what: str) -> dict[int, dict[str, str]]:
    """Return the rows of a `read_small_table` of classes in the order of their numbers, which may have gaps."""
    rows = {}
    for row in table:
        number = whole_number(row[column])
        if number is None or number in rows:
            raise InputError(
                f"{what}: each class needs a number of its own, got {row[column]!r}; take the original file"
            )
        rows[number] = row
    return dict(sorted(rows.items()))


def check_classes(names: Sequence[str], *, what: str) -> tuple[str, ...]:
    """Return the class names as a tuple. It is an error if there are none or if a name is repeated."""
    if not names:
        raise InputError(f"{what} names no class")
    for name, count in Counter(names).items():
        if count > 1:
            raise InputError(f"{what} names the class {name!r} twice; class names are unique")
    return tuple(names)


def _numbered_names(lines: Sequence[str]) -> dict[int, str]:
    """Return the names in the order of their indices; none unless every line has an index of its own."""
    readings = []
    for pattern in NUMBERED:
        matches = [re.fullmatch(pattern, line, re.ASCII) for line in lines]
        by_index = {int(match["index"]): match["name"].strip("\"' ") for match in matches if match}
        needs_numbers = _has_gaps(by_index) and len({*by_index.values()}) < len(lines)  # As "100 m" and "200 m" do.
        if len(by_index) == len(lines) and not needs_numbers:
            readings.append(dict(sorted(by_index.items())))
    return min(readings, key=_has_gaps, default={})


def _has_gaps(indices: Collection[int]) -> bool:
    return sorted(indices) not in ([*range(len(indices))], [*range(1, len(indices) + 1)])


def _unquoted(line: str) -> str:
    return line[1:-1].replace('""', '"') if re.fullmatch(r'".*"', line, re.DOTALL) else line


def _json_names(text: str, what: str) -> dict[int, str]:
    """Return the class names by index, of a JSON list, a map from name to index, or a map from index to name."""
    try:
        content = json.loads(text)
    except ValueError as error:
        raise InputError(f"{what} is not JSON: {error}") from None
    if isinstance(content, dict):
        pairs = content.items() if all(str(key).isdigit() for key in content) else ((v, k) for k, v in content.items())
        if names := _numbered_names([f"{index} {name}" for index, name in pairs]):
            return names
    if not isinstance(content, list) or not all(isinstance(name, str) for name in content):
        raise InputError(f"{what} is neither a JSON list of names nor a map between names and indices")
    return dict(enumerate(content))
