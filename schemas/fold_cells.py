"""Cells such as ``NA`` in a column of folds, with which R, pandas and spreadsheets write a missing value."""

import re

import pyarrow as pa

from gblend.schemas.tables import pc

NO_FOLD = re.compile(r"\s*(|na|#?n/a|<na>|nan|null|none|\\N|[-?.])\s*", re.IGNORECASE)

SPREADSHEET_ERROR = re.compile(r"\s*(#\S+ ?[!?]|#\w/\w( .*)?|#[^\W\da-z]{2,}|#Error|#{3,}|[^\W\d]+ ?:5\d\d)\s*")
"""Matches ``#REF!``, ``#NAME?`` and ``#N/A``, also in other languages, but not ``#1``."""

FOLD_NAME = re.compile(r"(?i:(?<![a-z])k?fold(?!er))|Fold(?!er)")
"""Matches ``cv_fold`` and ``cvFold``, but neither ``folder`` nor ``scaffold``."""

MAX_NUMBERED_FOLDS = 20


def with_empty_folds(columns: pa.Table) -> pa.Table:
    """Make such cells null in the user's columns that are named like folds, or otherwise have a few whole numbers.

    Among other texts, ``NA`` may be a value, such as North America.

    >>> with_empty_folds(pa.table({"cv": ["1", "NA"], "Fold": ["a", "n/a"], "region": ["EU", "NA"]})).to_pydict()
    {'cv': ['1', None], 'Fold': ['a', None], 'region': ['EU', 'NA']}
    """
    for at, field in enumerate(columns.schema):
        column = columns.column(at)
        if pa.types.is_dictionary(field.type):
            column = column.cast(field.type.value_type)
        if column.type not in (pa.string(), pa.large_string(), pa.float32(), pa.float64()):
            continue
        values = pc.unique(column).drop_null()
        is_named = FOLD_NAME.search(field.name)
        if not is_named and len(values) > MAX_NUMBERED_FOLDS + 1:
            continue
        texts = values.cast(pa.string()).to_pylist()
        is_missing = [bool(NO_FOLD.fullmatch(text)) for text in texts]
        others = [text for text in texts if not NO_FOLD.fullmatch(text)]
        is_numbered = all(map(str.isdigit, others)) and "none" not in texts  # As a count, that word means 0.
        if any(is_missing) and others and (is_named or is_numbered):
            empty = pc.is_in(column, value_set=values.filter(is_missing))
            columns = columns.set_column(at, field.name, pc.if_else(empty, None, column))
    return columns
