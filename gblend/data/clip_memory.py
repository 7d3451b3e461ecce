"""Clips in memory: the training inputs of a dataset, read and decoded once for all processes of a machine.

A custom modality is one array with the tensors of all clips, so that a batch is an index into it. Images are kept in
the size that windows have, or in their stored size if windows differ, and audio as samples, from their first use on.
Without enough memory, clips are read from their shards every time (`gblend.data.shard_reader`).
`gblend.storage.shared_memory` limits the memory.
"""

import hashlib
import json
import math
import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import accumulate
from typing import Any, Literal

import numpy as np
import pyarrow as pa
from jaxtyping import Float32, Int

from gblend.config import InputConfig
from gblend.data.choose_window import VISUAL
from gblend.data.clip_index import ClipIndex, clip_numbers, require_file
from gblend.data.crops import resize, scaled_size
from gblend.data.image_reader import ImageReader, SharedPackets
from gblend.data.inputs import custom_inputs, stretch
from gblend.data.stored_clip import Encoded, StoredClip, StoredImages
from gblend.schemas import DatasetInfo, FeatureSpec, TensorSpec, feature_file
from gblend.schemas.layout import DATASET_FILE
from gblend.schemas.tables import pc
from gblend.storage.files import Store, is_local, read_bytes
from gblend.storage.flac import count_levels, read_levels
from gblend.storage.shard_files import ShardFiles
from gblend.storage.shared_memory import SharedMemory, SharedRow, SharedRows, make_row

Share = Callable[[str, int, int], SharedRow]
"""Takes a modality, the number of its images or waveforms, and the bytes of each.
Returns their shared cache."""

MAX_OVERLAP = 1.5
"""Frames of all windows of a clip, over its stored frames, up to which the windows hardly overlap."""


def decode_once(
    clip: StoredClip, modalities: Sequence[str], config: InputConfig, spec: FeatureSpec, share: Share | None = None
) -> StoredClip:
    """Return a clip in the form of raw storage, whose images are decoded on first use and then cached.

    With ``share``, other processes use the same cache.
    """
    height, width = _size(clip, config)
    decoded: dict[str, Any] = {}
    for name in VISUAL:
        images = clip.rgb if name == "rgb" else clip.flow
        if images is not None and name in modalities:
            row = make_row if share is None else share(name, len(images), _image_bytes(clip, name, config))
            decode = partial(_decode, images=ImageReader(clip, name, spec), modality=name, size=(height, width))
            decoded[name] = _DecodedImages(images, decode, row)
    if clip.waveform is not None and "waveform" in modalities:
        audio = memoryview(clip.waveform)
        row = make_row if share is None else share("waveform", 1, decoded_bytes(clip, "waveform", config))
        decoded["levels"] = np.frombuffer(row(0, lambda: read_levels(audio).data.cast("B")), dtype=np.int16)
    return replace(clip, height=height, width=width, **decoded)


def decode_for_views(
    clip: StoredClip, modalities: Sequence[str], config: InputConfig, spec: FeatureSpec, *, views: int
) -> StoredClip:
    """Return a clip for ``views`` successive windows, as `decode_once` does.

    If they hardly overlap, each converts only its crops of H.264 frames, which takes 0.7 of the time of converting and
    keeping whole frames.
    """
    decoded = decode_once(clip, modalities, config, spec)
    if clip.rgb is None or "rgb" not in modalities or spec.rgb.codec != "h264":
        return decoded
    is_resized = scaled_size(clip.height, clip.width, config, None) != (clip.height, clip.width)
    if is_resized or views * config.frames > MAX_OVERLAP * len(clip.rgb):
        return decoded
    return replace(decoded, rgb=SharedPackets(clip, spec, kept=config.frames))


def decoded_bytes(clip: StoredClip, modality: str, config: InputConfig) -> int:
    """Return the memory that the decoded images or the audio of a clip take. A log-mel is not decoded."""
    if modality == "waveform" and clip.waveform is not None:
        return 2 * count_levels(memoryview(clip.waveform))
    images = {"rgb": clip.rgb, "flow": clip.flow}.get(modality)
    return 0 if images is None else len(images) * _image_bytes(clip, modality, config)


class _DecodedImages(Sequence[Encoded]):
    """The images of a clip, decoded when they are needed."""

    def __init__(self, images: Sequence[Encoded], decode: Callable[[int], np.ndarray], row: SharedRow) -> None:
        self._images, self._decode, self._row = images, decode, row
        self._decoded: dict[int, Encoded] = {}

    def __len__(self) -> int:
        return len(self._images)

    def __getitem__(self, at: int) -> Encoded:  # pyright: ignore[reportIncompatibleMethodOverride]
        if at not in self._decoded:
            # Of videos, only the images that windows read are computed. Others are empty.
            images = self._images
            is_empty = images.is_empty(at) if isinstance(images, StoredImages) else not len(images[at])
            self._decoded[at] = b"" if is_empty else self._row(at, lambda: self._decode(at).data.cast("B"))
        return self._decoded[at]


def decoded_form(modality: str, config: InputConfig) -> str:
    """Return a key for the settings that a decoded modality depends on.

    Runs with the same key share decoded clips.
    """
    return "stored" if not config.has_one_scale or modality == "waveform" else f"{config.scale_px} {config.crop_px}"


def _size(clip: StoredClip, config: InputConfig) -> tuple[int, int]:
    """Return the height and width of decoded frames: the size of windows, or the stored size if windows differ."""
    is_stored_size = clip.height == 0 or not config.has_one_scale  # A height of 0 means no frame.
    return (clip.height, clip.width) if is_stored_size else scaled_size(clip.height, clip.width, config, None)


