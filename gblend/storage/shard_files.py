"""The Arrow files of a dataset's shards, and where their bytes come from.

    a local dataset                          memory maps
    a remote one that fits into the cache    copies on the disk of the node (`gblend.storage.shard_cache`)
    a larger one, or without a cache         byte ranges (`gblend.storage.range_file`)

`ShardFiles.for_reading` chooses. Copies and byte ranges are checked against the checksums that the shards had when
they were opened. A plain ``ShardFiles(data)`` reads remote record batches unchecked, which suits a look at a few clips.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from typing import TypeVar

import pyarrow as pa

from gblend.errors import InputError
from gblend.schemas.layout import DONE_FILE, DatasetInfo, ShardDone, feature_file
from gblend.storage.dataset_files import HINT, read_dataset_index, read_done, read_shard_table
from gblend.storage.files import REQUESTS_IN_FLIGHT, Store, is_local
from gblend.storage.open_file import open_file
from gblend.storage.range_file import RangeFile, request_pool
from gblend.storage.shard_cache import DOWNLOAD_ATTEMPTS, ShardCache, StoredFile

Item = TypeVar("Item")
Result = TypeVar("Result")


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
        self._checksums: dict[tuple[str, str], tuple[int, str]] = {}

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
        if files.is_local:
            return files
        index = read_dataset_index(data, info)
        files._checksums = {key: (entry.size, entry.sha256) for key, entry in index.items()}
        names = list(shards) or [shard.name for shard in info.shards if shard.clips]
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

    def open_clips(self, shard: str, file: str) -> pa.RecordBatchFileReader | RangeFile:
        """Open the file of a modality, to read single clips."""
        if self.by_ranges:
            return RangeFile(self.data, f"{shard}/{file}", self.stored(shard, file), self.cache)
        return self.open(shard, file)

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
                # The file is closed and stays mapped: a large dataset has more files than a process may have open.
                with pa.memory_map(Store(path).root) as source:
                    return pa.ipc.open_file(pa.BufferReader(source.read_buffer()), options=options)
            return pa.ipc.open_file(pa.PythonFile(open_file(path), mode="r"), options=options)
        except FileNotFoundError:
            raise InputError(f"{path} is missing; {HINT}") from None
        except pa.ArrowInvalid as error:
            raise InputError(f"{path} is not a whole Arrow file ({error}); {HINT}") from None

    def read_table(self, shard: str, file: str) -> pa.Table:
        """Read a whole file. A remote one takes one request."""
        if self.is_local or self.copies is not None:
            return self.open(shard, file).read_all()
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
        if (shard, file) not in self._checksums:
            done = self._read_done(shard)
            for name, sha256 in done.checksums.items():
                self._checksums.setdefault((shard, name), (done.sizes[name], sha256))
            if file not in done.checksums:
                raise InputError(f"{self.path(shard, DONE_FILE)} does not name {file}; {HINT}")
        size, sha256 = self._checksums[shard, file]
        return StoredFile(url=self.path(shard, file), sha256=sha256, size=size)

    def modality_checksums(self, info: DatasetInfo, modalities: Sequence[str]) -> dict[str, str]:
        """Return a SHA-256 of the stored bytes of each modality, from ``done.json``; empty if a shard lacks that."""
        shards = [shard.name for shard in info.shards if shard.clips]
        try:
            of_files = {m: [self.stored(shard, feature_file(m)).sha256 for shard in shards] for m in modalities}
        except InputError:  # Local files are read without it.
            return {}
        return {name: hashlib.sha256(" ".join(sorted(each)).encode()).hexdigest() for name, each in of_files.items()}

    def _read_done(self, shard: str) -> ShardDone:
        done = read_done(Store(self.data), shard)
        if done is None:
            raise InputError(f"{self.path(shard, DONE_FILE)} is missing: the shard is not finished; {HINT}")
        return done
