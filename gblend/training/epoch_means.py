"""Means over the steps of an epoch, for ``history.jsonl``."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from torch import Tensor


@dataclass(kw_only=True)
class EpochMeans:
    """Running means by name. Tensors are summed on their device, so that no step waits for a GPU.

    >>> means = EpochMeans()
    >>> means.add({"a": 1.0, "b": 4.0})
    >>> means.add({"a": 2.0})
    >>> means.values()
    {'a': 1.5, 'b': 4.0}
    """

    sums: dict[str, float | Tensor] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)

    def add(self, values: Mapping[str, float | Tensor]) -> None:
        """Count one more number for each of these names."""
        for name, value in values.items():
            number = value.detach().double().reshape(()) if isinstance(value, Tensor) else float(value)
            self.sums[name] = self.sums.get(name, 0.0) + number
            self.counts[name] = self.counts.get(name, 0) + 1

    def clear(self) -> None:
        """Start a new epoch."""
        self.sums, self.counts = {}, {}

    def values(self) -> dict[str, float]:
        """Return the means so far."""
        return {name: float(total) / self.counts[name] for name, total in self.sums.items()}

    def state_dict(self) -> dict[str, dict]:
        """Return the fields as plain numbers."""
        return {"sums": {name: float(total) for name, total in self.sums.items()}, "counts": dict(self.counts)}
