"""A sequence of strings that stays in Arrow's memory, so that two million of them are no Python objects."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Int

from gblend.schemas.tables import pc

CHUNK_ROWS = 2**16
"""Number of values that are Python objects at a time."""


class TextColumn(Sequence[str]):
    """An immutable sequence of strings. It equals a tuple of the same strings.

    >>> column = TextColumn(["b", "a", "b"])
    >>> column[1], column.take(np.array([2, 0])) == ("b", "b"), column.codes().tolist(), column.counts()
    ('a', True, [0, 1, 0], Counter({'b': 2, 'a': 1}))
    """

    def __init__(self, values: Iterable[str] | pa.Array = ()) -> None:
        self.array: pa.Array = values if isinstance(values, pa.Array) else pa.array(list(values), pa.string())

    def __len__(self) -> int:
        return len(self.array)

    def __getitem__(self, at: Any) -> Any:
        return TextColumn(self.array[at]) if isinstance(at, slice) else self.array[at].as_py()

    def __iter__(self) -> Iterator[str]:
        for chunk in slices_of(self.array):
            yield from chunk.to_pylist()

    def __eq__(self, other: object) -> bool:
        if isinstance(other, TextColumn):
            return self.array.equals(other.array)
        return isinstance(other, tuple) and tuple(self) == other

    def __repr__(self) -> str:
        return f"TextColumn({len(self)} values, beginning with {self.array[:5].to_pylist()})"

    def take(self, positions: Int[np.ndarray, " chosen"]) -> "TextColumn":
        """Return the values at some positions."""
        return TextColumn(self.array.take(pa.array(positions, pa.int64())))

    def codes(self) -> Int[np.ndarray, " values"]:
        """Return a number for each value. Different values are numbered in the order of their first appearance."""
        return self.array.dictionary_encode().indices.to_numpy()

    def counts(self) -> Counter[str]:
        """Return how often each value occurs, in the order of first appearance."""
        counts = self.array.value_counts()
        return Counter(dict(zip(counts.field("values").to_pylist(), counts.field("counts").to_pylist(), strict=True)))

    def is_in(self, values: Iterable[str]) -> Bool[np.ndarray, " values"]:
        """Return the mask of the values that are among some others."""
        others = values if isinstance(values, TextColumn) else TextColumn(values)
        return pc.is_in(self.array, value_set=others.array).to_numpy(zero_copy_only=False)

    def shared_with(self, other: "TextColumn") -> list[str]:
        """Return the different values that both columns have."""
        return self.array.filter(self.is_in(other)).unique().to_pylist()


def slices_of(values: pa.Array) -> Iterator[pa.Array]:
    """Yield an array in slices of limited length."""
    for start in range(0, len(values), CHUNK_ROWS):
        yield values.slice(start, CHUNK_ROWS)
