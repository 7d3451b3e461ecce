"""`Manifest`: the list of clips with their labels and splits."""

import inspect
import logging
import math
import os
import tempfile
from collections import Counter
from collections.abc import Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from gblend.api.tabular import Tabular
from gblend.errors import InputError
from gblend.pipelines.annotations.ray_tensors import tensors_as_lists
from gblend.pipelines.manifest import read_manifest, write_manifest
from gblend.pipelines.manifest_report import ManifestReport, report_path, write_report
from gblend.pipelines.sources import SOURCES
from gblend.schemas import SPLITS, Task, decode_tasks
from gblend.schemas.checks import require, require_choices
from gblend.schemas.tables import ANNOTATED_LENGTH
from gblend.storage.files import write_bytes
from gblend.storage.outputs import require_writable_file
from gblend.storage.paths import PathLike, absolute, path_text, require_suffix

logger = logging.getLogger(__name__)


class Manifest(Tabular):
    """Clips with their labels and splits, and the root of their media files. `preprocess` decodes them."""

    def __init__(
        self, table: pa.Table, *, videos: PathLike, report: ManifestReport | None = None, events: str = ""
    ) -> None:
        self.table = table
        """A row per clip: ``clip_id``, ``uri``, ``start_s``, ``end_s``, ``split``, ``group``, and the labels."""
        self.videos = absolute(videos)
        """Root directory of the media files."""
        self.report = report
        """Which annotated clips were found, and which files have no annotation. None for a manifest that was loaded."""
        self.path: str | None = None
        """The Parquet file, if it was saved or loaded."""
        self.events_path: str | None = None
        """The table of annotated events beside it, for `Run.evaluate_events`, if the clips were cut from events."""
        self._events = events

    @classmethod
    def from_folder(
        cls,
        videos: PathLike,
        *,
        out: PathLike | None = None,
        task: str = "label",
        val: float = 0.1,
        test: float = 0.1,
        seed: int = 0,
        groups: str = "names",
        follow_links: bool = False,
        frame_rate: float | None = None,
    ) -> "Manifest":
        """List a tree SPLIT/CLASS/FILE or CLASS/SPLIT/FILE, or CLASS/FILE with a random split.

        Args:
            videos: Root directory of the videos, audio files or images.
            out: Parquet file to write. With it, clips keep their split when you add files and repeat the call.
            task: Name of the task.
            val: Fraction of each class for validation, if the tree has no folder for it.
            test: Fraction of each class for testing, if the tree has no splits.
            seed: Seed of the random split.
            groups: Which clips stay in one split: parts of one video, by their names (``names``), clips in one folder
                below the class (``folders``), clips in whose paths a regular expression finds the same text, or none
                (``files``).
            follow_links: Follow links that lead out of ``videos``. `preprocess` needs it then, too.
            frame_rate: Frames per second of folders of numbered images. With it, each such folder is a video.
        """
        options = {"val": val, "test": test, "seed": seed, "groups": groups, "follow_links": follow_links}
        return cls.from_dataset("folder", videos, out=out, task=task, frame_rate=frame_rate, **options)

    @classmethod
    def from_table(cls, table: Any, *, videos: PathLike, out: PathLike | None = None, **options: Any) -> "Manifest":
        """Read a table with the columns path, split and label, and optionally start and end (seconds), id and group.

        Args:
            table: A pandas DataFrame, a list of records, an Arrow table, a dataset of Ray Data, or a file: CSV, JSON
                lines, Parquet or Arrow. A directory of Parquet files, a pattern and a list of files are one table.
            videos: Root directory of the media files, or a table of features.
            out: Parquet file to write.
            options: Other flags of ``gblend manifest csv``, such as ``task`` and ``bad_rows``.
        """
        files = table if isinstance(table, list | tuple) else [table]
        if files and all(isinstance(file, str | os.PathLike) for file in files):
            return cls.from_dataset("csv", videos, out=out, annotations=table, **options)
        with tempfile.TemporaryDirectory(prefix="gblend-") as directory:
            file = Path(directory, "table.parquet")
            pq.write_table(as_arrow(table), file)
            try:
                return cls.from_dataset("csv", videos, out=out, annotations=file, **options)
            except InputError as error:
                raise type(error)(str(error).replace(str(file), "the table")) from error

    @classmethod
    def from_dataset(cls, name: str, videos: PathLike, *, out: PathLike | None = None, **options: Any) -> "Manifest":
        """Read the annotations of a public dataset, or events from an annotation tool.

        Args:
            name: A subcommand of ``gblend manifest``, such as ``kinetics``, ``audioset``, ``epic-kitchens`` or
                ``events``.
            videos: Root directory of the media files.
            out: Parquet file to write.
            options: The flags of that subcommand, such as ``annotations=["train.csv", "val.csv"]``.
        """
        absolute(videos)  # Rejects what is no path.
        if name not in SOURCES:
            raise InputError(f"there is no source of annotations {name!r}; choose from {', '.join(SOURCES)}")
        out = os.fspath(out or "")
        require_suffix(out, ".parquet", holds="a Parquet table")
        if out:
            require_writable_file(absolute(out))
        built = SOURCES[name](**_arguments(name, {"videos": videos, "out": out, **options}))
        manifest = cls(built.table, videos=videos, report=built.report, events=built.events)
        if out:
            manifest.save(out)
        for line in built.report.without_warnings().lines():
            logger.info(line)
        for warning in built.report.warnings:
            logger.warning(f"warning: {warning}")
        if manifest.events_path:
            logger.info(f"events of all videos, for gblend evaluate --events: {manifest.events_path}")
        return manifest

    @classmethod
    def load(cls, path: PathLike, *, videos: PathLike) -> "Manifest":
        """Read a Parquet file that `save` or ``gblend manifest`` has written."""
        checked = read_manifest(absolute(path), videos=absolute(videos))
        table = checked.drawn.attach(checked.table)
        for name in checked.columns.column_names:
            if name not in table.column_names:
                table = table.append_column(name, checked.columns[name])
        if checked.lengths_s is not None:
            table = table.append_column(ANNOTATED_LENGTH, checked.lengths_s)
        manifest = cls(table, videos=videos)
        manifest.path = absolute(path)
        return manifest

    def save(self, out: PathLike) -> None:
        """Write the Parquet file, and the report beside it."""
        require_suffix(os.fspath(out), ".parquet", holds="a Parquet table")
        path = absolute(out)
        require_writable_file(path)
        write_manifest(self.table, path)
        self.path = path
        if self.report is not None:
            write_report(self.report, report_path(path))
        if self._events:
            self.events_path = f"{path.removesuffix('.parquet')}.events.csv"
            write_bytes(self.events_path, self._events.encode())

    @property
    def tasks(self) -> tuple[Task, ...]:
        """The tasks, each with its kind and its class names.

        Labels are indices into the class names.
        """
        return decode_tasks(self.table.schema.metadata, what="the manifest")

    def to_arrow(self) -> pa.Table:
        """Return `table`."""
        return self.table

    def __len__(self) -> int:
        return self.table.num_rows

    def __repr__(self) -> str:
        counts = Counter(self.table["split"].to_pylist())
        splits = ", ".join(f"{counts[split]} {split}" for split in SPLITS if counts[split])
        tasks = ", ".join(f"{task.name}: {len(task.classes)} classes" for task in self.tasks)
        return f"Manifest({len(self)} clips in {self.videos!r}: {splits}; {tasks})"


