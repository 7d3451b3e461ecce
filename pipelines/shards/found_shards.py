"""Sorts the shard directories of a dataset into finished shards, unpublished copies and former shards.

A shard is former once the dataset has been published without it. A killed job may leave its directory, and so does a
sync that deletes nothing. It looks like the new shard of a stopped job, but its clips may be those of replaced videos.
So ``former.json`` lists all former shards, also deleted ones, and no new shard gets one of their names.

Releases up to 0.16.0 wrote no such list. Their former shards are known by the copies that have replaced them.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import shorten
from gblend.pipelines.shards.finished_shards import THREADS, is_stored_as
from gblend.pipelines.shards.plan import is_shard_name, place_of, shard_index
from gblend.schemas.indexes import DATASET_INDEX_FILE
from gblend.schemas.layout import CLIPS_FILE, SHARD_LEDGER_FILE, DatasetInfo, ShardDone, shard_name
from gblend.schemas.shard_specs import COPY_KEY
from gblend.schemas.tables import SPLITS
from gblend.storage.dataset_files import DamagedFileError, read_done, read_shard_table
from gblend.storage.files import Store

FORMER_FILE = "former.json"
"""`ShardDone.manifest` of each former shard by name, which tells it from a shard that a user has put in its place.

It is written before ``dataset.json``, so an entry does not count while that still names the shard. It is a file of its
own because ``dataset.json`` is removed while shards are made again, and earlier releases would drop a key of it.
"""


@dataclass(frozen=True, kw_only=True, slots=True)
class FoundShards:
    """The shards in a dataset directory."""

    present: dict[str, ShardDone | None]
    """All directories, with their ``done.json`` if it can be read."""
    published: frozenset[str]
    """The shards that ``dataset.json`` names, or did name before it was lost."""
    former: tuple[str, ...]
    """Directories that are never used again."""
    unpublished: frozenset[str]
    """Copies of a stopped job. One may lack what its source has got since, so it does not count as finished."""
    listed: dict[str, str]
    """Contents of `FORMER_FILE`."""

    @property
    def finished(self) -> dict[str, ShardDone]:
        """``done.json`` of the shards that a job may use."""
        left_out = {*self.former, *self.unpublished}
        return {name: done for name, done in self.present.items() if done is not None and name not in left_out}

    @property
    def former_names(self) -> set[str]:
        """The names that no new shard may have."""
        return {*self.listed, *self.former, *_first_names(self.finished)} - self.finished.keys() - self.published

    def list_former(self, store: Store, *, kept: Collection[str]) -> None:
        """Write `FORMER_FILE` for a dataset that is about to be published with the ``kept`` shards."""
        dropped = {name: done.manifest for name, done in self.present.items() if done is not None and done.clips}
        listed = {name: rows for name, rows in (self.listed | dropped).items() if name not in kept}
        if listed or self.listed:
            store.write(FORMER_FILE, (json.dumps(listed, sort_keys=True, indent=1) + "\n").encode())


def find_shards(store: Store, info: DatasetInfo | None) -> FoundShards:
    """Look at all shard directories. They are listed, because a killed job has written no ``dataset.json``."""
    names = [f"{split}/{name}" for split in SPLITS for name in store.directories(split)]
    names = [name for name in names if is_shard_name(name)]
    with ThreadPoolExecutor(THREADS) as pool:
        present = dict(zip(names, pool.map(lambda name: read_done(store, name), names), strict=True))
    published = _indexed_shards(store) if info is None else frozenset(shard.name for shard in info.shards)
    documents, listed = {name: done for name, done in present.items() if done is not None}, _read_listed(store)
    first_names = _first_names({name: done for name, done in documents.items() if name in published})
    former = _replaced_by_copies(store, documents, published)
    for name in present.keys() - published:
        if name in documents:
            former |= {name} if listed.get(name) == documents[name].manifest else set()
        elif (name in listed or name in first_names) and _has_arrow_files(store, name):
            former.add(name)  # Its deletion was stopped.
    live = {name: done for name, done in documents.items() if name not in former}
    return FoundShards(
        present=present,
        published=published,
        former=tuple(name for name in present if name in former),
        unpublished=_unpublished_copies(live, published),
        listed=listed,
    )


def former_note(names: Collection[str]) -> str:
    """Tell that former shards are stored, and how to delete them.

    >>> former_note(["train/00001"]).partition(";")[0]
    '1 former shard is still stored (train/00001), which no job uses, and which may hold replaced or erased clips'
    """
    subject, them = ("1 former shard is", "it") if len(names) == 1 else (f"{len(names)} former shards are", "them")
    return (
        f"{subject} still stored ({shorten(list(names))}), which no job uses, and which may hold replaced or erased "
        f"clips; to delete {them}, repeat the `gblend preprocess` command with --erase-removed"
    )


def first_name(name: str, done: ShardDone | None) -> str:
    """Return the name of the shard from which a copy descends, over any number of copies."""
    return shard_name(name.partition("/")[0], place_of(name, done))


def _first_names(documents: Mapping[str, ShardDone]) -> set[str]:
    return {first_name(name, done) for name, done in documents.items() if COPY_KEY in done.specs}


def _has_arrow_files(store: Store, shard: str) -> bool:
    return any(name.endswith((".arrow", ".index")) for name in store.entries(shard))


def _read_listed(store: Store) -> dict[str, str]:
    """Read `FORMER_FILE`. If it is damaged, the copies still tell which shards they have replaced."""
    try:
        listed = json.loads(store.read(FORMER_FILE) or "{}")
    except ValueError:
        return {}
    return {name: rows for name, rows in listed.items() if is_shard_name(name)} if isinstance(listed, dict) else {}


def _indexed_shards(store: Store) -> frozenset[str]:
    """Return the shards in ``index.parquet``, which is written with every ``dataset.json``, and outlasts it."""
    stored = store.read(DATASET_INDEX_FILE)
    if stored is None:
        return frozenset()
    try:
        table = pq.ParquetFile(pa.BufferReader(stored)).read(["shard"], use_threads=False)
    except (pa.ArrowInvalid, OSError):
        return frozenset()
    return frozenset(table["shard"].to_pylist())


def _replaced_by_copies(store: Store, documents: Mapping[str, ShardDone], published: Collection[str]) -> set[str]:
    """Return the shards from which a published copy descends.

    All generations have one place, and each has a higher number than the one before. That is not enough, because
    earlier releases gave the names of deleted shards to new ones. But a copy has no clip that its source lacked.
    """
    by_place = defaultdict[str, list[str]](list)
    for name, done in documents.items():
        by_place[first_name(name, done)].append(name)

    def descends(copy: str, source: str) -> bool:
        if documents[copy].specs[COPY_KEY]["replaces"] == documents[source].manifest:
            return True
        try:
            of_copy, of_source = (_clips_of(store, name, documents[name]) for name in (copy, source))
        except DamagedFileError:
            return source not in published
        pairs = [(had, has) for clip, has in of_copy.items() if has and (had := of_source.get(clip))]
        are_same = all(had["uri"] == has["uri"] and is_stored_as(had, has) for had, has in pairs)
        return bool(of_copy) and of_copy.keys() <= of_source.keys() and are_same

    return {
        source
        for names in by_place.values()
        for copy in names
        if copy in published and COPY_KEY in documents[copy].specs
        for source in names
        if shard_index(source) < shard_index(copy) and descends(copy, source)
    }


def _clips_of(store: Store, name: str, done: ShardDone) -> dict[str, dict[str, Any] | None]:
    """Return the row in ``clips.arrow`` of each clip by its id; None for one that has failed."""
    ledger = read_shard_table(store, name, SHARD_LEDGER_FILE, done)
    clips = {row["clip_id"]: row for row in read_shard_table(store, name, CLIPS_FILE, done).to_pylist()}
    return {clip_id: clips.get(clip_id) for clip_id in ledger["clip_id"].to_pylist()}


def _unpublished_copies(live: Mapping[str, ShardDone], published: Collection[str]) -> frozenset[str]:
    """Return the copies whose source is still in use. Any other, as from another dataset, is a shard like any other."""
    copies = {name: done for name, done in live.items() if COPY_KEY in done.specs and name not in published}
    sources = {done.manifest for name, done in live.items() if name not in copies}
    return frozenset(name for name, done in copies.items() if done.specs[COPY_KEY]["replaces"] in sources)
