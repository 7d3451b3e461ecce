"""A dataset as WebDataset, for Hugging Face ``datasets``, or as Lance. Each needs the package of its format.

WebDataset: tar files of samples, which many trainers stream.

    OUT/train/000000.tar            one for each shard of the dataset
    OUT/description.json            class names, and how video and audio were computed

    train-000012.json               id, source, times, split, group and labels of a sample
    train-000012.cls                class index, or -1; only if the dataset has one task with one class per clip
    train-000012.rgb.0000.jpg       the stored image; flow.0000.jpg the same
    train-000012.waveform.flac      the stored audio
    train-000012.logmel.npy         float16 (time, mel); tensors of your own the same, with names in lower case, because
                                    the library reads ``Look`` as ``look``

Samples are numbered, because dots in a clip id would count as the start of the field's name. They have as many images
as the clip, and none of what it lacks.

The other formats are tables with a row per clip: columns of the manifest, ``label`` (or ``label_TASK`` with several
tasks), the stored images with their times, ``waveform`` as FLAC, ``logmel`` and tensors of your own. What a clip
lacks is null.

    OUT/data/train-00000-of-00002.parquet      Hugging Face, in the layout that ``load_dataset`` and the hub recognize;
                                               val is called validation, and ``description.json`` lies beside ``data``
    OUT/train.lance                            Lance; its metadata have what ``description.json`` says
"""

import json
import os
import tempfile
from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.data.export_source import ExportedClip, ExportSource, label_column
from gblend.errors import InputError
from gblend.storage.files import new_directory
from gblend.storage.scratch import process_scratch

HUGGINGFACE_SPLITS = {"val": "validation"}
"""Names that ``datasets`` gives to splits, where they differ."""

HUGGINGFACE_ROWS = 8
"""Clips that are held in memory and written at a time. Long clips have thousands of images."""

LANCE_VERSION = "2.2"
"""Version of the format. The library's default changes between its releases."""


def export_webdataset(source: ExportSource, out: str) -> None:
    """Write a dataset as WebDataset to a new directory, a path or fsspec URL."""
    writer = _import("webdataset.writer", "webdataset", kind="webdataset")
    if len({name.lower() for name in source.modalities}) < len(source.modalities):
        raise InputError(
            f"WebDataset reads names in lower case, in which two of {', '.join(source.modalities)} are the same; "
            "choose among them with --modalities"
        )

    def write(path: str, split: str, positions: range) -> None:
        with open(path, "wb") as file, writer.TarWriter(file, mtime=0) as tar:
            for clip in source.clips(split, positions):
                tar.write({"__key__": f"{split}-{clip.number:06d}", **_sample(clip)})

    _write_files(source, out, lambda split, number, _: f"{split}/{number:06d}.tar", write)


def export_huggingface(source: ExportSource, out: str) -> None:
    """Write a dataset for Hugging Face ``datasets`` to a new directory, a path or fsspec URL."""
    datasets = _import("datasets", "datasets", kind="huggingface")
    columns = dict(datasets.Features.from_arrow_schema(source.table_schema()))
    for task in source.info.tasks:
        names = datasets.ClassLabel(names=list(task.classes))
        column = label_column(task.name, len(source.info.tasks))
        columns[column] = names if task.kind == "single" else datasets.List(names)
    columns |= {name: datasets.List(datasets.Image()) for name in ("rgb", "flow") if name in columns}
    if "waveform" in columns:
        columns["waveform"] = {"bytes": datasets.Value("binary"), "path": datasets.Value("string")}
    features = datasets.Features(columns)

    def rows(split: str, positions: range) -> Iterator[dict[str, Any]]:
        for clip in source.clips(split, positions):
            row = clip.row()
            yield {**row, "waveform": {"bytes": row["waveform"], "path": None}} if "waveform" in row else row

    def write(path: str, split: str, positions: range) -> None:
        with tempfile.TemporaryDirectory(dir=process_scratch()) as scratch:
            table = datasets.Dataset.from_generator(
                rows,
                features=features,
                cache_dir=scratch,
                gen_kwargs={"split": split, "positions": positions},
                fingerprint=f"{split}-{positions.start}",  # Otherwise, `datasets` would hash the open dataset.
                writer_batch_size=HUGGINGFACE_ROWS,
            )
            if "waveform" in features:  # Writing to a column of this type needs torchcodec, casting does not.
                rate_hz = source.info.features.waveform.sample_rate_hz
                table = table.cast_column("waveform", datasets.Audio(sampling_rate=rate_hz))
            table.to_parquet(path, batch_size=HUGGINGFACE_ROWS)

    def name(split: str, number: int, count: int) -> str:
        return f"data/{HUGGINGFACE_SPLITS.get(split, split)}-{number:05d}-of-{count:05d}.parquet"

    had_bars = not datasets.are_progress_bars_disabled()
    datasets.disable_progress_bars()
    try:
        _write_files(source, out, name, write)
    finally:
        if had_bars:
            datasets.enable_progress_bars()


