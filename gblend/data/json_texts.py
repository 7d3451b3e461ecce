"""The text of `json.dumps` for each value of an Arrow array, without making Python objects of them.

Stored hashes are of this text, so it must equal that of `json.dumps` byte for byte.
"""

import json
from collections.abc import Sequence

import pyarrow as pa

from gblend.schemas.tables import pc
from gblend.schemas.task import with_items

ESCAPED = r'[^ -~]|["\\]'
"""Matches the characters that `json.dumps` escapes."""


def json_texts(values: pa.Array) -> pa.Array:
    """Return the JSON of each value: a string, an integer, null, or a list of these.

    >>> json_texts(pa.array([["a", "é"], None, []])).to_pylist() == [*map(json.dumps, [["a", "é"], None, []])]
    True
    """
    if pa.types.is_list(values.type):
        texts = _between("[", pc.binary_join(with_items(values, json_texts(values.flatten())), ", "), "]")
    elif pa.types.is_integer(values.type):
        texts = values.cast(pa.string())
    else:
        texts = _quoted(values.cast(pa.string()))
    return texts.fill_null("null")


def json_rows(columns: Sequence[pa.Array]) -> pa.Array:
    """Return the JSON of each row, as the list of its values.

    >>> json_rows([pa.array(["a", "b"]), pa.array([1, None])]).to_pylist()
    ['["a", 1]', '["b", null]']
    """
    return _between("[", pc.binary_join_element_wise(*map(json_texts, columns), ", "), "]")


def _quoted(strings: pa.Array) -> pa.Array:
    texts = _between('"', strings, '"')
    needs_escapes = pc.match_substring_regex(strings, ESCAPED).fill_null(False)
    if not needs_escapes.true_count:
        return texts
    distinct = strings.filter(needs_escapes).dictionary_encode()  # Class names repeat.
    escaped = pa.array([*map(json.dumps, distinct.dictionary.to_pylist())], pa.string())
    return pc.replace_with_mask(texts, needs_escapes, escaped.take(distinct.indices))


def _between(opening: str, texts: pa.Array, closing: str) -> pa.Array:
    return pc.binary_join_element_wise(opening, texts, closing, "")
