"""Estimates how long a preprocessing job takes and how much it stores, from a few clips that it tries.

The clips are written by the same function as in the job, to a temporary directory. They come from different files, and
the same manifest gives the same clips.
"""

import math
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np
import pyarrow as pa
from jaxtyping import Int

from gblend.pipelines.decoding.downloads import hold_download, keep_download
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.engines import uses_ray
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.dataset_plan import DatasetPlan
from gblend.pipelines.shards.finished_shards import audio_file, rows_hash
from gblend.pipelines.shards.plan import TYPICAL_CLIP_MS, clip_lengths_ms, group_by_source
from gblend.pipelines.shards.write_shard import write_shard
from gblend.process.durations import duration_text
from gblend.process.machine_limits import is_on_cluster
from gblend.schemas.features import FeatureSpec
from gblend.schemas.tables import pc
from gblend.storage.scratch import process_scratch

MAX_TRIED = 8
"""Number of clips to try."""

MAX_TRY_S = 30.0
"""No further clip is tried after this time."""

FEW_SOURCES = 10 * MAX_TRIED
"""With fewer videos, downloading those that were tried again would add more than a tenth to a job's traffic."""

WORTH_TRYING = 300
"""A job for fewer clips of typical length is not estimated. It takes a minute or two; trying clips takes seconds."""


class Range(NamedTuple):
    """An estimate with its margin of error."""

    low: float
    high: float


@dataclass(frozen=True, kw_only=True, slots=True)
class JobEstimate:
    """What a preprocessing job will take."""

    clips: int
    tried: int
    work_s: Range
    """Time on one CPU core."""
    size_bytes: Range
    problem: str
    """Why the first of the tried clips that failed did so. Empty if none failed."""
    longest_fraction: float = 0.0
    """Part of the work in the longest task. One core does it, so more cores do not make the job shorter than that."""

    def text(self, *, cores: int) -> str:
        """Describe the estimate in one line.

        >>> work_s, size_bytes = Range(low=7000.0, high=8000.0), Range(low=2e9, high=5e9)
        >>> JobEstimate(clips=9000, tried=8, work_s=work_s, size_bytes=size_bytes, problem="").text(cores=2)
        '9000 clips take about 62 min on 2 CPU cores and 2.0 GB to 5.0 GB of storage (estimated from 8 of them)'
        """
        time_text = _range_text(
            self.work_s, lambda work_s: duration_text(work_s * max(1 / cores, self.longest_fraction))
        )
        busy = math.ceil(1 / self.longest_fraction) if self.longest_fraction else cores
        bound = f"; the longest video or shard bounds it, so more than {busy} cores do not help" if busy < cores else ""
        size_text = _range_text(self.size_bytes, lambda size: f"{size / 1e9:.{1 if size >= 1e9 else 2}f} GB")
        failed = f"; a clip that was tried failed: {self.problem}" if self.problem else ""
        return (
            f"{self.clips} clips take {time_text} on {cores} CPU cores and {size_text} of storage (estimated from "
            f"{self.tried} of them){bound}{failed}"
        )


def _range_text(values: Range, text: Callable[[float], str]) -> str:
    """Return one number if the ends differ by less than half, and both otherwise."""
    if values.high <= 1.5 * values.low:
        return f"about {text((values.low + values.high) / 2)}"
    return f"{text(values.low)} to {text(values.high)}"


def estimate_total(amounts: Sequence[float], lengths: Sequence[float], *, total_length: float) -> Range:
    """Estimate the total of an amount that grows with the length of a clip, from a sample.

    The ends are two standard errors of the ratio estimator away, and the low one is at least a quarter of the estimate.

    >>> estimate_total([2.0, 4.0], [10.0, 20.0], total_length=300.0)
    Range(low=60.0, high=60.0)
    >>> estimate_total([1.0, 3.0], [10.0, 10.0], total_length=100.0)
    Range(low=5.0, high=40.0)
    """
    values, sizes = np.asarray(amounts, dtype=float), np.asarray(lengths, dtype=float)
    ratio, count = values.sum() / sizes.sum(), len(values)
    errors = values - ratio * sizes
    margin = 2 * np.sqrt((errors**2).sum() / max(1, count - 1) / count) / sizes.mean()
    return Range(low=float(max(ratio - margin, ratio / 4) * total_length), high=float((ratio + margin) * total_length))


