"""The index of the clips of a split: ids, labels and modalities, and where each clip is stored.

It comes from the table of annotations and ``index.parquet``. The ``clips.arrow`` of every shard is read only for
datasets that lack one of these.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Int

from gblend.data.annotations import read_annotations
from gblend.data.text_column import TextColumn
from gblend.errors import InputError
from gblend.schemas import (
    DatasetInfo,
    ShardEntry,
    Task,
    clips_schema,
    feature_file,
    feature_schema,
    tensor_schema,
)
from gblend.schemas.checks import require_columns
from gblend.schemas.features import SPEC_KEY, STORED_MODALITIES
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.layout import CLIPS_FILE, DATASET_FILE
from gblend.schemas.tables import PRESENCE_COLUMNS, arrow_fields, has_modality, pc
from gblend.schemas.tensor import TensorForm
from gblend.storage.dataset_files import HINT, damaged_file_error, read_dataset_index
from gblend.storage.shard_files import ShardFiles

TEXT_FIELDS = ("clip_ids", "groups", "shards", "uris")
"""Fields of `ClipIndex` that hold text."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipIndex:
    """The clips of a split, read without opening the large feature files. All arrays have one entry per clip."""

    clip_ids: TextColumn
    """Unique ids."""
    groups: TextColumn
    """Groups that a hold-out must not divide."""
    labels: dict[str, pa.Array]
    """Per task key (`gblend.schemas.heads`), class indices as int32, or lists of them for a multi-label task. Null
    marks an unlabelled clip."""
    present: dict[str, Bool[np.ndarray, " clips"]]
    """Per modality of the run, whether the clip has it."""
    shards: TextColumn
    """Shard directory of each clip, relative to the dataset."""
    rows: Int[np.ndarray, " clips"]
    """Row of each clip in its shard."""
    uris: TextColumn
    """Source file of each clip, relative to the video root."""

    def __len__(self) -> int:
        return len(self.clip_ids)

    def labelled(self) -> Bool[np.ndarray, " clips"]:
        """Return the mask of the clips that have a label for at least one task."""
        return np.any([column.is_valid().to_numpy(zero_copy_only=False) for column in self.labels.values()], axis=0)

    def take(self, chosen: np.ndarray) -> "ClipIndex":
        """Return the index of some clips, chosen by position or by a mask."""
        positions = np.flatnonzero(chosen) if chosen.dtype == bool else chosen
        return ClipIndex(
            labels={key: column.take(pa.array(positions)) for key, column in self.labels.items()},
            present={name: mask[positions] for name, mask in self.present.items()},
            rows=self.rows[positions],
            **{name: getattr(self, name).take(positions) for name in TEXT_FIELDS},
        )

    def to_arrow(self) -> pa.RecordBatch:
        """Return the index as one record batch."""
        columns = {name: getattr(self, name).array for name in TEXT_FIELDS} | {"rows": self.rows}
        columns |= {f"labels.{key}": column for key, column in self.labels.items()}
        # Arrow would pack a mask into bits, which NumPy cannot read in place.
        columns |= {f"present.{name}": mask.view(np.uint8) for name, mask in self.present.items()}
        return pa.record_batch(columns)

    @classmethod
    def from_arrow(cls, batch: pa.RecordBatch) -> "ClipIndex":
        """Return the index in the result of `to_arrow`, without copying it."""
        return cls(
            labels=_columns(batch, "labels."),
            present={name: mask.to_numpy().view(bool) for name, mask in _columns(batch, "present.").items()},
            rows=batch["rows"].to_numpy(),
            **{name: TextColumn(batch[name]) for name in TEXT_FIELDS},
        )


def _columns(batch: pa.RecordBatch, prefix: str) -> dict[str, pa.Array]:
    return {name.removeprefix(prefix): batch[name] for name in batch.schema.names if name.startswith(prefix)}


def resolve_modalities(
    info: DatasetInfo, requested: tuple[str, ...], *, readers: Literal["networks", "all"] = "networks"
) -> tuple[str, ...]:
    """Return the requested modalities in the order of heads and tables; an empty request stands for all of them.

    For ``networks``, the waveform is not among these, because it needs an encoder that the user names, and neither is
    what no clip has, such as the audio of a dataset of images.
    """
    if not requested:
        if readers == "all":
            return info.stored_modalities
        counts = info.present.values()
        return tuple(name for name in info.modalities if any(each.get(name, 1) for each in counts)) or info.modalities
    stored = info.stored_modalities
    missing = [name for name in requested if name not in stored]
    if missing:
        is_known = missing[0] in STORED_MODALITIES
        raise InputError(
            f"the dataset has no modality {missing[0]!r}; it holds {', '.join(stored)}; add it with `gblend "
            f"{'preprocess --modalities' if is_known else 'column --name'} {missing[0]}` or leave it out"
        )
    return tuple(name for name in stored if name in requested)


