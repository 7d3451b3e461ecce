"""Recognize what a spreadsheet makes of text when it opens a CSV file: numbers, dates, times and truth values."""

import re
from collections import Counter

MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")

MONTH = rf"(?:{'|'.join(MONTHS)})"

DATE = re.compile(rf"\d\d?[-. ]+{MONTH}(?:-\d+)?|{MONTH}[- ]\d\d|\d+([-/.:])\d\d?\1\d+(?: [ap]m)?")
"""Matches dates and times as spreadsheets write them, in lower case."""

NUMBER = re.compile(r"[+-]?(?:\d+[.,]?\d*|[.,]\d+)(?:e[+-]?\d+)?%?")


def is_converted(before: str, after: str) -> bool:
    """Tell whether two texts are the same value to a spreadsheet, and the second is how it writes that.

    >>> pairs = "1-2 02-Jan,3/4 3/4/2026,MARCH1 1-Mar,01 1,1.10 1.1,2e3 2.00E+03,true TRUE,1:30 01:30:00"
    >>> {is_converted(*pair.split()) for pair in pairs.split(",")}
    {True}
    >>> pairs = "1-2 1-3,0 1,1 01,cat Cat,1-2 few,1-2 05-Mar,02-Jan 1-2,2026-01-02 2026-02-01,room1-2 02-Jan"
    >>> {is_converted(*pair.split()) for pair in pairs.split(",")}
    {False}
    """
    old, new = before.lower(), after.lower()
    if NUMBER.fullmatch(old) and NUMBER.fullmatch(new):
        return (len(new) < len(old) or "e+" in new) and _number(old) == _number(new)
    if DATE.fullmatch(new) and re.fullmatch(rf"(?:[-/.: \d]|{MONTH}[a-z]*+)+", old):
        is_reformatted = re.sub(r"\w", "0", old) != re.sub(r"\w", "0", new)
        return is_reformatted and _fields(old).total() > 1 and _fields(old) <= _fields(new)
    return before != after and old == new and after in ("TRUE", "FALSE")


def _number(text: str) -> float:
    return float(text.replace(",", ".").removesuffix("%")) / (100 if text.endswith("%") else 1)


def _fields(date: str) -> Counter[int]:
    """Return the numbers of a date in any order, and its year without the century."""
    fields = re.findall(rf"\d+|{MONTH}", date)
    return Counter(MONTHS.index(each) + 1 if each in MONTHS else int(each[-2:]) for each in fields)
