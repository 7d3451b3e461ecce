"""Reads parts of a remote modality file by byte ranges, and checks every byte against the file's index.

A file without an index (earlier releases wrote none) is read once from start to end to build the index. A reader with a
cache also adds that index to the dataset, so that other nodes and later jobs find it.
"""

import logging
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from itertools import accumulate
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.errors import StoreError
from gblend.schemas.indexes import BLOCK_BYTES, range_index_file
from gblend.storage.files import REQUESTS_IN_FLIGHT, Store
from gblend.storage.open_file import open_file
from gblend.storage.range_index import block_checksums, is_index_of, make_range_index, parse_range_index
from gblend.storage.s3_ranges import read_range
from gblend.storage.shard_cache import CHUNK_BYTES, DOWNLOAD_ATTEMPTS, ShardCache, StoredFile
from gblend.storage.store_errors import http_status, no_ranges_error

logger = logging.getLogger(__name__)

INDEXES_AT_ONCE = 2
"""Files that a process reads at a time to make their indexes. Each takes a chunk of a download in memory."""


class RangeFile:
    """A remote file of a modality, with the part of `pyarrow.RecordBatchFileReader` that readers of clips use."""

    def __init__(self, data: str, name: str, file: StoredFile, cache: ShardCache | None) -> None:
        """Open the file ``name`` of the dataset ``data``. A ``cache`` keeps its index for all processes of the node."""
        self._store, self._name, self._file = Store(data), name, file
        if cache is None:
            index = pa.py_buffer(self._find_index() or self._make_index())
        else:
            index = cache.open_derived(f"{file.sha256}.index", lambda: self._find_index() or self._add_index())
        self.index_bytes: int = index.size
        self.entries, self.schema = parse_range_index(index)
        self.bytes_read = 0
        self.num_record_batches: int = self.entries.num_rows

    def entry(self, row: int) -> pa.RecordBatch:
        """Return the row of a clip in the index, without a request."""
        return self.entries.slice(row, 1)

    def get_batch(self, row: int) -> pa.RecordBatch:
        """Return the record batch of a clip, with one request."""
        start, end = (self.entries.column(name)[row].as_py() for name in ("start", "end"))
        return pa.ipc.read_record_batch(self._read(row, start, end), self.schema)

    def read_values(self, row: int, start: int, end: int) -> pa.Buffer:
        """Return the bytes [start, end) of the values in the last column of a clip, with one request."""
        data_start = self.entries.column("data_start")[row].as_py()
        return self._read(row, data_start + start, data_start + end)

    def read_images(self, row: int, images: range) -> list[pa.Buffer]:
        """Return consecutive images of a clip, with one request."""
        sizes = self.entries["image_bytes"][row].values.to_numpy().astype(np.int64)
        start, wanted = int(sizes[: images.start].sum()), sizes[images.start : images.stop].tolist()
        data = self.read_values(row, start, start + sum(wanted))
        return [data.slice(end - size, size) for size, end in zip(wanted, accumulate(wanted), strict=True)]

    def _read(self, row: int, start: int, end: int) -> pa.Buffer:
        """Return the bytes [start, end) of the file, which belong to a clip. The request is for whole blocks."""
        if start == end:
            return pa.py_buffer(b"")
        clip_start, clip_end = (self.entries.column(name)[row].as_py() for name in ("start", "end"))
        blocks = slice((start - clip_start) // BLOCK_BYTES, -((clip_start - end) // BLOCK_BYTES))
        first, last = clip_start + blocks.start * BLOCK_BYTES, min(clip_end, clip_start + blocks.stop * BLOCK_BYTES)
        expected = self.entries.column("crc32")[row].values.to_numpy()[blocks]
        for _ in range(DOWNLOAD_ATTEMPTS):
            data = self._request(first, last)
            self.bytes_read += len(data)
            if np.array_equal(block_checksums(data), expected):
                return pa.py_buffer(data).slice(start - first, end - start)
        raise self._file.changed_error()

    def _request(self, start: int, end: int) -> bytes:
        def read(fs: Any, path: str) -> bytes:
            try:
                data = read_range(fs, path, start, end)
            except Exception as error:
                # Stores reject a range after the end of a file, and no other attempt would help.
                if http_status(error) == 416 or (isinstance(error, OSError) and fs.size(path) != self._file.size):
                    return b""
                raise
            if len(data) > end - start:
                raise no_ranges_error(self._file.url)
            return data

        try:
            return self._store.request(self._name, read)
        except FileNotFoundError:
            raise self._file.missing_error() from None

    def _find_index(self) -> bytes | None:
        index = self._store.read(range_index_file(self._name))
        return index if index is not None and is_index_of(index, self._file.sha256) else None

    def _make_index(self) -> bytes:
        for _ in range(DOWNLOAD_ATTEMPTS):
            try:
                with _index_slots(os.getpid()), open_file(self._file.url, block_size=CHUNK_BYTES) as source:
                    index, sha256 = make_range_index(source)
            except FileNotFoundError:
                raise self._file.missing_error() from None
            except StoreError:
                raise
            except (pa.ArrowException, OSError, StopIteration):  # What Arrow raises for damaged bytes.
                continue
            if sha256 == self._file.sha256:
                return index
        raise self._file.changed_error()

    def _add_index(self) -> bytes:
        index = self._make_index()
        if self._store.url not in _read_only:
            try:
                self._store.put(range_index_file(self._name), index)
            except StoreError as error:
                _read_only.add(self._store.url)
                logger.warning("indexes cannot be added to the dataset, so every node makes its own: %s", error)
        return index


_read_only: set[str] = set()
"""Datasets to which this process could not add an index."""


def request_pool() -> ThreadPoolExecutor:
    """Return the threads in which this process waits for remote files."""
    return _pool(os.getpid())


# The id of the process is a key of these caches, because threads and locks do not survive a fork.


@cache
def _pool(process: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(REQUESTS_IN_FLIGHT, thread_name_prefix="gblend-ranges")


@cache
def _index_slots(process: int) -> threading.Semaphore:
    return threading.Semaphore(INDEXES_AT_ONCE)
