"""Which rows of its shards a dataset uses. A shard also keeps the clips that have left the manifest.

Whatever counts or sums up clips takes them from here, and not from `ShardEntry.clips` or ``done.json``.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Int

from gblend.schemas.layout import DatasetInfo
from gblend.schemas.tables import pc
from gblend.storage.dataset_files import read_annotations_table


@dataclass(frozen=True, kw_only=True, slots=True)
class UsedRows:
    """The rows of a shard that the dataset uses, in ascending order."""

    rows: Int[np.ndarray, " clips"]
    is_training: Bool[np.ndarray, " clips"]
    """Whether each is in the split train now."""

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, UsedRows)
            and np.array_equal(self.rows, other.rows)
            and np.array_equal(self.is_training, other.is_training)
        )


def rows_in_use(data: str, info: DatasetInfo) -> Mapping[str, UsedRows]:
    """Return the rows in use by shard. A shard without any is left out."""
    if info.annotations:
        return _rows_of_annotations(data, info.annotations)
    return {
        shard.name: UsedRows(rows=np.arange(shard.clips), is_training=np.full(shard.clips, shard.split == "train"))
        for shard in info.shards
        if shard.clips
    }


def used_rows(data: str, info: DatasetInfo, shard: str) -> list[int]:
    """Return the rows in use of one shard."""
    used = rows_in_use(data, info).get(shard)
    return [] if used is None else used.rows.tolist()


@lru_cache(maxsize=2)
def _rows_of_annotations(data: str, file: str) -> Mapping[str, UsedRows]:
    """The name of the file has a checksum, so it never changes."""
    table = read_annotations_table(data, file, columns=["split", "ledger.status", "ledger.shard", "ledger.row"])
    return rows_of_ledger(table.rename_columns([name.removeprefix("ledger.") for name in table.column_names]))


def rows_of_ledger(ledger: pa.Table) -> dict[str, UsedRows]:
    """Return `rows_in_use` of the dataset that has this ledger."""
    stored = ledger.select(["split", "shard", "row"]).filter(pc.equal(ledger["status"], "ok"))
    shards: Any = stored["shard"].combine_chunks().dictionary_encode()
    codes, rows = shards.indices.to_numpy(), stored["row"].to_numpy().astype(np.int64)
    is_training = pc.equal(stored["split"], "train").to_numpy()
    by_shard = np.split(np.lexsort((rows, codes)), np.cumsum(np.bincount(codes))[:-1])
    return {
        name: UsedRows(rows=rows[chosen], is_training=is_training[chosen])
        for name, chosen in zip(shards.dictionary.to_pylist(), by_shard, strict=False)
    }


def count_used(info: DatasetInfo) -> int:
    """Count the rows in use."""
    return sum(counts.get("ok", 0) for counts in info.counts.values())


def count_removed(info: DatasetInfo) -> int:
    """Count the stored clips that the dataset does not use, also former versions of clips that were decoded again."""
    return sum(shard.clips for shard in info.shards) - count_used(info) if info.annotations else 0


def removed_note(count: int) -> str:
    """Tell that removed clips are stored, and how to erase them.

    >>> removed_note(1)
    '1 removed clip is still stored; to erase it, repeat the `gblend preprocess` command with --erase-removed'
    """
    subject, them = ("1 removed clip is", "it") if count == 1 else (f"{count} removed clips are", "them")
    return f"{subject} still stored; to erase {them}, repeat the `gblend preprocess` command with --erase-removed"
