"""What the stored clips of an index contain, and which of them are muted videos."""

from dataclasses import dataclass, replace
from itertools import compress

import numpy as np
import pyarrow as pa

from gblend.data.clip_index import ClipIndex
from gblend.schemas.layout import CLIPS_FILE
from gblend.schemas.tables import AUDIO_URI, PRESENCE_COLUMNS
from gblend.storage.dataset_files import read_shard_table
from gblend.storage.files import Store


def read_contents(data: str, clips: ClipIndex) -> pa.Table:
    """Return `PRESENCE_COLUMNS` of some clips, their spans and their files."""
    names, store = list(clips.shards.counts()), Store(data)
    tables = [read_shard_table(store, name, CLIPS_FILE) for name in names]
    starts = dict(zip(names, np.cumsum([0, *map(len, tables)]), strict=False))
    wanted = ["clip_id", "uri", "start_s", "end_s", AUDIO_URI, *(column.name for column in PRESENCE_COLUMNS)]
    tables = [table.select([name for name in wanted if name in table.column_names]) for table in tables]
    rows = clips.rows + [starts[name] for name in clips.shards]
    return pa.concat_tables(tables, promote_options="default").take(rows)


def muted_ids(contents: pa.Table) -> frozenset[str]:
    """Return the ids of the videos with silent audio."""
    return frozenset(
        compress(contents["clip_id"].to_pylist(), contents["silent"].to_numpy() & contents["has_rgb"].to_numpy())
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class MutedClips:
    """Muted videos, which the model predicts without their stored embeddings of audio."""

    clip_ids: frozenset[str] = frozenset()
    modalities: tuple[str, ...] = ()

    def masked(self, index: ClipIndex) -> ClipIndex:
        """Return the index in which they lack these modalities."""
        is_muted = np.array([clip_id in self.clip_ids for clip_id in index.clip_ids], bool)
        present = {name: has & ~is_muted if name in self.modalities else has for name, has in index.present.items()}
        return replace(index, present=present)
