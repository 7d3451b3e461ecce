"""The Arrow files of a dataset's shards, and where their bytes come from.

    a local dataset                          memory maps (`gblend.storage.mapped_file`)
    a remote one that fits into the cache    copies on the disk of the node (`gblend.storage.shard_cache`)
    a larger one, or without a cache         byte ranges (`gblend.storage.range_file`)

`ShardFiles.for_reading` chooses. A name says nothing about the contents, because another job may make a shard again. So
copies and byte ranges are checked against the checksums that the shards had when the job began, and so is the
index of a local file. Without an index, its ``done.json`` must still have that checksum when the file is opened. A
plain ``ShardFiles(data)`` reads remote record batches unchecked, which suits a look at a few clips.

Local bytes are checked as they are read: clips by the index of their file, if it has one, and a file that is read whole
by its SHA-256. So is a file of tensors, which has no index, when `gblend.data.shard_reader` opens it.
"""

import hashlib
import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import TypeVar

import pyarrow as pa

from gblend.errors import InputError
from gblend.schemas.indexes import range_index_file
from gblend.schemas.layout import DONE_FILE, DatasetInfo, feature_file
from gblend.schemas.shard_specs import origin_of
from gblend.storage.dataset_files import (
    HINT,
    BegunDataset,
    IndexedFile,
    changed_dataset_error,
    checksum_error,
    damaged_file_error,
    missing_file_error,
    read_dataset_index,
    read_done,
    read_shard_table,
    require_done,
)
from gblend.storage.files import REQUESTS_IN_FLIGHT, Store, is_local
from gblend.storage.hashed_files import HashedFiles
from gblend.storage.mapped_file import KeptIndexes, MappedFile, MappedIndex
from gblend.storage.open_file import open_file
from gblend.storage.range_file import RangeFile, request_pool
from gblend.storage.range_index import is_index_of
from gblend.storage.shard_cache import DOWNLOAD_ATTEMPTS, ShardCache, StoredFile

Item = TypeVar("Item")
Result = TypeVar("Result")

ClipFile = pa.RecordBatchFileReader | RangeFile | MappedFile

_intact: dict[str, tuple[object, ...]] = {}
"""The local files and indexes whose SHA-256 this process has checked, with their `_version` at that time."""


