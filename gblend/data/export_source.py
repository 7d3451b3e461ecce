"""The clips of a dataset, shard by shard, with all that is known about them: what exports to other formats write."""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Literal

import cv2
import numpy as np
import pyarrow as pa

from gblend.config import ComputeConfig
from gblend.data.clip_index import resolve_modalities
from gblend.data.image_reader import ImageReader
from gblend.data.shard_reader import ClipReader
from gblend.data.split import open_split
from gblend.data.stored_clip import StoredClip, decode_clip_rows
from gblend.errors import InputError
from gblend.schemas import FeatureSpec
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.layout import CLIPS_FILE
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.shard_cache import GIB, ShardCache
from gblend.storage.shard_files import ShardFiles


@dataclass(frozen=True, kw_only=True, slots=True)
class ExportedClip:
    """A clip and its annotations."""

    number: int
    """Position in its split."""
    facts: dict[str, Any]
    """``clip_id``, ``uri``, ``start_s``, ``end_s`` and ``group`` of the manifest, ``duration_s`` and ``split``."""
    labels: dict[str, Any]
    """Class index per task name, or a list of them for a multi-label task; None if the clip is not labelled."""
    media: StoredClip
    """Images, audio and custom tensors, as they are stored."""
    times_s: dict[str, list[float]]
    """For ``rgb`` and ``flow``, the time of every image from the start of the clip."""
    features: FeatureSpec
    """How the media are stored."""

    def images(self, modality: Literal["rgb", "flow"]) -> list[bytes]:
        """Return the image files of a modality, in the size of a frame: stored JPEGs as they are, others as PNG."""
        if self.codec(modality) == "jpg":
            return [bytes(image) for image in (self.media.rgb if modality == "rgb" else self.media.flow) or ()]
        images = ImageReader(self.media, modality, self.features)
        arrays = (np.flip(image, 2) if modality == "rgb" else np.concatenate(image) for image in images)
        return [cv2.imencode(".png", array)[1].tobytes() for array in arrays]

    def codec(self, modality: Literal["rgb", "flow"]) -> Literal["jpg", "png"]:
        """Return the suffix of the image files of a modality."""
        rgb, flow = self.features.rgb, self.features.flow
        is_stored_jpeg = rgb.codec == "jpeg" if modality == "rgb" else flow.codec == "jpeg" and flow.downscale == 1
        return "jpg" if is_stored_jpeg else "png"

    def row(self) -> dict[str, Any]:
        """Return the clip as a row of a table of its split. The row has no entry, or None, for what the clip lacks."""
        row = {name: value for name, value in self.facts.items() if name != "split"}
        row |= {label_column(task, len(self.labels)): label for task, label in self.labels.items()}
        for name, times_s in self.times_s.items():
            assert name in ("rgb", "flow")
            row |= {name: self.images(name) or None, f"{name}_times_s": times_s or None}
        if self.media.waveform is not None:
            row["waveform"] = bytes(self.media.waveform)
        if self.media.logmel is not None:
            row["logmel"] = self.media.logmel.astype(np.float32)
        return row | self.media.columns


def label_column(task: str, tasks: int) -> str:
    """Return the name of a task's column in a table. Lance allows no dots in it.

    >>> label_column("verb", 1), label_column("verb.main", 2)
    ('label', 'label_verb_main')
    """
    return "label" if tasks == 1 else f"label_{task.replace('.', '_')}"