def added_modalities(info: DatasetInfo) -> tuple[str, ...]:
    """Return the embeddings, features and columns that some clip in use has."""
    return tuple(name for name in resolve_modalities(info, ()) if name in info.columns)


def read_index(
    data: str | ShardFiles, info: DatasetInfo, split: str, modalities: tuple[str, ...], *, fold: str = ""
) -> ClipIndex:
    """Read the index of all stored clips of a split, in stored order. `gblend.data.split.open_split` selects from them.

    An empty split and a label that is no class are errors.
    """
    files = ShardFiles(data) if isinstance(data, str) else data
    columns = [*(task.column for task in info.tasks), "clip_id", "group", "uri"]
    if info.annotations or fold:
        table, shards, rows = _from_annotations(files, info, split, columns, fold=fold)
    else:
        table, shards, rows = _from_shards(files, info, split, columns)
    used = [info.shards[number] for number in np.unique(shards)]
    in_used = clip_numbers(used, [shard.name for shard in info.shards], shards, rows)
    return ClipIndex(
        clip_ids=TextColumn(table["clip_id"].combine_chunks()),
        groups=TextColumn(table["group"].combine_chunks()),
        labels={key: table[task.column].combine_chunks() for key, task in tasks_by_key(info.tasks).items()},
        present={name: has[in_used] for name, has in _read_presence(files, info, used, modalities).items()},
        shards=TextColumn(shard.name for shard in info.shards).take(shards),
        rows=rows,
        uris=TextColumn(table["uri"].combine_chunks()),
    )


Rows = tuple[pa.Table, Int[np.ndarray, " clips"], Int[np.ndarray, " clips"]]
"""Annotations of some clips, the position of each clip's shard in ``dataset.json``, and its row in that shard."""


def _from_annotations(files: ShardFiles, info: DatasetInfo, split: str, columns: list[str], *, fold: str) -> Rows:
    table = read_annotations(files.data, info, fold)
    names = pa.array([shard.name for shard in info.shards], pa.string())
    shards = pc.index_in(table["ledger.shard"], value_set=names).fill_null(-1).to_numpy()
    is_stored = pc.and_(pc.equal(table["split"], split), pc.equal(table["ledger.status"], "ok")).fill_null(False)
    chosen = np.flatnonzero(is_stored.to_numpy() & (shards >= 0))
    if not len(chosen):
        if fold:
            raise InputError(f"no clip of split {split!r} could be stored for fold {fold}; leave this fold out")
        info.require_split(split)
    rows = table["ledger.row"].fill_null(0).to_numpy().astype(np.int64)
    chosen = chosen[np.lexsort((rows[chosen], shards[chosen]))]
    if ((np.diff(shards[chosen]) == 0) & (np.diff(rows[chosen]) == 0)).any():
        # Releases up to 0.15.0 wrote that for shards that were copied from another dataset.
        raise InputError(f"{files.data}/{info.annotations} names one row of a shard for several clips; {HINT}")
    table = table.select(columns).take(chosen)
    _check_labels(table, info.tasks, f"{files.data}/{info.annotations}")
    return table, shards[chosen], rows[chosen]


def _from_shards(files: ShardFiles, info: DatasetInfo, split: str, columns: list[str]) -> Rows:
    def read(shard: ShardEntry) -> pa.Table:
        path, table = files.path(shard.name, CLIPS_FILE), _read_clips(files, shard, clips_schema(info.tasks))
        _check_labels(table, info.tasks, path)
        return table.select(columns)

    shards, positions = info.require_split(split), {shard: position for position, shard in enumerate(info.shards)}
    return (
        pa.concat_tables(files.map(read, shards)),
        np.repeat([positions[shard] for shard in shards], [shard.clips for shard in shards]),
        np.concatenate([np.arange(shard.clips) for shard in shards]),
    )


def _read_clips(files: ShardFiles, shard: ShardEntry, schema: pa.Schema) -> pa.Table:
    path, table = files.path(shard.name, CLIPS_FILE), files.read_table(shard.name, CLIPS_FILE)
    require_columns(table.schema, schema, what=path, remedy=HINT)
    require_clips(table.num_rows, shard.clips, path)
    return table


