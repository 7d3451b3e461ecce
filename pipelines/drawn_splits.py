"""The record of which splits of a manifest are random. It is schema metadata, which `preprocess` passes on."""

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.storage.files import exists
from gblend.storage.open_file import open_file

KEY = b"gblend.drawn"


@dataclass(frozen=True, kw_only=True, slots=True)
class DrawnSplits:
    """What gblend has drawn, and how."""

    splits: tuple[str, ...] = ()
    settings: Mapping[str, Any] = field(default_factory=dict)
    """A later draw with the same settings moves no group to another split."""
    is_requested: bool = True
    """Whether the user has made the manifest, and so may rely on its splits. `auto` and `from_arrays` draw unasked."""

    @classmethod
    def of(cls, schema: pa.Schema) -> "DrawnSplits":
        """Read the record of a manifest. Earlier releases wrote only the settings."""
        values = json.loads((schema.metadata or {}).get(KEY, b"{}"))
        return cls(splits=tuple(values.pop("splits", ())), is_requested=values.pop("requested", True), settings=values)

    def attach(self, manifest: pa.Table) -> pa.Table:
        """Return a manifest with this record."""
        if not self.splits and not self.settings:
            return manifest
        values = {**self.settings, "splits": self.splits, "requested": self.is_requested}
        return manifest.replace_schema_metadata({**manifest.schema.metadata, KEY: json.dumps(values).encode()})


def earlier_splits(path: str, settings: Mapping[str, Any]) -> dict[str, str]:
    """Return the split of every group of an earlier manifest whose splits were drawn with the same settings.

    So added clips change no split of the others. Without such a manifest, the result is empty.
    """
    if not exists(path):
        return {}
    with suppress(pa.ArrowInvalid), open_file(path) as file:
        parquet = pq.ParquetFile(file)
        if DrawnSplits.of(parquet.schema_arrow).settings == settings:
            columns = [parquet.read(columns=[name])[name].to_pylist() for name in ("group", "split")]
            return dict(zip(*columns, strict=True))
    return {}
