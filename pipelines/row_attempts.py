"""The actor that counts attempts. Every row waits for its start, so it is apart from the modules that need Ray Data."""

from collections import Counter
from collections.abc import Sequence


class Attempts:
    """Counts how often the steps of a job began each row. An actor on the node of the driver, which ends with it."""

    def __init__(self, claims: Sequence[str] = ()) -> None:
        self._begun, self._claims, self._has_begun = Counter[str](), claims, False

    def begin(self, name: str) -> tuple[int, Sequence[str]]:
        """Count an attempt. Return the number of attempts so far, and the driver's claims of its outputs."""
        self._begun[name] += 1
        self._has_begun = True
        return self._begun[name], self._claims

    def has_begun(self) -> bool:
        """Whether any row has got a worker."""
        return self._has_begun

    def forget(self, name: str) -> None:
        """Count from 0 again, after an attempt has succeeded."""
        del self._begun[name]
