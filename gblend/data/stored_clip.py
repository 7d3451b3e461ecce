"""A clip as its shard stores it, from its rows in the files of its modalities."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.schemas import TensorSpec
from gblend.schemas.features import STORED_MODALITIES
from gblend.storage.mapped_file import ClipBlocks

Encoded = bytes | memoryview | pa.Buffer
"""One stored image. A buffer points into the memory-mapped file."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StoredClip:
    """The stored data of one clip. A modality is None if the clip lacks it or it was not read."""

    rgb: Sequence[Encoded] | None = None
    """Encoded frames, or H.264 packets. `gblend.data.image_reader` decodes them."""
    flow: Sequence[Encoded] | None = None
    """Encoded flow images, with the horizontal component above the vertical one."""
    logmel: np.ndarray | None = None
    """float16 (time, mel)."""
    audio_start_s: float = 0.0
    audio_end_s: float = 0.0
    """The audio covers [audio_start_s, audio_end_s) of the clip; both are 0 without audio. The rest is padding."""
    waveform: Encoded | None = None
    """The audio of the whole clip as a FLAC file (`gblend.storage.flac`)."""
    levels: np.ndarray | None = None
    """int16 (sample): the decoded audio. None: ``waveform`` must be decoded."""
    height: int = 0
    width: int = 0
    """Size of a frame in pixels; 0 without video."""
    columns: dict[str, np.ndarray] = field(default_factory=dict)
    """Custom tensors of the clip, float32, by modality."""
    logmel_blocks: ClipBlocks | None = None
    """If ``logmel`` is not checked yet: its blocks, by which a window checks the frames that it reads."""

    def has(self, modality: str) -> bool:
        """Return whether the clip has a modality."""
        return modality in self.columns or (modality in STORED_MODALITIES and getattr(self, modality) is not None)


class StoredImages(Sequence[Encoded]):
    """The encoded images of a clip. Each is looked up when it is needed, because a window uses few of them."""

    def __init__(self, values: pa.LargeBinaryArray, *, path: str = "", blocks: ClipBlocks | None = None) -> None:
        """With ``blocks``, each image is checked then, too."""
        _, offsets, data = values.buffers()
        self._offsets = np.frombuffer(offsets or b"", np.int64)[values.offset : values.offset + len(values) + 1]
        self._data, self._blocks = data or pa.py_buffer(b""), blocks
        self.path = path
        """Their file, for errors; empty if they have none."""

    def __len__(self) -> int:
        return max(0, len(self._offsets) - 1)

    def __getitem__(self, at: int) -> pa.Buffer:  # pyright: ignore[reportIncompatibleMethodOverride]
        at = range(len(self))[at]
        image = self._data[self._offsets.item(at) : self._offsets.item(at + 1)]
        if self._blocks is not None:
            self._blocks.check(image.address, image.size)
        return image

    def is_empty(self, at: int) -> bool:
        """Whether an image has no bytes, without reading them."""
        return self._offsets.item(at) == self._offsets.item(at + 1)


AUDIO_SPAN = ("audio_start_s", "audio_end_s")
"""Columns of `StoredClip` that both files with audio have."""


def values_in_row(modality: str, row: pa.RecordBatch, *, path: str = "", blocks: ClipBlocks | None = None) -> Any:
    """Return the `StoredImages` of a clip, or the numbers of its log-mel."""
    values = row.column(row.num_columns - 1)[0].values
    if modality == "logmel":
        return values.to_numpy(zero_copy_only=True)
    return () if values is None else StoredImages(values, path=path, blocks=blocks)


def decode_clip_rows(
    rows: Mapping[str, pa.RecordBatch],
    columns: Mapping[str, TensorSpec],
    values_of: Callable[[str, pa.RecordBatch], Any] = values_in_row,
) -> StoredClip:
    """Return a clip from its row in the file of every modality. ``columns`` holds the specs of custom modalities.

    ``values_of`` returns the images or the log-mel, for rows of an index, which have only the other columns.
    """
    values: dict = {"columns": {}}
    for modality, row in rows.items():
        if modality in columns:
            if row.column(f"has_{modality}")[0].as_py():
                flat = row.column("values")[0].values.to_numpy(zero_copy_only=True)
                shape = columns[modality].shape
                # Tensors from files may have any length in time.
                values["columns"][modality] = flat.reshape(-1, *shape[1:]) if len(shape) > 1 else flat
            continue
        if modality == "logmel":
            count = row.column("n_frames")[0].as_py()
            if count is not None:
                values["logmel"] = values_of(modality, row).reshape(count, row.column("n_mels")[0].as_py())
                values |= {name: row.column(name)[0].as_py() for name in AUDIO_SPAN}
            continue
        if modality == "waveform":
            audio = row.column("sound")[0]
            if audio.is_valid:
                values["waveform"] = audio.as_buffer()
                values |= {name: row.column(name)[0].as_py() for name in AUDIO_SPAN}
            continue
        height = row.column("height")[0].as_py()
        if height is not None and len(images := values_of(modality, row)) > 0:
            values[modality] = images
            values["height"], values["width"] = height, row.column("width")[0].as_py()
    return StoredClip(**values)
