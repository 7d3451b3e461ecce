"""The actor that counts attempts. Every row waits for its start, so it is apart from the modules that need Ray Data."""

from collections import Counter, defaultdict
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # Few jobs ask for digests.
    import gblend.pipelines.media.digests
    import gblend.pipelines.media.root


class Attempts:
    """Knows the attempts at each row of a step. An actor on the node of the driver, which ends with it."""

    def __init__(self) -> None:
        self._begun, self._owners = Counter[str](), defaultdict[str, list[str]](list)

    def begin(self, name: str, owner: str | None) -> tuple[int, list[str]]:
        """Count an attempt. Return the number of attempts so far, and the owner files of the earlier ones."""
        self._begun[name] += 1
        self._owners[name] += [owner] if owner else []
        return self._begun[name], [each for each in self._owners[name] if each != owner]

    def count(self, name: str) -> int:
        """Return the number of attempts at a row so far."""
        return self._begun[name]

    def has_begun(self) -> bool:
        """Whether any row has got a worker."""
        return bool(self._owners)

    def forget(self, name: str) -> None:
        """Count from 0 again, after an attempt has succeeded."""
        del self._begun[name]

    def digest(
        self, root: "gblend.pipelines.media.root.MediaRoot", uris: list[str]
    ) -> dict[str, "gblend.pipelines.media.digests.Digest"]:
        """Return the digests that some media files have now, on the driver's node."""
        return root.digests(uris, only_samples=True)
