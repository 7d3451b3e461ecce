"""Decode users' JSON, such that every fault is a ``ValueError``, and Arrow can store every string."""

import json
import re
from typing import Any

_ESCAPES = re.compile(r"\\\\|\\ud[89ab]\w\w\\ud[c-f]\w\w|(\\ud[89a-f]\w\w)", re.IGNORECASE)


class _Decoder(json.JSONDecoder):
    def raw_decode(self, s: str, idx: int = 0) -> tuple[Any, int]:
        try:
            return super().raw_decode(s, idx)
        except RecursionError:
            raise ValueError("it is nested too deeply") from None


DECODER = _Decoder()


def without_lone_surrogates(text: str) -> str:
    r"""Replace each half of a character, which JavaScript writes when it cuts a text, by the replacement character.

    >>> print(without_lone_surrogates(r"\ud83d\ude00 \ud83d \\ud83d"))
    \ud83d\ude00 \ufffd \\ud83d
    """
    return _ESCAPES.sub(lambda escape: r"\ufffd" if escape[1] else escape[0], text)


def parse_json(text: str) -> Any:
    """Return the value of a JSON text."""
    return DECODER.decode(without_lone_surrogates(text))