def estimate_job(
    dataset_plan: DatasetPlan, features: FeatureSpec, *, always: bool = False, downloads: ExitStack | None = None
) -> JobEstimate | None:
    """Try a few of the clips to make, in this process, with the features that CPUs compute.

    None: there are no clips, GPUs do all of the work, or it is too little to be worth the time. ``always`` tries them
    all the same in the last case. ``downloads`` keeps the remote videos that were tried for the job, if it has few.
    """
    if dataset_plan.features.modalities and not features.modalities:
        return None
    manifest = dataset_plan.manifest
    positions = np.concatenate([np.zeros(0, np.int64), *(plan.positions_to_decode for plan in dataset_plan.todo)])
    lengths_ms = clip_lengths_ms(manifest.table)
    total_ms = float(lengths_ms[positions].sum())
    if not len(positions) or (max(len(positions), total_ms / TYPICAL_CLIP_MS) < WORTH_TRYING and not always):
        return None
    config = replace(dataset_plan.config, features=_features_to_try(dataset_plan, features))
    if is_on_cluster():
        shared_decoder().use_gpus([])  # GPUs belong to the tasks.
    if config.features.modalities:
        shared_decoder().versions()  # Its start does not count.
    chosen = _choose(positions, manifest.table["uri"], seed=rows_hash(manifest.table.slice(0, 1)))
    if downloads is not None and not is_on_cluster() and pc.count_distinct(manifest.table["uri"]).as_py() < FEW_SOURCES:
        for position in chosen:
            downloads.enter_context(keep_download(config.media.entry(manifest.table["uri"][position].as_py())))
    tried: list[tuple[float, float, str]] = []
    end_s = time.monotonic() + MAX_TRY_S
    while len(tried) < len(chosen) and time.monotonic() < end_s:
        row = manifest.table.slice(chosen[len(tried)], 1)
        clips_of_source = pc.sum(pc.equal(manifest.table["uri"], row["uri"][0])).as_py()
        tried.append(_try_clip(row, config, clips_of_source=clips_of_source))
    shared_decoder().close()
    tried_ms = lengths_ms[chosen[: len(tried)]].astype(float).tolist()
    work_s, size_bytes, problems = zip(*tried, strict=True)
    return JobEstimate(
        clips=len(positions),
        tried=len(tried),
        work_s=estimate_total(work_s, tried_ms, total_length=total_ms),
        size_bytes=estimate_total(size_bytes, tried_ms, total_length=total_ms),
        problem=next(filter(None, problems), ""),
        longest_fraction=_longest_task_ms(dataset_plan, lengths_ms) / max(total_ms, 1.0),
    )


def _longest_task_ms(dataset_plan: DatasetPlan, lengths_ms: Int[np.ndarray, " rows"]) -> int:
    """Return the length of the clips of the longest task: a shard or, on Ray, all shards of a remote video."""
    tasks = [[plan] for plan in dataset_plan.todo]
    if uses_ray() and not dataset_plan.config.media.is_local:
        tasks = group_by_source(dataset_plan.todo, dataset_plan.manifest).values()
    return max(sum(int(lengths_ms[plan.positions[plan.positions >= 0]].sum()) for plan in task) for task in tasks)


def _try_clip(row: pa.Table, config: PreprocessConfig, *, clips_of_source: int) -> tuple[float, float, str]:
    """Write a shard of one clip to a temporary directory. Return its time, its size, and why it failed, if it did.

    The clips of a source share the time of its download, as they do in the job.
    """
    with (
        tempfile.TemporaryDirectory(dir=process_scratch()) as out,
        hold_download(config.media.entry(row["uri"][0].as_py())) as download,
    ):
        start_s = time.monotonic()
        if config.features.modalities and not config.media.is_local:
            with suppress(DecodeError):  # `write_shard` tries again, and has the reason in its ledger.
                download.fetch(config.limits)
                if audio := audio_file(row.to_pylist()[0]):
                    download.fetch(config.limits, audio_uri=audio.uri)
        fetched_s = time.monotonic()
        shard = write_shard("train/00000", row, replace(config, out=out))
        work_s = time.monotonic() - fetched_s + (fetched_s - start_s) / clips_of_source
    (clip,) = shard.ledger.to_pylist()
    problem = f"{clip['uri']}: {clip['message']}" if clip["status"] == "failed" else ""
    return work_s, float(sum(shard.done.sizes.values())), problem


def _features_to_try(dataset_plan: DatasetPlan, features: FeatureSpec) -> FeatureSpec:
    """Return the features without modalities that all shards have already."""
    complete = {*features.modalities}.difference(*(plan.computed_modalities(features) for plan in dataset_plan.todo))
    if any(plan.wrong_color_rows for plan in dataset_plan.todo):
        complete.discard("rgb")
    return replace(features, modalities=tuple(m for m in features.modalities if m not in complete))


def _choose(positions: Int[np.ndarray, " clips"], uris: pa.ChunkedArray, *, seed: str) -> list[int]:
    """Choose clips of different files at random, in an order that the seed decides.

    >>> len(_choose(np.array([0, 1, 3]), pa.chunked_array([["a", "a", "b", "c"]]), seed="x"))
    2
    """
    drawn = random.Random(seed).sample(range(len(positions)), min(len(positions), 20 * MAX_TRIED))
    chosen: dict[str, int] = {}
    for position in positions[drawn].tolist():
        chosen.setdefault(uris[position].as_py(), position)
    return list(chosen.values())[:MAX_TRIED]
