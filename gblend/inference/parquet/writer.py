"""Predictions of many clips as a directory of Parquet files, written on this machine or with Ray Data.

As in `gblend preprocess`, and by its planner, the clips that no part holds go into new parts. Only when these are
written do the former parts lose their outdated rows, so a job that fails costs no finished prediction.
"""

import json
import logging
import math
import pickle
from collections import Counter, deque
from collections.abc import Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from dataclasses import asdict, dataclass, replace
from functools import partial
from hashlib import sha256
from itertools import groupby, islice
from typing import Any, Literal

import cv2
import numpy as np
import pyarrow as pa

from gblend.data.choose_window import Views
from gblend.errors import GblendError, JobError
from gblend.inference.actor_warnings import log_warnings, with_warnings
from gblend.inference.batch_prediction import predict_on_gpu
from gblend.inference.file_prediction import log_note_counts, predict_files
from gblend.inference.file_reading import predict_by_download
from gblend.inference.formats import prediction_table
from gblend.inference.inputs.clip_keys import Clip, identify_clips, local_digests
from gblend.inference.inputs.sources import UNNAMED, Source
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.parquet.decoding_tasks import MAX_DOWNLOADS
from gblend.inference.parquet.directory import PredictionDirectory, count_reasons, write_part
from gblend.inference.parquet.kept_rows import LIMITS_KEY, keys_metadata, match_parts, update_part
from gblend.inference.parquet.part_counts import COUNTED_KINDS, PartCounts, notes_metadata, rows_to_count
from gblend.inference.prediction import Prediction
from gblend.pipelines.decoding.clip_types import DecodeJob
from gblend.pipelines.decoding.downloads import keep_download
from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.shards.plan import group_by_source, largest_first, plan_shards, shard_index
from gblend.process.durations import Step
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas.layout import shard_name
from gblend.schemas.tables import pc
from gblend.storage.files import Store
from gblend.storage.outputs import claim_of

logger = logging.getLogger(__name__)

UPDATES_IN_FLIGHT = 8
"""Parts that the driver has in memory at a time, while it writes them or numbers their rows again."""

ROUNDING = 1e-3
"""Relative difference of a probability that another batch size or device explains."""

