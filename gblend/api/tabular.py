"""Results that are tables."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar, overload

import pyarrow as pa

if TYPE_CHECKING:
    import pandas

Item = TypeVar("Item")


class Tabular(ABC):
    """A result that converts to a table."""

    @abstractmethod
    def to_arrow(self) -> pa.Table:
        """Return the result as an Arrow table."""

    def to_pandas(self) -> "pandas.DataFrame":
        """Return `to_arrow` as a pandas DataFrame."""
        return self.to_arrow().to_pandas()


class TabularList(Tabular, Sequence[Item]):
    """A list of results that converts to a table."""

    def __init__(self, items: Iterable[Item]) -> None:
        self._items = list(items)

    @overload
    def __getitem__(self, index: int) -> Item: ...
    @overload
    def __getitem__(self, index: slice) -> list[Item]: ...
    def __getitem__(self, index: int | slice) -> Any:
        return self._items[index]

    def __len__(self) -> int:
        return len(self._items)

    def __repr__(self) -> str:
        more = [f"... {len(self) - 10} more"] if len(self) > 10 else []
        return (
            f"{type(self).__name__}([" + "".join(f"\n    {item}," for item in [*map(repr, self[:10]), *more]) + "\n])"
        )