def clip_numbers(
    shards: Sequence[ShardEntry],
    names: Sequence[str],
    codes: Int[np.ndarray, " clips"],
    rows: Int[np.ndarray, " clips"],
) -> Int[np.ndarray, " clips"]:
    """Return the position of clips among all clips of some shards. ``names[codes[i]]`` is the shard of clip i.

    >>> shards = [ShardEntry(split="train", name=name, clips=10) for name in "ab"]
    >>> clip_numbers(shards, ["b", "a"], np.array([0, 1]), np.array([3, 4])).tolist()
    [13, 4]
    """
    starts = np.cumsum([0, *(shard.clips for shard in shards)])
    first = dict(zip((shard.name for shard in shards), starts.tolist(), strict=False))
    return np.array([first.get(name, -1) for name in names], dtype=np.int64)[codes] + rows


def _check_labels(table: pa.Table, tasks: tuple[Task, ...], path: str) -> None:
    """Raise `InputError` unless every label is a class."""
    for task in tasks:
        column, classes = table.column(task.column), len(task.classes)
        flat = column if task.kind == "single" else pc.list_flatten(column)
        outside = [label for label in flat.unique().to_pylist() if label is not None and not 0 <= label < classes]
        if outside:
            raise InputError(f"{path}: {task.column} is {outside[0]}, but there are {classes} classes; {HINT}")
        if task.kind == "multi" and flat.null_count:
            raise InputError(f"{path}: {flat.null_count} labels inside the lists of {task.column} are null; {HINT}")


def _read_presence(
    files: ShardFiles, info: DatasetInfo, shards: Sequence[ShardEntry], modalities: tuple[str, ...]
) -> dict[str, Bool[np.ndarray, " clips"]]:
    """Return which clips of some shards have each modality."""
    index = read_dataset_index(files.data, info)
    complete = {name for name in modalities if name in info.columns and info.all_have(name)}

    def read(shard: ShardEntry) -> dict[str, np.ndarray]:
        masks, clips = {name: np.ones(shard.clips, dtype=bool) for name in modalities}, None
        for name in [name for name in modalities if name not in complete]:
            if name in info.columns:
                masks[name] = _has_tensor(files, info, shard, name)
            elif (entry := index.get((shard.name, feature_file(name)))) is not None:
                masks[name][entry.missing] = False
            else:
                clips = clips or _read_clips(files, shard, pa.schema(arrow_fields(PRESENCE_COLUMNS)))
                masks[name][:] = has_modality(clips, name, info.features)  # pyright: ignore[reportArgumentType]
        return masks

    by_shard = list(files.map(read, shards))
    return {name: np.concatenate([masks[name] for masks in by_shard]) for name in modalities}


def _has_tensor(files: ShardFiles, info: DatasetInfo, shard: ShardEntry, modality: str) -> Bool[np.ndarray, " clips"]:
    """Return which clips of a shard have a custom modality."""
    file, flag = feature_file(modality), f"has_{modality}"
    path, opened = files.path(shard.name, file), files.open(shard.name, file)
    require_file(opened.schema, modality, info, path)
    require_clips(opened.num_record_batches, shard.clips, path)
    # Read only the flags. The values stay on the disk or in the store.
    flags = files.open(shard.name, file, fields=[opened.schema.get_field_index(flag)])
    try:
        has = flags.read_all()[flag].to_numpy()
    except (pa.ArrowInvalid, OSError) as error:
        if not files.is_local:
            raise
        raise damaged_file_error(path, f"is damaged ({error})") from None
    if not has.any():  # Its clips may all be left out, and then no reader would notice zeroed flags.
        files.require_intact(shard.name, file)
    return has


def require_clips(clips: int, expected: int, path: str) -> None:
    """Raise `InputError` unless a file has as many clips as ``dataset.json`` states."""
    if clips != expected:
        raise InputError(f"{path} holds {clips} clips, {DATASET_FILE} says {expected}; {HINT}")


def require_file(schema: pa.Schema, modality: str, info: DatasetInfo, path: str) -> None:
    """Raise `InputError` unless the file of a modality has the schema that ``dataset.json`` describes."""
    if modality not in info.columns:
        expected = feature_schema(modality, info.features)  # pyright: ignore[reportArgumentType]
        require_columns(schema, expected, what=path, remedy=HINT)
        return
    expected = tensor_schema(modality, info.columns[modality])
    require_columns(schema, expected, what=path, remedy="add it again with `gblend column`")
    stored, spec = json.loads((schema.metadata or {}).get(SPEC_KEY, b"null")), info.columns[modality]
    described = json.loads(expected.metadata[SPEC_KEY])
    if not spec.sha256:  # The dataset was made of files of tensors, which share only their form.
        described = TensorForm.of(spec.shape).describe()
    if stored != described:
        raise InputError(f"{path} holds other values than {DATASET_FILE} says; add them again with `gblend column`")
