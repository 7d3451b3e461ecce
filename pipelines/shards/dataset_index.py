"""Makes ``index.parquet``, with which readers open a dataset without a request per shard (`gblend.schemas.indexes`)."""

from collections.abc import Mapping
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.schemas.features import FeatureSpec
from gblend.schemas.indexes import DATASET_INDEX_SCHEMA, ORIGIN_COLUMN
from gblend.schemas.layout import CLIPS_FILE, ShardDone, feature_file
from gblend.schemas.shard_specs import origin_of
from gblend.schemas.tables import has_modality
from gblend.storage.dataset_files import read_shard_table
from gblend.storage.files import Store
from gblend.storage.shard_files import ShardFiles


def index_of_shards(store: Store, features: FeatureSpec, shards: Mapping[str, ShardDone]) -> pa.Table:
    """Return the index of finished shards. Only those are read in which a clip lacks a modality."""

    def rows_of(shard: str) -> list[dict[str, Any]]:
        done = shards[shard]
        missing: dict[str, Any] = {file: [] for file in (CLIPS_FILE, *map(feature_file, features.modalities))}
        if any(done.present[name] < done.clips for name in features.modalities):
            clips = read_shard_table(store, shard, CLIPS_FILE)
            for name in features.modalities:
                missing[feature_file(name)] = np.flatnonzero(np.logical_not(has_modality(clips, name, features)))
        return [
            {"shard": shard, "file": file, "bytes": done.sizes[file], "sha256": done.checksums[file], "missing": rows}
            for file, rows in missing.items()
        ]

    rows = [row for of_shard in ShardFiles(store.url).map(rows_of, shards) for row in of_shard]
    index = pa.Table.from_pylist(rows, DATASET_INDEX_SCHEMA)
    origins = [origin_of(shards[row["shard"]], row["file"]) for row in rows]
    has_copies = origins != [row["sha256"] for row in rows]
    return index.append_column(ORIGIN_COLUMN, pa.array(origins)) if has_copies else index
