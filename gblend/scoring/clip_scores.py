"""The scores of every clip of an evaluation, as a Parquet file with a row for each clip of the split.

    clip_id
    label             index of the class, or a list of them in a multi-label task; null if the clip has no label
    log_probs         list of float32: log-probability of each class by the run's main predictor; null without one
    log_probs.<head>  the same for every head

With several tasks, all names but ``clip_id`` begin with ``<task>/``. The schema metadata has the names of the classes,
as in a manifest. Values are as in `gblend.scoring.head_outputs`. A clip that was left out has only its id.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from gblend.schemas import Task
from gblend.schemas.heads import head_name, tasks_by_key
from gblend.schemas.tables import pc
from gblend.schemas.task import decode_tasks, encode_tasks
from gblend.scoring.combine_heads import MaskedLogProbs
from gblend.scoring.head_outputs import HeadOutputs
from gblend.scoring.metrics import chunks
from gblend.storage.documents import reading
from gblend.storage.files import Store
from gblend.storage.open_file import open_file

LABEL, LOG_PROBS = "label", "log_probs"


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipScores:
    """What the heads of a model predict for the clips of a split, with or without labels."""

    clip_ids: Sequence[str]
    tasks: Mapping[str, Task]
    """By task key, as are the next two."""
    labels: Mapping[str, pa.Array]
    outputs: Mapping[str, HeadOutputs]
    """``counted`` is true wherever a head has a prediction."""

    def labelled(self, outputs: Mapping[str, HeadOutputs]) -> dict[str, HeadOutputs]:
        """Return outputs for these clips in which only those with a label count."""
        return {
            key: replace(task, counted=task.counted & self.labels[key].is_valid().to_numpy(zero_copy_only=False))
            for key, task in outputs.items()
        }


def write_clip_scores(
    path: str, scores: ClipScores, predictions: Mapping[str, MaskedLogProbs], *, left_out: Sequence[str] = ()
) -> None:
    """Write the file. ``predictions`` are those of the main predictor, ``left_out`` the ids of clips without any."""

    def rows(part: slice) -> pa.Table:
        columns = {"clip_id": pa.array(scores.clip_ids[part], pa.string())}
        for key, outputs in scores.outputs.items():
            main = predictions[key]
            columns[head_name(key, LABEL)] = scores.labels[key][part]
            columns[head_name(key, LOG_PROBS)] = _lists(main.log_probs[part], main.has_prediction[part])
            for head, values, counted in zip(outputs.heads, outputs.log_probs, outputs.counted, strict=True):
                columns[head_name(key, f"{LOG_PROBS}.{head}")] = _lists(values[part], counted[part])
        return pa.table(columns, metadata=encode_tasks(tuple(scores.tasks.values())))

    schema, (directory, _, name) = rows(slice(0, 0)).schema, path.rpartition("/")
    width = sum(outputs.log_probs[:, 0].size for outputs in scores.outputs.values())
    with Store(directory).publish([name]) as paths, pq.ParquetWriter(paths[name], schema, use_dictionary=False) as file:
        for part in chunks(len(scores.clip_ids), width):
            file.write_table(rows(part))
        if left_out:
            file.write_table(pa.Table.from_pylist([{"clip_id": clip_id} for clip_id in left_out], schema=schema))


def read_clip_scores(path: str) -> ClipScores:
    """Read the outputs of the heads from the file."""
    with open_file(path) as file, reading(path):
        table = pq.ParquetFile(file).read(use_threads=False)
    tasks = tasks_by_key(decode_tasks(table.schema.metadata, what=path))
    labels = {key: table[head_name(key, LABEL)].combine_chunks() for key in tasks}
    outputs = {}
    for key, task in tasks.items():
        prefix = head_name(key, f"{LOG_PROBS}.")
        columns = {name.removeprefix(prefix): table[name] for name in table.column_names if name.startswith(prefix)}
        counted = np.stack([column.is_valid().to_numpy() for column in columns.values()])
        log_probs = np.zeros((*counted.shape, len(task.classes)), np.float32)
        for at, column in enumerate(columns.values()):
            log_probs[at, counted[at]] = pc.list_flatten(column).to_numpy().reshape(-1, len(task.classes))
        outputs[key] = HeadOutputs(
            heads=tuple(columns),
            log_probs=log_probs,
            counted=counted,
            labels=_dense_labels(labels[key], task),
            positions=np.arange(len(table)),
        )
    return ClipScores(clip_ids=table["clip_id"].to_pylist(), tasks=tasks, labels=labels, outputs=outputs)


def _lists(values: np.ndarray, is_valid: np.ndarray) -> pa.Array:
    """Return the rows of an array as lists, and null for those that are not valid."""
    offsets = np.concatenate([[0], np.cumsum(is_valid) * values.shape[1]]).astype(np.int32)
    flat = pa.array(values[is_valid].reshape(-1), pa.float32())
    return pa.ListArray.from_arrays(pa.array(offsets), flat, mask=pa.array(~is_valid))


def _dense_labels(labels: pa.Array, task: Task) -> np.ndarray:
    if task.kind == "single":
        return labels.fill_null(-1).to_numpy().astype(np.int64)
    mask = np.zeros((len(labels), len(task.classes)), dtype=bool)
    mask[pc.list_parent_indices(labels).to_numpy(), pc.list_flatten(labels).to_numpy()] = True
    return mask