def as_arrow(table: Any) -> pa.Table:
    """Convert a DataFrame, a list of records or another table. Paths become text, and tensors lists."""
    blocks = _read_blocks(table) if hasattr(table, "to_arrow_refs") else None  # Its errors are the user's own.
    try:
        if blocks is not None:
            return pa.concat_tables(blocks or [pa.table({})], promote_options="permissive")
        if hasattr(table, "iloc"):
            return tensors_as_lists(_from_data_frame(table))
        if isinstance(table, list | tuple) and all(isinstance(row, Mapping) for row in table):
            names = dict.fromkeys(name for row in table for name in row)
            return pa.table({str(name): _as_column([row.get(name) for row in table]) for name in names})
        return tensors_as_lists(table if isinstance(table, pa.Table) else pa.table(table))
    except (TypeError, ValueError, pa.ArrowException) as error:
        raise InputError(
            f"table must be a path, a DataFrame, a list of records, or an Arrow table or Ray dataset with typed "
            f"columns ({error})"
        ) from error


def _read_blocks(dataset: Any) -> list[pa.Table]:
    """Execute a dataset of Ray Data in order, because random splits and the numbers of rows depend on that."""
    options = dataset.context.execution_options
    was_ordered = options.preserve_order
    options.preserve_order = True
    try:
        return [*map(tensors_as_lists, dataset.iter_batches(batch_size=None, batch_format="pyarrow"))]
    finally:
        options.preserve_order = was_ordered


