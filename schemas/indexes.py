"""Indexes: files that say where things are, so that a reader need not open every shard or download a whole file.

``index.parquet`` has a row for each ``clips.arrow`` and each file of a built-in modality. ``dataset.json`` has its
checksum. ``<modality>.index``, beside ``<modality>.arrow``, has a row for each clip. It is an Arrow IPC file with one
record batch, followed by the SHA-256 of the checksum of ``<modality>.arrow`` and of that Arrow file.

Both follow from the shards. A reader that finds an index missing, damaged or outdated reads the shards instead.
"""

import pyarrow as pa

from gblend.schemas.tables import Column, arrow_fields

DATASET_INDEX_FILE = "index.parquet"

DATASET_INDEX_COLUMNS = (
    Column(name="shard", type=pa.string(), nullable=False, meaning="directory of the shard"),
    Column(name="file", type=pa.string(), nullable=False, meaning="name of the file in it"),
    Column(name="bytes", type=pa.int64(), nullable=False, meaning="size of the file"),
    Column(name="sha256", type=pa.string(), nullable=False, meaning="checksum of the file"),
    Column(name="missing", type=pa.list_(pa.int32()), nullable=False, meaning="rows of the clips without the modality"),
)

DATASET_INDEX_SCHEMA = pa.schema(arrow_fields(DATASET_INDEX_COLUMNS))

ORIGIN_COLUMN = "origin_sha256"
"""Further column if shards are copies: `gblend.schemas.shard_specs.origin_of` each file."""

BLOCK_BYTES = 8192
"""Bytes that share a checksum. Checksums then take 0.05 % of a file, and a request reads one block more on average."""

RANGE_COLUMNS = (
    Column(name="start", type=pa.int64(), nullable=False, meaning="first byte of the clip's record batch"),
    Column(name="end", type=pa.int64(), nullable=False, meaning="the byte after it"),
    Column(name="crc32", type=pa.list_(pa.uint32()), nullable=False, meaning="of each block, counted from `start`"),
    Column(name="data_start", type=pa.int64(), nullable=False, meaning="first byte of the values of the last column"),
    Column(name="image_bytes", type=pa.list_(pa.uint32()), meaning="size of each frame or flow image"),
)
"""First columns of ``<modality>.index``. The columns of ``<modality>.arrow`` that hold one number follow."""

FILE_SCHEMA_KEY = b"gblend.schema"
"""Key in the schema metadata of ``<modality>.index``. The value is the serialized schema of ``<modality>.arrow``."""


def range_index_file(file: str) -> str:
    """Return the name of the index of a modality's file.

    >>> range_index_file("train/00000/rgb.arrow")
    'train/00000/rgb.index'
    """
    return f"{file.removesuffix('.arrow')}.index"
