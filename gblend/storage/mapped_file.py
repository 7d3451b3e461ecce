"""Reads clips from the memory map of a local modality file, and checks the bytes that are read against its index.

The blocks and their CRC-32 are those of remote reads (`gblend.storage.range_file`).
"""

import zlib
from collections.abc import Callable
from functools import cached_property
from typing import ClassVar
from weakref import WeakSet

import pyarrow as pa

from gblend.schemas.indexes import BLOCK_BYTES
from gblend.storage.range_index import parse_range_index

MAX_KEPT_INDEXES = 2**14
"""Largest number of indexes that a process keeps. Each is a memory map, of which Linux allows 65,530."""


class MappedIndex:
    """The index of a local file, as views of its memory map: it has no descriptor, and no private memory per clip."""

    def __init__(self, index: pa.Buffer, version: object) -> None:
        """``index`` must have been checked. ``version`` tells whether the file on the disk is still this one."""
        self._index, self.version = index, version
        entries, self.schema = parse_range_index(index)
        self.starts, self.ends, self.data_starts = (
            entries.column(name).to_numpy() for name in ("start", "end", "data_start")
        )
        checksums = entries.column("crc32")
        self.first_blocks, self.checksums = checksums.offsets.to_numpy(), checksums.values.to_numpy()

    def entries(self) -> pa.RecordBatch:
        """Return all columns. Windows need none of the others, and keeping them would double the memory."""
        return parse_range_index(self._index)[0]


class KeptIndexes:
    """The indexes of a reader by path, which outlast the maps of their files.

    A shuffled epoch of a large dataset needs another file for nearly every window. Its maps cannot stay, because their
    page tables would take 0.2 % of the dataset in each process. An index is 500 times smaller than its file.
    """

    _of_process: ClassVar[WeakSet[MappedIndex]] = WeakSet()

    def __init__(self) -> None:
        self._by_path: dict[str, MappedIndex] = {}

    def __reduce__(self) -> tuple[type, tuple[()]]:
        return KeptIndexes, ()

    def get(self, path: str) -> MappedIndex | None:
        """Return an index if it is kept."""
        return self._by_path.get(path)

    def offer(self, path: str, index: MappedIndex) -> None:
        """Keep an index if there is room. In a random order, replacing another one would gain nothing."""
        self._by_path.pop(path, None)
        if len(self._of_process) < MAX_KEPT_INDEXES:
            self._of_process.add(index)
            self._by_path[path] = index


class MappedFile:
    """A local file of a modality, with the part of `pyarrow.RecordBatchFileReader` that readers of clips use."""

    def __init__(self, contents: pa.Buffer, index: MappedIndex, error: Callable[[], Exception]) -> None:
        """``index`` must be that of the file. ``error`` returns what to raise for damaged bytes."""
        self._contents, self._index, self._error = contents, index, error
        self.schema = index.schema
        self.num_record_batches = len(index.starts)

    @cached_property
    def entries(self) -> pa.RecordBatch:
        """The rows of the index."""
        return self._index.entries()

    def entry(self, row: int) -> pa.RecordBatch:
        """Return the row of a clip in the index."""
        return self.entries.slice(row, 1)

    def get_batch(self, row: int) -> pa.RecordBatch:
        """Return the record batch of a clip, all of which is checked."""
        batch, blocks = self.get_unchecked_values(row)
        blocks.check_all()
        return batch

    def get_unchecked_values(self, row: int) -> tuple[pa.RecordBatch, "ClipBlocks"]:
        """Return the record batch of a clip, and its blocks, by which the caller checks the values that it reads."""
        index = self._index
        start, end = index.starts.item(row), index.ends.item(row)
        stored = self._contents.slice(start, end - start)
        checksums = index.checksums[index.first_blocks.item(row) : index.first_blocks.item(row + 1)]
        blocks = ClipBlocks(stored, memoryview(checksums), self._error)
        blocks.check(stored.address, max(1, index.data_starts.item(row) - start))  # Arrow trusts sizes and offsets.
        return pa.ipc.read_record_batch(stored, self.schema), blocks


class ClipBlocks:
    """The blocks of a clip's record batch. Each is checked once, when it is first needed."""

    def __init__(self, stored: pa.Buffer, checksums: memoryview, error: Callable[[], Exception]) -> None:
        self._address, self._bytes = stored.address, memoryview(stored)
        self._checksums, self._error = checksums, error
        self._is_checked = bytearray(len(checksums))

    def check(self, address: int, size: int) -> None:
        """Raise the file's error if the bytes at an address in the map are damaged."""
        start = address - self._address
        for block in range(start // BLOCK_BYTES, -(-(start + size) // BLOCK_BYTES)) if size else ():
            if not self._is_checked[block]:
                if zlib.crc32(self._bytes[block * BLOCK_BYTES : (block + 1) * BLOCK_BYTES]) != self._checksums[block]:
                    raise self._error()
                self._is_checked[block] = True

    def check_all(self) -> None:
        """Raise the file's error if any byte of the clip is damaged."""
        self.check(self._address, len(self._bytes))