class ShardFiles:
    """The Arrow files of a dataset's shards."""

    def __init__(self, data: str, cache: ShardCache | None = None) -> None:
        self.data = data.rstrip("/")
        self.is_local = is_local(data)
        self.cache = None if self.is_local else cache
        """Cache of the node, for copies or else for indexes; None if the files are local."""
        self.by_ranges = False
        """Whether clips are read by checked byte ranges."""
        self.total_bytes = 0
        """Size of the remote files that `for_reading` chose for."""
        self._index: Mapping[tuple[str, str], IndexedFile] = {}
        self._begun: BegunDataset | None = None
        self._of_shards: dict[tuple[str, str], IndexedFile] = {}
        self._checked: dict[tuple[str, str], tuple[int, ...]] = {}
        self._kept = KeptIndexes()

    @classmethod
    def for_reading(
        cls,
        data: str,
        info: DatasetInfo,
        modalities: Sequence[str],
        cache: ShardCache | None,
        shards: Iterable[str] = (),
    ) -> "ShardFiles":
        """Choose how to read some modalities: of the given shards, or else of all."""
        files = cls(data, cache)
        names = list(shards) or [shard.name for shard in info.shards if shard.clips]
        files.expect(info, modalities, names)
        if files.is_local:
            return files
        sizes = files.map(lambda shard: sum(files.stored(shard, feature_file(m)).size for m in modalities), names)
        files.total_bytes = sum(sizes)
        files.by_ranges = cache is None or files.total_bytes > cache.limit_bytes
        return files

    @classmethod
    def by_checked_ranges(cls, data: str) -> "ShardFiles":
        """Return the files for a reader that needs each of their bytes at most once, and so no cache."""
        files = cls(data)
        files.by_ranges = not files.is_local
        return files

    def expect(self, info: DatasetInfo, modalities: Sequence[str] = (), shards: Iterable[str] = ()) -> None:
        """Remember the checksums in the index of a dataset, and those that it lacks of some modalities and shards."""
        if self._begun is None:
            self._begun = BegunDataset(data=self.data, index=info.index)
            self._index = read_dataset_index(self.data, info)

        def remember(shard: str) -> None:
            with suppress(InputError):  # Local files are read without it, and the reader of a remote one says so.
                for name in modalities:
                    self._entry(shard, feature_file(name))

        files = [feature_file(name) for name in modalities]
        unknown = [shard for shard in shards if any((shard, file) not in self._index for file in files)]
        deque(self.map(remember, unknown), maxlen=0)

    @property
    def copies(self) -> ShardCache | None:
        """The cache, if whole files are copied into it."""
        return None if self.by_ranges else self.cache

    def path(self, shard: str, file: str) -> str:
        """Return the path or URL of a file of a shard."""
        return f"{self.data}/{shard}/{file}"

    def map(self, function: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
        """Apply a function that reads files to some items, in order. Threads read remote files ahead of the caller."""
        if self.is_local:
            yield from map(function, items)
            return
        pending: deque[Future[Result]] = deque()
        for item in items:
            pending.append(request_pool().submit(function, item))
            if len(pending) == REQUESTS_IN_FLIGHT:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()

    def open_clips(self, shard: str, file: str) -> ClipFile:
        """Open the file of a modality, to read single clips."""
        if self.by_ranges:
            return RangeFile(self.data, f"{shard}/{file}", self.stored(shard, file), self.cache)
        if not self.is_local or (index := self._local_index(shard, file)) is None:
            return self.open(shard, file)
        # The index is that of the expected file, so no byte of another file passes its checks.
        contents, _ = self._map_unchecked(shard, file)
        error = partial(self._mismatch_error, shard, file)
        if contents.size != self._entry(shard, file).size:
            raise error(f"is not a whole Arrow file ({contents.size} of {self._entry(shard, file).size} bytes)")
        return MappedFile(contents, index, error)

    def _mismatch_error(self, shard: str, file: str, *problem: str) -> InputError:
        """Return the error for a local file that does not match its index."""
        if self._is_replaced(shard, file):
            return changed_dataset_error(self.data)
        return damaged_file_error(self.path(shard, file), *problem)

    def _local_index(self, shard: str, file: str) -> MappedIndex | None:
        """Return the index of a local file; None if it is missing, damaged or that of other contents."""
        path = self._local_path(shard, range_index_file(file))
        try:
            sha256 = self._entry(shard, file).sha256
            if (kept := self._kept.get(path)) is not None and kept.version == _version(os.stat(path), sha256):
                return kept
            contents, status = _map_file(path)
        except (OSError, InputError):
            return None
        version = _version(status, sha256)
        if _intact.get(path) != version:
            if not is_index_of(memoryview(contents), sha256):
                return None
            _intact[path] = version
        self._kept.offer(path, index := MappedIndex(contents, version))
        return index

    def _local_path(self, shard: str, file: str) -> str:
        path = self.path(shard, file)
        # Only ``file://`` and ``~`` need a `Store`, which takes longer than mapping the file.
        return Store(path).root if ":" in path or path.startswith("~") else path

    def require_intact(self, shard: str, file: str, shared: HashedFiles | None = None) -> None:
        """Check the SHA-256 of a local file, unless this process has, or one of those that have ``shared``.

        A file that has changed since is checked again. Without ``done.json``, its SHA-256 may be unknown.
        """
        if not self.is_local:
            return
        try:
            sha256 = self._entry(shard, file).sha256
        except InputError:
            return
        path, (contents, status) = self.path(shard, file), self._map(shard, file)
        version = _version(status, sha256)
        if shared is not None and shared.has(shard, file, version):
            return
        if _intact.get(path) != version:
            if hashlib.sha256(memoryview(contents)).hexdigest() != sha256:
                raise checksum_error(path, sha256)
            _intact[path] = version
        if shared is not None:
            shared.add(shard, file, version)

    def _map(self, shard: str, file: str) -> tuple[pa.Buffer, os.stat_result]:
        contents, status = self._map_unchecked(shard, file)
        self._require_expected(shard, file, status)
        return contents, status

    def _map_unchecked(self, shard: str, file: str) -> tuple[pa.Buffer, os.stat_result]:
        try:
            return _map_file(self._local_path(shard, file))
        except FileNotFoundError:
            raise self._missing_error(shard, file) from None

    def _missing_error(self, shard: str, file: str) -> InputError:
        return changed_dataset_error(self.data) if self._has_changed() else missing_file_error(self.path(shard, file))

    def open(self, shard: str, file: str, *, fields: list[int] | None = None) -> pa.RecordBatchFileReader:
        """Open an Arrow IPC file of a shard. ``fields`` are the indices of the columns to read; by default, all.

        A file that is missing or damaged, or does not fit into the cache, is an `InputError`.
        """
        path = self.path(shard, file)
        options = pa.ipc.IpcReadOptions(included_fields=fields)
        try:
            if self.copies is not None:
                return pa.ipc.open_file(pa.BufferReader(self.copies.open(self.stored(shard, file))), options=options)
            if self.is_local:
                return _open_mapped(self._map(shard, file)[0], options, path)
            return pa.ipc.open_file(pa.PythonFile(open_file(path), mode="r"), options=options)
        except FileNotFoundError:
            raise self._missing_error(shard, file) from None
        except pa.ArrowInvalid as error:
            raise damaged_file_error(path, f"is not a whole Arrow file ({error})") from None

    def _require_expected(self, shard: str, file: str, status: os.stat_result) -> None:
        """Raise `InputError` if a local file that was just opened is not the one that the job began with.

        A writer takes a file out of ``done.json`` before it replaces it. Large datasets open a file for nearly every
        sample, so ``done.json`` is read again only for another file under the name.
        """
        version = (status.st_ino, status.st_mtime_ns, status.st_size)
        if self._expected(shard, file) is None or self._checked.get((shard, file)) == version:
            return
        if self._is_replaced(shard, file):
            raise changed_dataset_error(self.data)
        self._checked[shard, file] = version

    def _expected(self, shard: str, file: str) -> IndexedFile | None:
        return self._index.get((shard, file)) or self._of_shards.get((shard, file))

    def _is_replaced(self, shard: str, file: str) -> bool:
        done = read_done(Store(self.data), shard)  # Readers need only the other files, so a copy may lack it.
        return self._has_changed() if done is None else done.checksums.get(file) != self._entry(shard, file).sha256

    def _has_changed(self) -> bool:
        return self._begun is not None and self._begun.has_changed()

    def read_table(self, shard: str, file: str) -> pa.Table:
        """Read a whole file. A remote one takes one request."""
        if self.is_local or self.copies is not None:
            opened = self.open(shard, file)
            self.require_intact(shard, file)
            return opened.read_all()
        if not self.by_ranges:
            return read_shard_table(Store(self.data), shard, file)
        stored = self.stored(shard, file)
        for _ in range(DOWNLOAD_ATTEMPTS):
            data = Store(self.data).read(f"{shard}/{file}")
            if data is None:
                raise stored.missing_error()
            if hashlib.sha256(data).hexdigest() == stored.sha256:
                return pa.ipc.open_file(data).read_all()
        raise stored.changed_error()

    def stored(self, shard: str, file: str) -> StoredFile:
        """Return the size and checksum of a file, from the index of the dataset or else from ``done.json``."""
        entry = self._entry(shard, file)
        return StoredFile(url=self.path(shard, file), sha256=entry.sha256, size=entry.size, begun=self._begun)

    def modality_checksums(
        self, info: DatasetInfo, modalities: Sequence[str], shards: Iterable[str] | None = None
    ) -> dict[str, str]:
        """Return a SHA-256 of the stored values of each modality; empty if a shard lacks ``done.json``.

        It covers the given shards, or else all. Erasing clips from a shard does not change it.
        """
        shards = [shard.name for shard in info.shards if shard.clips] if shards is None else list(shards)
        try:
            of_files = {m: [self._entry(shard, feature_file(m)).origin for shard in shards] for m in modalities}
        except InputError:  # Local files are read without it.
            return {}
        return {name: hashlib.sha256(" ".join(sorted(each)).encode()).hexdigest() for name, each in of_files.items()}

    def _entry(self, shard: str, file: str) -> IndexedFile:
        if (shard, file) in self._index:
            return self._index[shard, file]
        if (shard, file) not in self._of_shards:
            done = require_done(Store(self.data), shard)
            for name, sha256 in done.checksums.items():
                entry = IndexedFile(size=done.sizes[name], sha256=sha256, origin=origin_of(done, name), missing=[])
                self._of_shards.setdefault((shard, name), entry)
            if file not in done.checksums:
                raise InputError(f"{self.path(shard, DONE_FILE)} does not name {file}; {HINT}")
        return self._of_shards[shard, file]


def _map_file(path: str) -> tuple[pa.Buffer, os.stat_result]:
    """The file is closed and stays mapped: a large dataset has more files than a process may have open."""
    with pa.memory_map(path) as source:
        return source.read_buffer(), os.fstat(source.fileno())


def _open_mapped(contents: pa.Buffer, options: pa.ipc.IpcReadOptions, path: str) -> pa.RecordBatchFileReader:
    try:
        return pa.ipc.open_file(pa.BufferReader(contents), options=options)
    except OSError as error:  # No file is read here: this is Arrow's error for a damaged footer.
        raise damaged_file_error(path, f"is not a whole Arrow file ({error})") from None


def _version(status: os.stat_result, sha256: str) -> tuple[object, ...]:
    return status.st_ino, status.st_ctime_ns, status.st_size, sha256
