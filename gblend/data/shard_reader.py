"""Reads clips from the files of their shards: from a memory map, or by byte ranges of a store.

`gblend.storage.shard_files` chooses where the bytes come from. Only `pyarrow` parses them, so no object is ever
unpickled. Callers check no bytes: a local file of tensors has no index with checksums, so it is hashed here when it is
first opened.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.data.clip_index import require_clips, require_file
from gblend.data.stored_clip import AUDIO_SPAN, StoredClip, decode_clip_rows, values_in_row
from gblend.schemas import DatasetInfo, feature_file
from gblend.storage.dataset_files import DamagedFileError, damaged_file_error
from gblend.storage.hashed_files import HashedFiles
from gblend.storage.mapped_file import ClipBlocks, MappedFile
from gblend.storage.range_file import RangeFile
from gblend.storage.shard_files import ClipFile, ShardFiles

OPEN_FILES = 256
"""Largest number of files that a process keeps mapped. Each takes page tables, and a copy also a file descriptor."""

INDEX_BYTES = 64 * 2**20
"""Largest size of the indexes of remote files that a process keeps. The cache of the node has the others."""

READ_IN_PARTS = ("rgb", "flow", "logmel")
"""Modalities of which a part can be read. A FLAC file and a custom tensor are read whole."""


class ClipReader:
    """Reader of stored clips by shard and row. Every process opens the files that it needs; threads share them."""

    def __init__(
        self, data: str | ShardFiles, info: DatasetInfo, modalities: tuple[str, ...], *, hashes_tensors: bool = True
    ) -> None:
        """A look at a few clips turns ``hashes_tensors`` off, because it would then read most of the dataset."""
        self.files = ShardFiles(data) if isinstance(data, str) else data
        self.files.expect(info)
        self.modalities = modalities
        """Those of the run."""
        self.info = info
        self._clips = {shard.name: shard.clips for shard in info.shards}
        self._open = _OpenFiles(self.files)
        self._hashed: HashedFiles | None = None
        if hashes_tensors and self.files.is_local and info.columns.keys() & set(modalities):
            self._hashed = HashedFiles([*self._clips], [*map(feature_file, info.columns)])
        self._accepted: dict[str, pa.Schema] = {}
        """The last schema of each modality that was checked."""
        self.damaged: dict[tuple[str, str], str] = {}
        """The error of each file that `read_intact_rows` has left out, by shard and modality."""

    @property
    def by_ranges(self) -> bool:
        """Whether reading waits for a store, so that `read_part` saves bytes, and threads save time."""
        return self.files.by_ranges

    def read(self, shard: str, row: int, modalities: tuple[str, ...] | None = None) -> StoredClip:
        """Read the given modalities of one clip; None reads all modalities of this reader."""
        selected = self.modalities if modalities is None else modalities
        return self.clip_of(shard, self.read_rows(shard, row, selected))

    def read_for_windows(self, shard: str, row: int, modalities: tuple[str, ...]) -> StoredClip:
        """Read a clip whose images and log-mel are checked only where `gblend.data.inputs.cut_window` reads them."""
        rows, blocks = dict[str, pa.RecordBatch](), dict[str, ClipBlocks]()
        for name in modalities:
            file = self.file(shard, name)
            if name in READ_IN_PARTS and isinstance(file, MappedFile):
                rows[name], blocks[name] = file.get_unchecked_values(row)
            else:
                rows[name] = self._read_row(file, shard, row, name)
        clip = self.clip_of(shard, rows, blocks)
        return replace(clip, logmel_blocks=blocks["logmel"]) if "logmel" in blocks else clip

    def read_intact(self, shard: str, row: int) -> StoredClip:
        """Read a clip to show or to measure it, without the modalities whose files are missing or damaged."""
        return self.clip_of(shard, self.read_intact_rows(shard, row))

    def read_rows(self, shard: str, row: int, modalities: tuple[str, ...]) -> dict[str, pa.RecordBatch]:
        """Return the row of one clip in the file of every given modality."""
        return {name: self._read_row(self.file(shard, name), shard, row, name) for name in modalities}

    def read_intact_rows(self, shard: str, row: int) -> dict[str, pa.RecordBatch]:
        """Return the rows of one clip that can be read, and enter the other files into `damaged`."""
        rows = {}
        for name in (name for name in self.modalities if (shard, name) not in self.damaged):
            try:
                rows |= self.read_rows(shard, row, (name,))
            except DamagedFileError as error:
                self.damaged[shard, name] = str(error)
        return rows

    def clip_of(
        self, shard: str, rows: Mapping[str, pa.RecordBatch], blocks: Mapping[str, ClipBlocks] | None = None
    ) -> StoredClip:
        """Return the clip in some rows of a shard."""

        def values_of(name: str, stored: pa.RecordBatch) -> Any:
            path = self.files.path(shard, feature_file(name))
            return values_in_row(name, stored, path=path, blocks=blocks.get(name) if blocks else None)

        return decode_clip_rows(rows, self.info.columns, values_of)

    def _read_row(self, file: ClipFile, shard: str, row: int, modality: str) -> pa.RecordBatch:
        if not self.files.is_local or isinstance(file, MappedFile):
            return file.get_batch(row)
        try:  # Without an index, only Arrow can notice damage.
            batch = file.get_batch(row)
            batch.validate()
        except (pa.ArrowInvalid, OSError) as error:
            raise damaged_file_error(self.files.path(shard, feature_file(modality)), f"is damaged ({error})") from None
        return batch

    def read_part(
        self, shard: str, row: int, modalities: tuple[str, ...], choose: Callable[[StoredClip], Mapping[str, range]]
    ) -> StoredClip:
        """Read a part of a clip by byte ranges, with at most one request per modality.

        ``choose`` gets the clip with its lengths and sizes. It returns the images, and the frames of the log-mel, that
        are needed. The other images are empty, and the rest of the log-mel is NaN.
        """
        files: dict[str, Any] = {name: self.file(shard, name) for name in modalities}
        rows = {name: file.entry(row) if name in READ_IN_PARTS else file.get_batch(row) for name, file in files.items()}

        def values_of(name: str, entry: pa.RecordBatch) -> Any:
            if name == "logmel":
                return np.full(entry["n_frames"][0].as_py() * entry["n_mels"][0].as_py(), np.nan, dtype=np.float16)
            return [b""] * len(entry["image_bytes"][0].values or ())

        clip = decode_clip_rows(rows, self.info.columns, values_of)
        for name, part in choose(clip).items():
            values = getattr(clip, name)
            if name == "logmel":
                stored = files[name].read_values(row, part.start * values.strides[0], part.stop * values.strides[0])
                values[part.start : part.stop] = np.frombuffer(stored, np.float16).reshape(-1, values.shape[1])
            else:
                values[part.start : part.stop] = files[name].read_images(row, part)
        return clip

    def audio_span_s(self, shard: str, row: int, modality: str) -> tuple[float, float] | None:
        """Return the start and the end of the stored audio of a clip, without reading its values.

        None if it has none, as a clip that had left the manifest before the modality was added.
        """
        file = self.file(shard, modality)
        stored = file.get_batch(row) if isinstance(file, pa.RecordBatchFileReader) else file.entry(row)
        start_s, end_s = (stored[name][0].as_py() for name in AUDIO_SPAN)
        return None if start_s is None else (start_s, end_s)

    def file(self, shard: str, modality: str) -> ClipFile:
        """Return the open file of a modality."""
        file = feature_file(modality)
        return self._open.get(shard, file, lambda: self._open_and_check(shard, file, modality))

    def _open_and_check(self, shard: str, file: str, modality: str) -> ClipFile:
        if self._hashed is not None and modality in self.info.columns:
            self.files.require_intact(shard, file, self._hashed)
        path, opened = self.files.path(shard, file), self.files.open_clips(shard, file)
        if (schema := opened.schema) is not self._accepted.get(modality):
            require_file(schema, modality, self.info, path)
            self._accepted[modality] = schema
        require_clips(opened.num_record_batches, self._clips[shard], path)
        return opened


class _OpenFiles:
    """The most recently used files of a process. A copy that is open cannot be removed from the cache."""

    def __init__(self, files: ShardFiles) -> None:
        self._files = files
        self._open: OrderedDict[tuple[str, str], tuple[ClipFile, int]] = OrderedDict()
        self._bytes = 0
        self._lock = threading.Lock()
        self._opening: dict[tuple[str, str], threading.Lock] = {}

    def __reduce__(self) -> tuple[type, tuple[ShardFiles]]:
        return _OpenFiles, (self._files,)

    def get(self, shard: str, file: str, open_file: Callable[[], ClipFile]) -> ClipFile:
        """Return a file, which is opened unless it is open. Other threads that need it wait meanwhile."""
        key = (shard, file)
        with self._opening.setdefault(key, threading.Lock()):
            with self._lock:
                if key in self._open:
                    self._open.move_to_end(key)
                    return self._open[key][0]
                size = 0
                if (cache := self._files.copies) is not None:
                    size = self._files.stored(shard, file).size
                    self._close_until(files=OPEN_FILES - 1, size_bytes=cache.mapped_bytes - size)
                elif not self._files.by_ranges:
                    self._close_until(files=OPEN_FILES - 1)
            opened = open_file()
            with self._lock:
                if isinstance(opened, RangeFile):
                    size = opened.index_bytes
                    self._close_until(size_bytes=INDEX_BYTES - size)
                self._open[key] = opened, size
                self._bytes += size
            return opened

    def _close_until(self, *, files: float = np.inf, size_bytes: float = np.inf) -> None:
        while self._open and (len(self._open) > files or self._bytes > size_bytes):
            self._bytes -= self._open.popitem(last=False)[1][1]
