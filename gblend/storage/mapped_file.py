"""Reads clips from the memory map of a local modality file, and checks the bytes that are read against its index.

The blocks and their CRC-32 are those of remote reads (`gblend.storage.range_file`).
"""

import zlib
from collections.abc import Callable

import pyarrow as pa

from gblend.schemas.indexes import BLOCK_BYTES
from gblend.storage.range_index import parse_range_index


class MappedFile:
    """A local file of a modality, with the part of `pyarrow.RecordBatchFileReader` that readers of clips use."""

    def __init__(self, contents: pa.Buffer, index: pa.Buffer, error: Callable[[], Exception]) -> None:
        """``index`` must be that of the file. ``error`` returns what to raise for damaged bytes."""
        self._contents, self._error = contents, error
        self.entries, self.schema = parse_range_index(index)
        self.num_record_batches: int = self.entries.num_rows
        self._starts, self._ends, self._data_starts = (
            self.entries.column(name).to_numpy() for name in ("start", "end", "data_start")
        )
        checksums = self.entries.column("crc32")
        self._first_blocks, self._checksums = checksums.offsets.to_numpy(), checksums.values.to_numpy()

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
        start, end = int(self._starts[row]), int(self._ends[row])
        stored = self._contents.slice(start, end - start)
        checksums = self._checksums[self._first_blocks[row] : self._first_blocks[row + 1]]
        blocks = ClipBlocks(stored, memoryview(checksums), self._error)
        blocks.check(stored.address, max(1, int(self._data_starts[row]) - start))  # Arrow trusts sizes and offsets.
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