def export_lance(source: ExportSource, out: str) -> None:
    """Write a dataset as Lance to a new directory: a path, or a URL with ``s3://``, ``gs://`` or ``az://``."""
    lance = _import("lance", "pylance", kind="lance")
    schema = source.table_schema().with_metadata({key: json.dumps(value) for key, value in source.describe().items()})
    failures: list[BaseException] = []

    def batches(split: str, positions: range) -> Iterator[pa.RecordBatch]:
        try:
            for clip in source.clips(split, positions):
                row = clip.row()
                yield pa.record_batch([_to_array(row.get(f.name), f.type) for f in schema], schema=schema)
        except BaseException as error:  # Lance would turn it into a text of many lines.
            failures.append(error)
            raise

    # Lance has its own client for S3, which refuses plain HTTP by default.
    is_plain = os.environ.get("AWS_ENDPOINT_URL", "").startswith("http://")
    options = {"allow_http": "true"} if is_plain and out.startswith("s3://") else None
    with new_directory(out):
        for split in source.splits:
            for positions in source.shards(split).values():  # Lance holds all rows of a call in memory.
                try:
                    lance.write_dataset(
                        pa.RecordBatchReader.from_batches(schema, batches(split, positions)),
                        f"{out}/{split}.lance",
                        mode="append" if positions.start else "create",
                        data_storage_version=LANCE_VERSION,
                        storage_options=options,
                    )
                except OSError:
                    if failures:
                        raise failures[0] from None
                    raise


def _import(module: str, package: str, *, kind: str) -> Any:
    """Import the library of a format."""
    try:
        return import_module(module)
    except ImportError as error:
        raise InputError(f'export {kind} needs {package}: pip install "gblend[{kind}]"') from error


def _write_files(
    source: ExportSource,
    out: str,
    name: Callable[[str, int, int], str],
    write: Callable[[str, str, range], None],
) -> None:
    """Write a file for each shard of a split, named by the split, its number and their count, and a description."""
    with new_directory(out) as directory:
        for split in source.splits:
            shards = source.shards(split)
            for number, positions in enumerate(shards.values()):
                file = name(split, number, len(shards))
                with directory.publish([file]) as paths:
                    write(paths[file], split, positions)
        directory.write("description.json", json.dumps(source.describe(), indent=1).encode())


def _sample(clip: ExportedClip) -> dict[str, Any]:
    """Return the fields of a sample of WebDataset."""
    media, times_s = clip.media, clip.times_s
    fields: dict[str, Any] = {"json": {**clip.facts, "labels": clip.labels, "times_s": times_s}}
    labels = list(clip.labels.values())
    if len(labels) == 1 and not isinstance(labels[0], list):
        fields["cls"] = -1 if labels[0] is None else labels[0]
    for modality in ("rgb", "flow"):
        if modality in times_s:
            suffix = clip.codec(modality)
            fields |= {f"{modality}.{i:04d}.{suffix}": image for i, image in enumerate(clip.images(modality))}
    if media.waveform is not None:
        fields["waveform.flac"] = bytes(media.waveform)
    if media.logmel is not None:
        fields["logmel.npy"] = media.logmel
    return fields | {f"{name.lower()}.npy": values for name, values in media.columns.items()}


def _to_array(value: Any, kind: pa.DataType) -> pa.Array:
    """Return an array with one value, which can be a tensor.

    >>> _to_array(np.zeros((1, 2), np.float32), pa.list_(pa.list_(pa.float32(), 2))).to_pylist()
    [[[0.0, 0.0]]]
    """
    if not isinstance(value, np.ndarray):
        return pa.array([value], kind)
    array: Any = pa.array(value.reshape(-1))
    for length in reversed(value.shape[1:]):
        array = pa.FixedSizeListArray.from_arrays(array, length)
    if value.ndim == 1:
        return pa.FixedSizeListArray.from_arrays(array, len(value))
    return pa.ListArray.from_arrays(pa.array([0, len(value)], pa.int32()), array)