class ExportSource:
    """A dataset to export, with some of its modalities, or all that are stored."""

    def __init__(self, data: str, modalities: tuple[str, ...] = ()) -> None:
        self.info = read_dataset_info(data)
        self.modalities = resolve_modalities(self.info, modalities, readers="all")
        self._files = ShardFiles(data, ShardCache(limit_bytes=int(ComputeConfig().cache_gib * GIB)))
        self._files.expect(self.info, self.modalities, [shard.name for shard in self.info.shards if shard.clips])
        self._reader = ClipReader(self._files, self.info, self.modalities)
        self.splits = {}
        """The clips of each split, sorted by shard."""
        for split in self.info.splits:
            index = open_split(self._files, self.info, split, (), missing="keep", unlabelled="keep").clips
            self.splits[split] = index.take(np.argsort(list(index.shards), kind="stable"))
        self.after_clip: Callable[[int], object] = lambda _: None
        """Called with the number of exported clips after each."""
        self._done = 0

    def shards(self, split: str) -> dict[str, range]:
        """Return the positions of a split's clips by shard."""
        ranges, first = {}, 0
        for shard, clips in itertools.groupby(self.splits[split].shards):
            ranges[shard] = range(first, first + len(list(clips)))
            first = ranges[shard].stop
        return ranges

    def clips(self, split: str, positions: range) -> Iterator[ExportedClip]:
        """Read the clips of one of the `shards`."""
        index, tasks = self.splits[split], tasks_by_key(self.info.tasks)
        stored = self._files.read_table(index.shards[positions[0]], CLIPS_FILE)
        times = stored.select(["start_s", "end_s", "duration_s"]).to_pylist()
        for i in positions:
            row = int(index.rows[i])
            media = self._reader.read_rows(index.shards[i], row, self.modalities)
            yield ExportedClip(
                number=i,
                facts={
                    "clip_id": index.clip_ids[i],
                    "uri": index.uris[i],
                    "start_s": times[row]["start_s"],
                    "end_s": times[row]["end_s"],
                    "group": index.groups[i],
                    "duration_s": times[row]["duration_s"],
                    "split": split,
                },
                labels={task.name: index.labels[key][i].as_py() for key, task in tasks.items()},
                media=decode_clip_rows(media, self.info.columns),
                times_s={
                    name: media[name].column("pts_s")[0].as_py() or [] for name in ("rgb", "flow") if name in media
                },
                features=self.info.features,
            )
            self._done += 1
            self.after_clip(self._done)

    def divided_groups(self) -> int:
        """Count the groups that have clips in several splits."""
        groups = [set(index.groups) for index in self.splits.values()]
        return sum(sum(group in others for others in groups) > 1 for group in set().union(*groups))

    def table_schema(self) -> pa.Schema:
        """Return the columns of a table of clips, as `ExportedClip.row` fills them."""
        text, number = pa.string(), pa.float64()
        columns: dict[str, pa.DataType] = {"clip_id": text, "uri": text, "start_s": number, "end_s": number}
        columns |= {"group": text, "duration_s": number}
        for task in self.info.tasks:
            column = label_column(task.name, len(self.info.tasks))
            if column in columns:
                raise InputError(f"two tasks have the column {column}, because . becomes _; rename one in the manifest")
            columns[column] = task.arrow_type
        for name in self.modalities:
            if name in columns:
                others = " ".join(each for each in self.modalities if each != name)
                raise InputError(
                    f"the modality {name} has the name of another column; leave it out with --modalities {others}"
                )
            if name in ("rgb", "flow"):
                columns |= {name: pa.list_(pa.large_binary()), f"{name}_times_s": pa.list_(number)}
            elif name == "waveform":
                columns[name] = pa.large_binary()
            else:
                columns[name] = self._tensor_type(name)
        return pa.schema(columns)

    def _tensor_type(self, modality: str) -> pa.DataType:
        """Return the type of ``logmel`` or of a custom modality. With several axes, the first has any length."""
        shape = (1, self.info.features.logmel.mels) if modality == "logmel" else self.info.columns[modality].shape
        kind: pa.DataType = pa.float32()
        for length in reversed(shape[1:] if len(shape) > 1 else shape):
            kind = pa.list_(kind, length)
        return pa.list_(kind) if len(shape) > 1 else kind

    def describe(self) -> dict[str, Any]:
        """Return what a reader must know about all clips, as plain JSON values."""
        features = self.info.features
        return {
            "classes": {task.name: list(task.classes) for task in self.info.tasks},
            "features": {name: features.describe(name) for name in features.modalities if name in self.modalities},
        }