def _image_bytes(clip: StoredClip, modality: str, config: InputConfig) -> int:
    return math.prod(_size(clip, config)) * (3 if modality == "rgb" else 2)


def _decode(at: int, images: ImageReader, modality: Literal["rgb", "flow"], size: tuple[int, int]) -> np.ndarray:
    image = images[at]
    if size == (image.shape[:2] if modality == "rgb" else image.shape[1:]):
        return image
    if modality == "rgb":
        return resize(image, size)
    return np.concatenate([resize(image[0], size), resize(image[1], size)])


BLOCK_VALUES = 2**22
"""Number of values that are standardized at a time."""


class ClipMemory:
    """The clips of a dataset in memory, numbered in the order of the shards.

    All readers of a dataset on this machine share the memory, at most ``limit_bytes``. A changed dataset gets new
    memory.
    """

    def __init__(self, files: ShardFiles, info: DatasetInfo, limit_bytes: int | None) -> None:
        path = f"{files.data.rstrip('/')}/{DATASET_FILE}"
        changed_ns = os.stat(Store(path).root).st_mtime_ns if is_local(path) else 0
        key = f"{path} {changed_ns} {hashlib.sha256(read_bytes(path)).hexdigest()}"
        self._files, self._info, self._memory = files, info, SharedMemory(key, limit_bytes)
        self._shards = [shard for shard in info.shards if shard.clips]
        self.clips = sum(shard.clips for shard in self._shards)
        starts = accumulate((shard.clips for shard in self._shards), initial=0)
        self._first_rows = {shard.name: first for shard, first in zip(self._shards, starts, strict=False)}
        self._arrays: dict[tuple[str, TensorSpec], np.ndarray | None] = {}
        self._decoded: dict[str, SharedRows] = {}

    def __getstate__(self) -> dict:
        return {**self.__dict__, "_arrays": {}}

    def numbers(self, clips: ClipIndex) -> Int[np.ndarray, " clips"]:
        """Return the number of each clip."""
        return clip_numbers(self._shards, list(clips.shards.counts()), clips.shards.codes(), clips.rows)

    def buffer(self, name: str, make: Callable[[], pa.Buffer]) -> pa.Buffer:
        """Return a shared buffer that the dataset and ``name`` determine.

        One process of this machine makes it.
        """
        return self._memory.buffer(name, make)

    def may_keep(self, config: InputConfig, modalities: Sequence[str]) -> bool:
        """Whether `share` may keep the images or the audio of any of these modalities."""
        keys = (f"{name} {decoded_form(name, config)}" for name in modalities if name in (*VISUAL, "waveform"))
        return self._memory.limit_bytes != 0 and any(
            key not in self._decoded or not self._decoded[key].is_too_large for key in keys
        )

    def share(self, clip: int, config: InputConfig, modality: str, count: int, size: int) -> SharedRow:
        """Return the shared cache for the decoded images or the audio of a clip: ``count`` rows of ``size`` bytes."""
        key = f"{modality} {decoded_form(modality, config)}"
        if key not in self._decoded:
            self._decoded[key] = SharedRows(self._memory, key, clips=self.clips)
        return self._decoded[key].of(clip, count=count, size=size)

    def inputs(self, name: str, spec: TensorSpec) -> Float32[np.ndarray, "clips channels ..."] | None:
        """Return the tensors as models see them; None without enough memory.

        Rows of clips without a tensor are undefined.
        """
        if (name, spec) not in self._arrays:

            def fill(inputs: np.ndarray) -> None:
                assert stored is not None
                block = max(1, BLOCK_VALUES // spec.size)
                for first in range(0, len(inputs), block):
                    inputs[first : first + block] = custom_inputs(stored[first : first + block], spec)

            stored = self.stored(name, spec)
            shape = (self.clips, spec.channels, *spec.shape[:-1])
            key = f"{name} {json.dumps(spec.to_json())}"
            self._arrays[name, spec] = None if stored is None else self._memory.array(key, shape, fill)
        return self._arrays[name, spec]

    def stored(self, name: str, spec: TensorSpec) -> Float32[np.ndarray, "clips ..."] | None:
        """Return the tensors as they are stored, stretched to the shape of the spec; None without enough memory."""

        def fill(tensors: np.ndarray) -> None:
            for shard in self._shards:
                first = self._first_rows[shard.name]
                self._read_shard(shard.name, name, tensors[first : first + shard.clips], average=spec.averaged)

        return self._memory.array(f"{name} {spec.shape} {spec.averaged}", (self.clips, *spec.shape), fill)

    def _read_shard(self, shard: str, name: str, tensors: np.ndarray, *, average: bool) -> None:
        table = self._files.read_table(shard, feature_file(name))
        require_file(table.schema, name, self._info, self._files.path(shard, feature_file(name)))
        has = table[f"has_{name}"].to_numpy()
        values = pc.list_flatten(table["values"]).to_numpy()
        lengths = pc.list_value_length(table["values"]).drop_null().to_numpy()
        if (lengths == tensors[0].size).all():
            tensors[has] = values.reshape(-1, *tensors.shape[1:])
            return
        for row, end, length in zip(np.flatnonzero(has), np.cumsum(lengths), lengths, strict=True):
            stored = values[end - length : end].reshape(-1, *tensors.shape[2:])
            tensors[row] = stretch(stored, tensors.shape[1], average=average)
