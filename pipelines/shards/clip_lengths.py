"""Compares the decoded length of every clip with its annotated length, wherever its file lies."""

from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.media.names import is_frame_folder
from gblend.schemas.layout import CLIPS_FILE
from gblend.schemas.tables import pc
from gblend.storage.dataset_files import read_shard_table
from gblend.storage.files import Store
from gblend.storage.shard_files import ShardFiles


def length_warning(store: Store, manifest: CheckedManifest, ledger: pa.Table) -> str:
    """Count the stored clips whose length is not the annotated one; empty if there are none.

    ``ledger`` has a row for each row of the manifest.
    """
    if manifest.lengths_s is None:
        return ""
    # Imported here, because the readers of annotations take a tenth of a second.
    from gblend.pipelines.annotations.lengths import differ_in_length, typical_difference

    stated_s, found_s = manifest.lengths_s.to_numpy(), _decoded_lengths_s(store, ledger)
    differs = differ_in_length(found_s, stated_s, are_clips=True)
    if not differs.any():
        return ""
    at = typical_difference(found_s, stated_s, differs)
    uri = ledger["uri"][at].as_py()
    remedies = ["check --frame-rate of gblend manifest"] if is_frame_folder(uri) else []
    if found_s[at] > stated_s[at]:
        remedies.append(
            "if the files are whole videos, add --files sources to gblend manifest, and use another --out here"
        )
    remedy = "; ".join(remedies) or "check how the files were cut"
    compared = np.count_nonzero(~np.isnan(found_s))
    return (
        f"{np.count_nonzero(differs)} of {compared} stored clips have another length than annotated, "
        f"so their labels may describe other moments: {uri} lasts {found_s[at]:.1f} s, not {stated_s[at]:.1f} s; "
        f"{remedy}"
    )


def _decoded_lengths_s(store: Store, ledger: pa.Table) -> np.ndarray:
    """Return the length of the clip in each row of a ledger; NaN if it is not stored."""
    is_stored = pc.equal(ledger["status"], "ok")
    shards: Any = ledger["shard"].filter(is_stored).combine_chunks().dictionary_encode()

    def read(shard: str) -> np.ndarray:
        return np.array(read_shard_table(store, shard, CLIPS_FILE)["duration_s"])  # A copy frees the other columns.

    of_shards = list(ShardFiles(store.url).map(read, shards.dictionary.to_pylist()))
    starts = np.cumsum([0, *map(len, of_shards)])
    positions = starts[shards.indices.to_numpy()] + ledger["row"].filter(is_stored).to_numpy()
    lengths_s = np.full(ledger.num_rows, np.nan)
    lengths_s[is_stored.to_numpy()] = np.concatenate(of_shards)[positions]
    return lengths_s