ROWS_OF_FEATURES = 1 << 16
"""Rows of a part for features that this process holds."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Part:
    """Some clips, and the file for their predictions."""

    name: str
    rows: list[int]
    """Positions of the clips among all."""
    clips: list[Clip]

    @property
    def first_source(self) -> Source:
        """The source of the first clip. A file that is divided over several parts is the only one in each."""
        return self.clips[0].source


def by_download(parts: Sequence[Part], *, workers: int = 1) -> Iterator[list[Part]]:
    """Group the consecutive parts of a remote file. Any other part is a group of its own.

    No group exceeds one worker's share of all parts, so that a long video does not leave the other workers idle.
    """
    share = math.ceil(len(parts) / workers)
    files = groupby(parts, lambda part: part.first_source.entry if part.first_source.is_remote else part.name)
    for _, of_file in files:
        group = [*of_file]
        yield from (group[start : start + share] for start in range(0, len(group), share))


@dataclass(frozen=True, kw_only=True, slots=True)
class PartWriter:
    """Predicts parts. It can be sent to the workers of a cluster."""

    model: LoadedModel
    job: DecodeJob
    views: Views
    out: str

    def predict(self, parts: Sequence[Part]) -> Generator[Prediction, None, None]:
        """Yield the predictions of all clips of some parts. A GPU does not wait at the end of a part."""
        options = {"model": self.model, "job": self.job, "views": self.views, "catches": True}
        if self.model.device == "cuda":
            sources = [clip.source for part in parts for clip in part.clips]
            yield from predict_by_download(sources, partial(predict_on_gpu, **options))
            return
        for group in by_download(parts):
            with keep_download(group[0].first_source.entry):
                for part in group:
                    sources = [clip.source for clip in part.clips]
                    yield from predict_by_download(sources, partial(predict_files, looks_ahead=True, **options))

    def table(self, part: Part, predictions: Sequence[Prediction]) -> pa.Table:
        """Return the rows of a part."""
        return rows_to_count(predictions, self.model.trained.inputs.by_key, rows=part.rows)

    def write(self, part: Part, table: pa.Table) -> PartCounts:
        """Write the rows of a part, and count them."""
        metadata = {LIMITS_KEY: self.limits, **keys_metadata(clip.key for clip in part.clips), **notes_metadata(table)}
        write_part(Store(self.out), part.name, table.drop_columns([*COUNTED_KINDS]), metadata)
        return PartCounts.of(table)

    @property
    def limits(self) -> bytes:
        """The limits of decoding, as a part stores them."""
        return json.dumps(asdict(self.job.limits)).encode()


def plan_parts(clips: Sequence[Clip], *, held: np.ndarray, taken: Iterable[str]) -> list[Part]:
    """Divide the clips that are not ``held`` into parts, the largest first. ``taken`` are the names of existing ones.

    The segments of a short file stay together. The parts of a long remote file are consecutive, to share its download.
    """
    sources = [clip.source for clip in clips]
    columns = {
        "uri": pa.array([repr((source.entry.root.url, source.entry.uri)) for source in sources], pa.string()),
        "split": pa.repeat("test", len(sources)),
        **{name: pa.array([getattr(each, name) for each in sources], pa.float64()) for name in ("start_s", "end_s")},
    }
    manifest = CheckedManifest(table=pa.table(columns), tasks=())
    shards = [shard_name("test", int(name.split("-")[1])) for name in taken]
    plans = largest_first(plan_shards(manifest, held=held, taken=shards), manifest)
    if any(source.is_remote for source in sources):
        plans = [plan for group in group_by_source(plans, manifest).values() for plan in group]
    parts = []
    for plan in plans:
        rows = sorted(plan.positions.tolist())
        # A worker of a killed job may still write a part of this number.
        checksum = sha256(repr([(row, clips[row].key) for row in rows]).encode()).hexdigest()[:16]
        name = f"part-{shard_index(plan.name):05}-{checksum}.parquet"
        parts.append(Part(name=name, rows=rows, clips=[clips[row] for row in rows]))
    return parts


def write_parts(
    sources: Sequence[Source],
    writer: PartWriter,
    directory: PredictionDirectory,
    *,
    step: Step,
    on_cluster: bool,
    accelerator_type: str | None = None,
) -> Counter[str]:
    """Predict all clips that the directory lacks, and return the numbers of failed ones by reason.

    Without ``on_cluster``, this process predicts.
    """
    reads_text = any(source.reads == "text" for source in writer.model.trained.inputs.encoders.values())
    clips = identify_clips(sources, with_text=reads_text)
    stored, held = match_parts(directory, clips, limits=writer.limits), np.zeros(len(clips), bool)
    held[[position for part in stored for position in part.positions if position >= 0]] = True
    done, failed = int(held.sum()), sum((part.counts.failed for part in stored), Counter[str]())
    if done == failed.total():
        directory.require_same_files({source.name for source in sources})
    if stored:
        outdated = sum(part.positions.count(-1) for part in stored)
        logger.info(f"{done} rows are kept, {outdated} are outdated, and {len(clips) - done} clips are to predict")
    directory.begin()
    directory.require_few(failed)
    todo = plan_parts(clips, held=held, taken=directory.parts)

    def step_within(clips: float, *_: object) -> None:
        step(done + int(clips), len(sources), f"{failed.total()} failed" if failed else "")

    if not (on_cluster and todo):
        results = _write_here(todo, writer, step_within)
    elif writer.model.device == "cuda" and not writer.job.features.wants_gpu:
        results = _write_from_gpus(todo, writer, accelerator_type)
    else:
        results = _write_in_actors(todo, writer, accelerator_type)
    noted = sum((part.counts.noted for part in stored), Counter[str]())
    with closing(results):
        for part, counts in results:
            done += len(part.rows)
            failed.update(counts.failed)
            noted.update(counts.noted)
            step_within(0)
            if directory.has_too_many(failed):
                break
    directory.require_few(failed, restores=failed.total() == done)  # As after a wrong root.
    log_note_counts(noted, writer.model.trained, files=done - failed.total())
    kept = [part for part in stored if max(part.positions) >= 0]
    with ThreadPoolExecutor(UPDATES_IN_FLIGHT) as pool:
        list(pool.map(lambda part: update_part(directory, part, clips), [part for part in kept if not part.is_current]))
    directory.finish(part.name for part in (*kept, *todo))
    return failed


def write_in_order(
    predictions: Iterator[Prediction], trained: TrainedNetwork, directory: PredictionDirectory
) -> Counter[str]:
    """Write predictions that this process makes, and return the numbers of failed ones by reason. Nothing is kept."""
    names, failed = list[str](), Counter[str]()
    stored_rows = sum(directory.read(name, ["row"]).num_rows for name in directory.parts)
    while batch := list(islice(predictions, ROWS_OF_FEATURES)):
        first, name = len(names) * ROWS_OF_FEATURES, f"part-{len(names):05}-{0:016}.parquet"
        table = prediction_table(batch, trained.inputs.by_key, rows=range(first, first + len(batch)))
        failed.update(count_reasons(table))
        if directory.parts:
            directory.require_few(failed, restores=not names)
        if not names:
            directory.require_same_files({each.file for each in batch})
        if name in directory.parts and _loses_unnamed(
            directory.read(name), table, has_fewer=directory.clips < stored_rows
        ):
            raise directory.refusal(f"other arrays or bytes, in {stored_rows} rows")
        directory.begin()
        write_part(directory.store, name, table, {})
        names.append(name)
        directory.require_few(failed)
    directory.finish(names)
    return failed


def _loses_unnamed(stored: pa.Table, new: pa.Table, *, has_fewer: bool) -> bool:
    """Whether a new part lacks a stored prediction of a clip that only its position names.

    The model is the same, so the probabilities serve as a checksum of the input, also in parts of earlier releases.
    """
    rows = stored.select(["row", "file", "error"]).to_pylist()
    is_numbered = all(row["file"] == str(row["row"]) for row in rows)  # Some ids of a table may be so by chance.
    unnamed = [at for at, row in enumerate(rows) if (is_numbered or row["file"] == UNNAMED) and row["error"] is None]
    if not unnamed or has_fewer:
        return bool(unnamed)
    for name in (field.name for field in stored.schema if pa.types.is_list(field.type)):
        before, now = (pc.list_flatten(table[name].take(unnamed)).to_numpy() for table in (stored, new))
        if before.shape != now.shape or not np.allclose(before, now, rtol=ROUNDING, atol=np.finfo(np.float32).tiny):
            return True
    return False


def _write_here(
    parts: Sequence[Part], writer: PartWriter, step: Step
) -> Generator[tuple[Part, PartCounts], None, None]:
    with closing(writer.predict(parts)) as predictions:
        for part in parts:
            of_part = []
            for prediction in islice(predictions, len(part.rows)):
                of_part.append(prediction)
                step(len(of_part), len(part.rows), "")
            yield part, writer.write(part, writer.table(part, of_part))


def _write_from_gpus(
    parts: Sequence[Part], writer: PartWriter, accelerator_type: str | None
) -> Generator[tuple[Part, PartCounts], None, None]:
    """Write the rows that the GPUs of a cluster send, several parts at a time, because a store may be slower."""
    from gblend.inference.parquet.ray_gpus import predict_on_cluster  # Only here, because Ray takes a second to load.

    clips = [dict(zip(part.rows, part.clips, strict=True)) for part in parts]
    trained, writing = writer.model.trained, deque[tuple[Part, Future[PartCounts]]]()
    tables = predict_on_cluster(clips, trained, writer.job, views=writer.views, accelerator_type=accelerator_type)
    with closing(tables), ThreadPoolExecutor(UPDATES_IN_FLIGHT) as pool:
        for at, table in tables:
            writing.append((parts[at], pool.submit(writer.write, parts[at], table)))
            while writing and (len(writing) >= UPDATES_IN_FLIGHT or writing[0][1].done()):
                part, counts = writing.popleft()
                yield part, counts.result()
        yield from ((part, counts.result()) for part, counts in writing)


def _write_in_actors(
    parts: Sequence[Part], writer: PartWriter, accelerator_type: str | None
) -> Generator[tuple[Part, PartCounts], None, None]:
    """Let actors decode, predict and write whole parts: on CPUs, or on GPUs that the decoders need for flow."""
    # Only here, because Ray takes a second to load.
    from gblend.pipelines.ray_rows import count_cpus
    from gblend.workers.actor_pool import spread_rows
    from gblend.workers.task_expectations import expect_prediction

    def arguments(device: Literal["cpu", "cuda"], attempts: Any) -> tuple[Any, ...]:
        return replace(writer, model=LoadedModel(writer.model.trained, device=device)), attempts, claim_of(writer.out)

    workers = max(count_cpus(work_s=0.0), MAX_DOWNLOADS)  # An autoscaling cluster may have no workers yet.
    rows = [{"parts": pickle.dumps(group)} for group in by_download(parts, workers=workers)]
    by_name = {part.name: part for part in parts}
    expected = expect_prediction(writer.model.trained, parts[0].first_source.entry)
    device = writer.model.device
    results = spread_rows(
        rows, PredictPart, arguments, device=device, accelerator_type=accelerator_type, expectations=expected
    )
    with closing(results):
        for row in log_warnings(results):
            if row["error"]:
                raise JobError(f"{row['name']} could not be predicted: {row['error']}")
            yield by_name[row["name"]], pickle.loads(row["counts"])


class PredictPart:
    """Predicts parts in an actor of a cluster, which loads the encoders with its first part."""

    def __init__(self, writer: PartWriter, attempts: Any, claim: str | None) -> None:
        self.writer, self.attempts, self.claim = writer, attempts, claim
        cv2.setNumThreads(1)  # Ray assigns the cores.

    def __call__(self, row: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Write a group of `by_download`, and yield for each part its `PartCounts`, or an error."""
        from gblend.pipelines.ray_rows import forget_attempts

        parts = pickle.loads(row["parts"])
        with keep_download(parts[0].first_source.entry):
            for part in parts:
                result = with_warnings(self._write, {"part": part})
                if len(parts) > 1 and not result["error"]:
                    # A death at a later part repeats the row, and must not count against this part.
                    forget_attempts(self.attempts, part.name)
                yield result

    def _write(self, row: dict[str, Any]) -> dict[str, Any]:
        from gblend.pipelines.ray_rows import attempt_row, require_same_media
        from gblend.process.node_check import node_name

        counts = None
        problem = ""
        part = row["part"]
        try:
            require_same_media(self.attempts, media := local_digests(part.clips))
            with attempt_row(self.attempts, part.name, claim=self.claim):
                try:
                    table = self.writer.table(part, [*self.writer.predict([part])])
                    if count_reasons(table):  # The node may have lost a mount meanwhile.
                        require_same_media(self.attempts, media)
                    counts = self.writer.write(part, table)
                except GblendError as error:  # Such as an encoder that this machine lacks.
                    raise JobError(f"{error} (on {node_name()})") from error
        except Exception as error:
            problem = str(error) if isinstance(error, ValueError | GblendError) else f"{type(error).__name__}: {error}"
        return {"name": part.name, "counts": pickle.dumps(counts), "error": problem}
