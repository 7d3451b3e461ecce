"""Write CSV in which text stays text, and take that protection off again.

A spreadsheet runs a cell that begins with ``=``, ``+``, ``-`` or ``@`` as a formula, quoted or not. Labels and file
names come from other people, and many YouTube ids begin with a hyphen. Such a cell gets a leading apostrophe. So does
one that only looks escaped, which makes the change reversible.
"""

import csv
import io
import re
from collections.abc import Iterable

FORMULA = re.compile(r"'*(?![+-]\d*\.?\d+\Z)[=+\-@\t\r\n]")
"""Matches the start of a cell that needs an apostrophe. A number with a sign, such as the class -1, needs none."""


def format_csv(rows: Iterable[Iterable[object]]) -> str:
    r"""Return rows as CSV. None is an empty cell.

    >>> format_csv([["file", "class", "score"], ["-0A1.mp4", "=1+1", -0.5], ["a, b.mp4", "-1", None]]).splitlines()
    ['file,class,score', "'-0A1.mp4,'=1+1,-0.5", '"a, b.mp4",-1,']
    """
    return "".join(map(_line, rows))


def _line(row: Iterable[object]) -> str:
    cells = [f"'{cell}" if isinstance(cell, str) and FORMULA.match(cell) else cell for cell in row]
    line = io.StringIO()
    # With a plain newline as terminator, early Python 3.11 leaves a carriage return unquoted, where a row would end.
    csv.writer(line).writerow(cells)  # noqa: TID251
    return line.getvalue().removesuffix("\r\n") + "\n"


def unescaped(row: list[str]) -> list[str]:
    """Return the cells of a row without the apostrophes that `format_csv` adds.

    >>> unescaped(["'-0A1.mp4", "''=1+1", "'tis"])
    ['-0A1.mp4', "'=1+1", "'tis"]
    """
    if "'" not in "".join(row):  # Lists have millions of rows, and few of them an apostrophe.
        return row
    return [cell[1:] if cell.startswith("'") and FORMULA.match(cell) else cell for cell in row]
