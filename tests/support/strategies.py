"""Hypothesis strategies that several property-based tests share."""

import re

from hypothesis import strategies as st

ODD_TOKENS = [
    "",
    "-1",
    "0",
    "1e999",
    "9" * 400,
    "9" * 5000,
    "NaN",
    "Infinity",
    "null",
    "true",
    "None",
    "[]",
    "{}",
    '""',
    "²",
    "٣",
]
ODD_TOKENS += ["\n", "\r", "\0", "\t", '"', ",", "(", "[" * 3000, "[{}]", "{[]}", '"\\ud800"', "-->", "**", "b''", "1j"]

JSON_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=5,
)


@st.composite
def edited(draw, text):
    """A valid text in which a few tokens are replaced. Wholly random text would rarely pass a parser's first check."""
    tokens = re.findall(draw(st.sampled_from([r"[\w.]+|\W", r'"[^"]*"|\[[^][]*\]|[\w.]+|\W'])), text)
    for _ in range(draw(st.integers(1, 3))):
        new = st.sampled_from(ODD_TOKENS) | st.sampled_from(tokens) | st.text(max_size=4)
        tokens[draw(st.integers(0, len(tokens) - 1))] = draw(new)
    return "".join(tokens[: draw(st.sampled_from([None, None, None, len(tokens) // 2]))])
