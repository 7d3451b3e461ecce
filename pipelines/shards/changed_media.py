"""Compares the media files or features of a manifest with those that the finished shards were made from.

Contents decide. A time counts only for a large video, whose digest covers samples of its bytes.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import numpy as np
import pyarrow as pa
from jaxtyping import Bool

from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.media.copies import MAX_ENTRIES
from gblend.pipelines.media.digests import Digest, covers_file
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import THREADS, FinishedShard, changed_files, is_stored, is_whole
from gblend.pipelines.shards.media_digests import ComparedDigests, compare_digests
from gblend.pipelines.shards.tensors import compare_features, corrected_features
from gblend.process.threads import map_in_threads
from gblend.schemas.layout import CLIPS_FILE
from gblend.schemas.tables import AUDIO_URI, pc
from gblend.storage.dataset_files import read_shard_table
from gblend.storage.files import Store

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class OutdatedRows:
    """The clips of a shard whose source has changed, or may have."""

    files: dict[int, list[str]]
    """The files of the manifest that have changed, by row of the shard's ledger."""
    others: frozenset[int] = frozenset()
    """Rows whose files are newer, and have left the manifest."""
    difference: str = ""
    """For features, a line on the first one that differs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ComparedMedia:
    """The files of a manifest, as they are now."""

    digests: dict[str, Digest] = field(default_factory=dict)
    checksums: dict[str, str] = field(default_factory=dict)
    """What a store lists for the files, by path, if they are few enough to look for copies."""
    outdated: dict[str, OutdatedRows] = field(default_factory=dict)
    """By shard."""
    equal: set[str] = field(default_factory=set)
    """Files with the stored digest."""
    replaced: set[str] = field(default_factory=set)
    """Files with another one."""
    alike: set[str] = field(default_factory=set)
    """Files that agree with a stored digest of fewer bytes."""
    uncompared: set[str] = field(default_factory=set)
    """Files of features that could not be read now."""
    cold: set[str] = field(default_factory=set)
    """Files in a storage class for archives."""
    corrected: set[str] = field(default_factory=set)
    """Features of failed clips that can be read now, and whose digest does not tell that."""

    def has_same_contents(self, uri: str, *, root: MediaRoot) -> bool:
        """Whether all bytes of a file are known to be those that the dataset was made from."""
        if uri not in self.equal:
            return False
        return self.digests[uri].is_of_whole_file or (root.is_local and covers_file(Store(root.url).path(uri)))


def files_of(rows: pa.Table) -> list[str]:
    """Return the media files of manifest rows, with their audio files."""
    columns = [name for name in ("uri", AUDIO_URI) if name in rows.column_names]
    return [uri for name in columns for uri in pc.unique(rows[name].drop_null()).to_pylist()]


def compare_media(
    store: Store, manifest: CheckedManifest, config: PreprocessConfig, finished: Mapping[str, FinishedShard]
) -> ComparedMedia:
    """Compare the files of a manifest with the clips of finished shards."""
    media, uris = config.media, files_of(manifest.table)
    listed = media.listed_files(uris)  # A store is listed once, for digests, checksums and storage classes.
    digests = media.digests(uris) if media.is_local else {uri: file.digest for uri, file in listed.items()}
    compared, uncompared = compare_digests(store, digests), set[str]()
    corrected = set[str]()
    if config.features.modalities:
        if finished and compared.moved:
            logger.warning(
                f"note: {compared.moved} files were in another kind of store when {config.out} was made, so their "
                "contents are not compared; if they are other files, write to another directory"
            )
        has_audio_files = AUDIO_URI in manifest.table.column_names
        compare = _media_comparison(store, config, digests, compared, has_audio_files=has_audio_files)
    else:
        unknown = {uri for uri in uris if uri not in compared.equal or not digests[uri].store}
        compare = _feature_comparison(store, config, unknown=unknown, known=set(uris) - unknown, unread=uncompared)
        corrected.update(uri for shard in finished.values() for uri in corrected_features(shard, unknown, config))
    threads = 1 if media.is_table else THREADS
    found = map_in_threads(compare, [*finished.values()], title="changed files", unit="shards", threads=threads)
    outdated = dict(zip(finished, found, strict=True))
    has_checksums = bool(config.features.modalities) or media.lists_checksums
    is_small = has_checksums and bool(listed) and pc.count_distinct(manifest.table["uri"]).as_py() <= MAX_ENTRIES
    return ComparedMedia(
        digests=digests,
        checksums={uri: file.checksum for uri, file in listed.items()} if is_small else {},
        outdated={name: rows for name, rows in outdated.items() if rows.files or rows.others},
        equal=compared.equal,
        replaced=compared.replaced,
        alike=compared.alike,
        uncompared=uncompared,
        corrected=corrected,
        cold={uri for uri, file in listed.items() if file.is_cold},
    )


def _media_comparison(
    store: Store,
    config: PreprocessConfig,
    digests: Mapping[str, Digest],
    compared: ComparedDigests,
    *,
    has_audio_files: bool,
) -> Callable[[FinishedShard], OutdatedRows]:
    """Return a function that finds the whole clips of a shard whose files have changed. Others are retried."""
    root, known = Store(config.media.url), compared.replaced | compared.marked

    def compare(shard: FinishedShard) -> OutdatedRows:
        rows = np.flatnonzero(is_whole(shard.ledger))
        pairs = list(zip(rows.tolist(), shard.ledger["uri"].take(rows).to_pylist(), strict=True))
        has_clips = has_audio_files and CLIPS_FILE not in shard.lost
        if (
            has_clips
            and AUDIO_URI in (clips := read_shard_table(store, shard.name, CLIPS_FILE, shard.done)).column_names
        ):
            audio = clips[AUDIO_URI].take(shard.ledger["row"].take(rows)).to_pylist()
            pairs += [(row, uri) for row, uri in zip(rows.tolist(), audio, strict=True) if uri is not None]
        files = [uri for uri in dict.fromkeys(uri for _, uri in pairs) if not is_hashed_whole(uri)]
        is_newer = changed_files(store, shard.name, config.media, files, contents=True)
        newer = {uri for uri, is_new in zip(files, is_newer, strict=True) if is_new and not is_tiny_and_equal(uri)}
        changed, others = dict[int, list[str]](), set[int]()
        for row, uri in pairs:
            if uri in known or (uri in newer and uri in digests):
                changed.setdefault(row, []).append(uri)
            elif uri in newer:
                others.add(row)
        return OutdatedRows(files=changed, others=frozenset(others))

    def is_hashed_whole(uri: str) -> bool:
        return uri in compared.equal and digests[uri].is_of_whole_file

    def is_tiny_and_equal(uri: str) -> bool:
        return uri in compared.equal and covers_file(root.path(uri))

    return compare


def _feature_comparison(
    store: Store, config: PreprocessConfig, *, unknown: set[str], known: set[str], unread: set[str]
) -> Callable[[FinishedShard], OutdatedRows]:
    """Return a function that compares the values of the ``unknown`` files, and adds unreadable ones to ``unread``.

    If one differs, all files of the shard count as changed, because most of its clips decide the shape of a tensor.
    """

    def compare(shard: FinishedShard) -> OutdatedRows:
        rows = np.flatnonzero(is_stored(shard.ledger))
        uris = shard.ledger["uri"].take(rows).to_pylist()
        chosen: Bool[np.ndarray, " clips"] = np.array([uri in unknown for uri in uris], dtype=bool)
        if not chosen.any():
            return OutdatedRows(files={})
        difference, missing = compare_features(store, shard, np.flatnonzero(chosen), config)
        unread.update(missing)
        if not difference:
            return OutdatedRows(files={})
        by_row = dict(zip(rows.tolist(), uris, strict=True))
        files = {row: [uri] for row, uri in by_row.items() if uri in known or (uri in unknown and uri not in missing)}
        others = frozenset(row for row, uri in by_row.items() if uri not in known and uri not in unknown)
        return OutdatedRows(files=files, others=others, difference=difference)

    return compare
