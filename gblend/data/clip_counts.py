"""The numbers of clips that decide how long a run takes."""

from collections.abc import Mapping
from dataclasses import dataclass

from gblend.data.run_data import RunData


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipCounts:
    """The sizes of the sets of a `RunData`, under the same names."""

    train: int
    probe_part: int
    train_slice: int
    heldout: int
    splits: Mapping[str, int]

    @classmethod
    def of(cls, data: RunData) -> "ClipCounts":
        """Count the clips."""
        return cls(
            train=len(data.train),
            probe_part=len(data.probe_part or data.train),
            train_slice=len(data.train_slice),
            heldout=len(data.heldout),
            splits={name: len(clips) for name, clips in data.splits.items()},
        )
