"""How work reads a dataset that may have been edited since the work began."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from gblend.schemas.features import FeatureSpec


@dataclass(frozen=True, kw_only=True, slots=True)
class DataBasis:
    """What work took from its dataset when it began, besides the annotations. It is part of ``data_fingerprint``."""

    modalities: tuple[str, ...]
    """The modalities that it reads, also if its settings name none."""
    features: FeatureSpec
    """The features of the dataset. They may have changed since in the modalities that the work does not read."""
    counts_removed: bool = False
    """Whether lengths and statistics count removed clips, as in releases up to 0.15.0."""
    sampled: tuple[str, ...] = ()
    """The modalities whose long sequences are interpolated (`gblend.schemas.TensorSpec.averaged`)."""
    checksums: Mapping[str, str] = field(default_factory=dict)
    """By modality, what all processes of a running job must find in the shards in use. It is not stored."""

    def to_json(self) -> dict[str, Any]:
        """Return JSON values for `from_json`."""
        return {
            "modalities": list(self.modalities),
            "features": self.features.without_paths().to_json(),
            "counts_removed": self.counts_removed,
            "sampled": list(self.sampled),
        }

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> "DataBasis":
        """Read the result of `to_json`."""
        return cls(
            modalities=tuple(values["modalities"]),
            features=FeatureSpec.from_json(values["features"]),
            counts_removed=values["counts_removed"],
            sampled=tuple(values["sampled"]),
        )
