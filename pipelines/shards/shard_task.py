"""The work on one shard, which is the same for every engine (`gblend.pipelines.engines`)."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from itertools import groupby

import pyarrow as pa

from gblend.errors import JobError, StoreError
from gblend.pipelines.decoding.downloads import keep_download
from gblend.pipelines.media.digests import Digest
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.color_repair import repair_colors
from gblend.pipelines.shards.copy_shard import copy_shard
from gblend.pipelines.shards.finished_shards import FinishedShard
from gblend.pipelines.shards.plan import ShardCopy
from gblend.pipelines.shards.restore_files import restore_files
from gblend.pipelines.shards.write_shard import LostClipError, extend_shard, write_shard
from gblend.storage.dataset_files import DamagedFileError, read_done
from gblend.storage.files import Store

DECODERS_PER_GPU = 4
"""Decoders that share a GPU for optical flow. It computes flow faster than one CPU core decodes."""


class ShardError(JobError, RuntimeError):
    """A shard could not be written for a reason other than its clips, such as a full disk or workers that died."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ShardTask:
    """A shard to write or to complete."""

    name: str
    """Directory of the shard, relative to the dataset."""
    rows: pa.Table
    in_dataset: bool
    """Whether it is a finished shard, which keeps its clips. Otherwise it may be made again at will."""
    restores: Sequence[str] = ()
    """Lost files of the finished shard to make again."""
    wrong_color_rows: Sequence[int] = ()
    """Rows of the finished shard whose colors are repaired first."""
    copy: ShardCopy | None = None
    """If it replaces another shard, to which ``wrong_color_rows`` then belong."""
    shared_source: str = ""
    """A remote video that neighbouring tasks read too, so that one download serves all. Empty if there is none."""
    digests: Mapping[str, Digest] = field(default_factory=dict)
    """What the driver has found of the media files of the job."""


def group_tasks(tasks: Iterable[ShardTask]) -> Iterator[tuple[str, Iterator[ShardTask]]]:
    """Group the tasks that share a source file. Any other task is a group of its own, whose source is empty."""
    for (source, _), group in groupby(
        tasks, lambda task: (task.shared_source, "" if task.shared_source else task.name)
    ):
        yield source, group


def hold_source(source: str, config: PreprocessConfig) -> AbstractContextManager[object]:
    """Keep the download of a shared source during a ``with`` block."""
    return keep_download(config.media.entry(source)) if source else nullcontext()


def write_task(task: ShardTask, config: PreprocessConfig) -> FinishedShard:
    """Write or complete a shard. Any error is a `ShardError` that names the shard and the reason."""
    config = replace(config, on_change="refuse" if task.in_dataset else "redo")
    try:
        if task.restores:
            restore_files(task.name, task.rows, task.restores, config)
        if task.wrong_color_rows:
            repair_colors(task.name if task.copy is None else task.copy.source, task.wrong_color_rows, config)
        if task.copy is not None:
            copy_shard(task.name, task.rows, task.copy, config)
        if task.copy is not None or (task.in_dataset and read_done(Store(config.out), task.name) is not None):
            return extend_shard(task.name, task.rows, config)
        return write_shard(task.name, task.rows, config)
    except Exception as error:
        readable = isinstance(error, StoreError | LostClipError | DamagedFileError)
        problem = str(error) if readable else f"{type(error).__name__}: {error}"
        raise ShardError(f"shard {task.name} could not be written: {problem}") from error