def _from_data_frame(frame: Any) -> pa.Table:
    """Convert a pandas DataFrame.

    Named levels of its index become columns, unless columns with these names exist.
    """
    levels = [name for name in frame.index.names if name is not None and name not in frame.columns]
    columns = [(name, frame.index.get_level_values(name).to_series()) for name in levels] + list(frame.items())
    names = [str(name) for name, _ in columns]
    if repeated := [name for name, count in Counter(names).items() if count > 1]:
        raise InputError(f"it has two columns {repeated[0]!r}; keep one")
    is_untyped = [
        values.dtype.name in ("object", "category") or "interval" in values.dtype.name for _, values in columns
    ]
    arrays = [
        _as_column(values.tolist()) if untyped else pa.array(values)
        for (_, values), untyped in zip(columns, is_untyped, strict=True)
    ]
    return pa.table(arrays, names=names)


def _as_column(cells: list[Any]) -> pa.Array:
    """Convert Python objects. If Arrow has no type for them all, such as numbers among texts, they become text."""
    cells = [_as_lists(_as_text(cell)) for cell in cells]
    try:
        return pa.array(cells, from_pandas=True)
    except (TypeError, OverflowError, pa.ArrowException):
        is_empty = [cell is None or (isinstance(cell, float) and math.isnan(cell)) for cell in cells]
        return pa.array([None if empty else str(cell) for cell, empty in zip(cells, is_empty, strict=True)])


def _as_lists(value: Any) -> Any:
    """Return an array as nested lists of vectors. Arrow takes no cell with more axes."""
    return [*map(_as_lists, value)] if isinstance(value, np.ndarray) and value.ndim > 1 else value


def _as_text(value: Any) -> Any:
    return path_text(value) if isinstance(value, str | os.PathLike) else value


def _arguments(name: str, options: dict[str, Any]) -> dict[str, Any]:
    """Distribute options among the arguments of a source.

    An argument that is a dataclass takes several options.
    """
    arguments, known = {}, []
    options = {
        key: tuple(map(_as_text, v)) if isinstance(v, list | tuple) else _as_text(v) for key, v in options.items()
    }
    for key, parameter in inspect.signature(SOURCES[name]).parameters.items():
        kind = parameter.annotation
        if key in options:
            value = options.pop(key)
            if kind is str and isinstance(value, tuple):
                require(len(value) == 1, key, f"one file or folder for {name}", list(value))
                (value,) = value
            arguments[key] = (value,) if kind == tuple[str, ...] and isinstance(value, str) else value
        elif hasattr(kind, "__dataclass_fields__"):
            known += [item.name for item in fields(kind)]
            arguments[key] = kind(
                **{item.name: options.pop(item.name) for item in fields(kind) if item.name in options}
            )
            require_choices(arguments[key], "")
            continue
        elif parameter.default is parameter.empty:
            raise InputError(f"{name} needs {key}=; `gblend manifest {name} --help` explains it")
        if get_origin(kind) is Literal and key in arguments:
            require(arguments[key] in get_args(kind), key, f"one of {get_args(kind)}", repr(arguments[key]))
        known.append(key)
    if options:
        raise InputError(f"{name} has no option {next(iter(options))!r}; it has {', '.join(known)}")
    return arguments
