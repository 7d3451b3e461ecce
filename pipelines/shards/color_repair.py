"""Repairs the clips of a shard that release 0.7.0 stored with wrong colors (`gblend.storage.wrong_colors`).

Only these clips are decoded again, and only ``rgb.arrow`` changes. A clip whose source is gone keeps its frames, and
stays on the list in ``done.json``. The shard counts as finished at every moment, so a killed job loses nothing.
Readers of a remote store need the checksum of ``rgb.arrow``, so they refuse a shard while that file is being replaced.
"""

from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa

from gblend.pipelines.decoding.clip_types import EncodedClip
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.shard_writer import write_modalities
from gblend.pipelines.shards.write_shard import decode_rows
from gblend.schemas.layout import CLIPS_FILE, DONE_FILE, ShardDone
from gblend.storage.dataset_files import read_shard_table, require_done
from gblend.storage.files import Store
from gblend.storage.wrong_colors import (
    RGB_FILE,
    WRONG_COLORS_KEY,
    listed_rows,
    with_old_embeddings,
)

SAME_COLUMNS = ["clip_id", "height", "width", "pts_s"]
"""If these differ from the stored clip's, the source is another video now."""


def repair_colors(name: str, found_rows: Sequence[int], config: PreprocessConfig) -> None:
    """Store the clips in some rows of a shard again, as far as their sources allow."""
    store = Store(config.out)
    done = require_done(store, name)
    listed = listed_rows(done)  # An earlier attempt at this task may have repaired them.
    wrong_rows = list(found_rows) if listed is None else listed
    if not wrong_rows:
        return
    stored = read_shard_table(store, name, RGB_FILE, done)
    repaired = _decode_again(store, name, stored, wrong_rows, config)
    done = replace(done, specs={**done.specs, WRONG_COLORS_KEY: {"rows": wrong_rows}})
    if not repaired and not is_being_repaired(done):
        store.write(f"{name}/{DONE_FILE}", done.dumps().encode())
        return
    done = _during_repair(done)
    store.write(f"{name}/{DONE_FILE}", done.dumps().encode())
    with write_modalities(store, name, done, {"rgb": stored.schema}) as shard:
        for row in range(stored.num_rows):
            shard.write("rgb", repaired[row] if row in repaired else stored.slice(row, 1))
        shard.list_wrong_colors([row for row in wrong_rows if row not in repaired])


def is_being_repaired(done: ShardDone) -> bool:
    """Whether a repair of this shard has begun and not ended."""
    return listed_rows(done) is not None and RGB_FILE not in done.sizes


def _decode_again(
    store: Store, name: str, stored: pa.Table, rows: list[int], config: PreprocessConfig
) -> dict[int, pa.Table]:
    """Return the new rows of ``rgb.arrow`` by number, for the clips whose source has the stored frames."""
    clips = read_shard_table(store, name, CLIPS_FILE).take(rows).to_pylist()
    repaired = {}
    for row, (_, clip) in zip(rows, decode_rows(clips, ("rgb",), config), strict=True):
        if isinstance(clip, EncodedClip):
            new = pa.Table.from_batches([clip.batches["rgb"]])
            if new.select(SAME_COLUMNS).equals(stored.slice(row, 1).select(SAME_COLUMNS)):
                repaired[row] = new
    return repaired


def _during_repair(done: ShardDone) -> ShardDone:
    """Return a ``done.json`` that holds for both the old and the new ``rgb.arrow``, and marks the embeddings as old.

    With the old size, a kill just after the new file has appeared would leave a file that counts as damaged. The next
    job would need the sources of all its clips.
    """
    return replace(
        with_old_embeddings(done),
        sizes={file: size for file, size in done.sizes.items() if file != RGB_FILE},
        checksums={file: sha256 for file, sha256 in done.checksums.items() if file != RGB_FILE},
    )
