"""The decoded clips of a dataset as a dataset of Ray Data, with a task for every shard."""

import pickle
from collections.abc import Iterator
from typing import Any, cast

import numpy as np
import ray.data

from gblend.data.decoded_clip import decode_clip
from gblend.data.export_source import ExportSource, label_column
from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip import decode_clip_rows
from gblend.schemas import DatasetInfo
from gblend.schemas.checks import require_one_of
from gblend.schemas.heads import tasks_by_key
from gblend.storage.dataset_files import changed_dataset_error
from gblend.storage.shard_files import ShardFiles


def read_clips(data: str, split: str | None, modalities: tuple[str, ...]) -> ray.data.Dataset:
    """Return a row for every clip of a split, or of all splits (`gblend.Dataset.to_ray`)."""
    source = ExportSource(data, modalities)
    if split is not None:
        require_one_of("split", split, tuple(source.splits))
    tasks, shards = tasks_by_key(source.info.tasks), []
    for name in [split] if split else source.splits:
        index = source.splits[name]
        for shard, positions in source.shards(name).items():
            clips = {
                int(index.rows[at]): {
                    "clip_id": index.clip_ids[at],
                    "split": name,
                    "group": index.groups[at],
                    **{
                        label_column(task.name, len(tasks)): index.labels[key][at].as_py()
                        for key, task in tasks.items()
                    },
                }
                for at in positions
            }
            shards.append({"shard": shard, "clips": pickle.dumps(clips)})  # Ray would turn the labels into arrays.
    rows = ray.data.from_items(shards, override_num_blocks=len(shards))
    return rows.flat_map(cast(Any, _decode_shard), fn_args=(data, source.info, source.modalities))


def _decode_shard(
    task: dict[str, Any], data: str, info: DatasetInfo, modalities: tuple[str, ...]
) -> Iterator[dict[str, Any]]:
    reader = ClipReader(ShardFiles.by_checked_ranges(data), info, modalities)
    for position, row in pickle.loads(task["clips"]).items():
        stored = reader.read_rows(task["shard"], position, modalities)
        # Ray reads when the rows are used, which may be long after the driver has listed them.
        if any(batch["clip_id"][0].as_py() != row["clip_id"] for batch in stored.values()):
            raise changed_dataset_error(data)
        clip = decode_clip(decode_clip_rows(stored, info.columns), info.features)
        for name in modalities:
            values = clip.columns.get(name) if name in info.columns else getattr(clip, name)
            row |= {name: _empty(name, info) if values is None else values, f"has_{name}": values is not None}
        yield row


def _empty(modality: str, info: DatasetInfo) -> np.ndarray:
    """Return an array of length 0 with the type and the axes of a modality. A column of tensors cannot hold None."""
    if modality in info.columns:
        return np.zeros((0, *info.columns[modality].shape[1:]), np.float32)
    shapes = {"rgb": (0, 0, 0, 3), "flow": (0, 2, 0, 0), "logmel": (0, info.features.logmel.mels), "waveform": (0,)}
    return np.zeros(shapes[modality], np.uint8 if modality == "rgb" else np.float32)
