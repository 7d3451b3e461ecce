"""Makes and parses ``<modality>.index``: where each clip and each of its images lies in the file, with checksums.

`gblend.schemas.indexes` describes the format.
"""

import hashlib
import io
import zlib
from functools import lru_cache
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.schemas.indexes import BLOCK_BYTES, FILE_SCHEMA_KEY, RANGE_COLUMNS
from gblend.schemas.tables import arrow_fields

MAGIC_BYTES = 8
"""An Arrow IPC file has these bytes before a stream of messages: the schema, then the record batches."""

DIGEST_BYTES = hashlib.sha256().digest_size


def make_range_index(source: io.BufferedIOBase) -> tuple[bytes, str]:
    """Read the file of a modality from start to end, one clip at a time. Return its index and its SHA-256.

    Raises:
        pyarrow.ArrowException: The file is no Arrow IPC file.
    """
    file = _RecordingFile(source)
    file.read(MAGIC_BYTES)
    messages = pa.ipc.MessageReader.open_stream(pa.PythonFile(file, mode="r"))
    schema = pa.ipc.read_schema(messages.read_next_message())
    numbers = [field for field in schema if pa.types.is_primitive(field.type)]
    file.take()
    rows = []
    for message in messages:
        stored = file.take()
        batch = pa.ipc.read_record_batch(message, schema)
        batch.validate(full=True)
        data, image_bytes = _last_column(batch)
        in_body = data.address - message.body.address if data is not None and data.size else 0
        rows.append(
            {
                "start": file.position - len(stored),
                "end": file.position,
                "crc32": block_checksums(stored),
                "data_start": file.position - message.body.size + in_body,
                "image_bytes": image_bytes,
                **{field.name: batch.column(field.name)[0].as_py() for field in numbers},
            }
        )
    while file.read(BLOCK_BYTES):  # The footer counts for the checksum.
        pass
    metadata = {FILE_SCHEMA_KEY: schema.serialize().to_pybytes()}
    index = pa.RecordBatch.from_pylist(rows, pa.schema([*arrow_fields(RANGE_COLUMNS), *numbers], metadata=metadata))
    sink = pa.BufferOutputStream()
    with pa.ipc.new_file(sink, index.schema) as writer:
        writer.write_batch(index)
    contents, sha256 = sink.getvalue().to_pybytes(), file.digest.hexdigest()
    return contents + _seal(contents, sha256), sha256


def is_index_of(index: bytes | memoryview, sha256: str) -> bool:
    """Return whether an index is undamaged, and was made of the file with this checksum."""
    return bytes(index[-DIGEST_BYTES:]) == _seal(index[:-DIGEST_BYTES], sha256)


def parse_range_index(index: pa.Buffer) -> tuple[pa.RecordBatch, pa.Schema]:
    """Return the rows of an index that has been checked, and the schema of its file."""
    rows = pa.ipc.open_file(index.slice(0, index.size - DIGEST_BYTES)).get_batch(0)
    return rows, _parse_schema(rows.schema.metadata[FILE_SCHEMA_KEY])


@lru_cache(maxsize=64)
def _parse_schema(serialized: bytes) -> pa.Schema:
    """The thousands of files of a modality share one object."""
    return pa.ipc.read_schema(pa.py_buffer(serialized))


def block_checksums(data: bytes) -> list[int]:
    """Return the CRC-32 of every block.

    >>> block_checksums(b"123456789") == [0xCBF43926], len(block_checksums(bytes(BLOCK_BYTES + 1)))
    (True, 2)
    """
    view = memoryview(data)
    return [zlib.crc32(view[start : start + BLOCK_BYTES]) for start in range(0, len(view), BLOCK_BYTES)]


def _seal(contents: bytes | memoryview, sha256: str) -> bytes:
    digest = hashlib.sha256(sha256.encode())
    digest.update(contents)
    return digest.digest()


def _last_column(batch: pa.RecordBatch) -> tuple[pa.Buffer | None, np.ndarray | None]:
    """Return the buffer with the values of the last column, and the size of each image if they are images."""
    column = batch.column(batch.num_columns - 1)
    buffers = column.buffers()
    if column.type != pa.list_(pa.large_binary()) or not len(column.values):
        return buffers[-1], None
    offsets = np.frombuffer(buffers[-2], np.int64, len(column.values) + 1)
    return buffers[-1], np.diff(offsets).astype(np.uint32)


class _RecordingFile(io.RawIOBase):
    """Passes reads on to a file, hashes all bytes, and keeps them until they are taken."""

    def __init__(self, source: io.BufferedIOBase) -> None:
        self._source, self._chunks = source, list[bytes]()
        self.position, self.digest = 0, hashlib.sha256()

    def readable(self) -> bool:
        return True

    def read(self, size: Any = -1) -> bytes:
        chunk = self._source.read(size)
        self._chunks.append(chunk)
        self.position += len(chunk)
        self.digest.update(chunk)
        return chunk

    def take(self) -> bytes:
        """Return what was read since the last call."""
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks)
