"""Predictions of many clips as a directory of Parquet files, written on this machine or with Ray Data.

Clips are divided into parts as `gblend preprocess` divides them into shards. The name of a part ends with a checksum of
its clips and their local files, so the same job keeps the parts that exist and removes all others. Of a kept part, only
the failed clips that may succeed now are predicted again. Readers of Parquet ignore the other files in the directory,
whose names begin with ``_`` or ``.``.
"""

import json
import os
import pickle
import re
from collections import Counter, defaultdict
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import asdict, dataclass, replace
from hashlib import sha256
from itertools import chain, islice
from typing import Any, Literal

import cv2
import pyarrow as pa
import pyarrow.parquet as pq

from gblend.data.choose_window import Views
from gblend.errors import InputError, JobError
from gblend.inference.file_prediction import predict_files
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.prediction import Prediction
from gblend.inference.prediction_files import prediction_table
from gblend.inference.sources import Source
from gblend.networks.backbones.identity import checksum_of
from gblend.pipelines.decoding.clip_types import DecodeJob
from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.shards.media_digests import digest_media
from gblend.pipelines.shards.plan import largest_first, plan_shards
from gblend.process.durations import Step
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas.tables import REASONS
from gblend.storage.documents import read_object, reading, write_json
from gblend.storage.files import REQUESTS_IN_FLIGHT, Store, is_local
from gblend.storage.open_file import open_file
from gblend.storage.paths import absolute

SETTINGS_FILE, SUCCESS_FILE = "_settings.json", "_SUCCESS"
"""The model and the views of the predictions; and Hadoop's mark of a complete directory."""

PART_NAME = re.compile(r"part-\d{5,}-[0-9a-f]{16}\.parquet")

LIMITS_KEY = b"gblend.limits"
"""Key of the schema metadata with the limits of decoding under which the clips of a part have failed."""

ROWS_OF_FEATURES = 1 << 16
"""Rows of a part for features that this process holds."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Part:
    """Some clips, and the file for their predictions."""

    name: str
    rows: list[int]
    """Positions of the clips among all."""
    sources: list[Source]


@dataclass(frozen=True, kw_only=True, slots=True)
class PartWriter:
    """Predicts parts. It can be sent to the workers of a cluster."""

    model: LoadedModel
    job: DecodeJob
    views: Views
    out: str

    def write(self, part: Part, step: Step = lambda *_: None) -> Counter[str]:
        """Write what a part lacks, and return the numbers of its failed clips by reason."""
        store = Store(self.out)
        stored = self.read(part) if store.size(part.name) is not None else None
        todo = [*range(len(part.rows))] if stored is None else self.to_retry(part, stored)
        if stored is not None and not todo:
            return count_reasons(stored)
        predictions = []
        sources = [part.sources[at] for at in todo]
        for prediction in predict_files(
            sources, self.model, self.job, views=self.views, looks_ahead=True, catches=True
        ):
            predictions.append(prediction)
            step(len(predictions), len(todo), "")
        table = prediction_table(predictions, self.model.trained.inputs.by_key, rows=[part.rows[at] for at in todo])
        if stored is not None:
            kept = sorted({*range(stored.num_rows)} - {*todo})
            table = pa.concat_tables([stored.take(pa.array(kept, pa.int64())).cast(table.schema), table])
        _write_part(store, part.name, table.sort_by("row"), {LIMITS_KEY: self._limits})
        return count_reasons(table)

    def read(self, part: Part, columns: list[str] | None = None) -> pa.Table:
        """Read the file of a part."""
        return _read_part(f"{self.out}/{part.name}", columns)

    def to_retry(self, part: Part, stored: pa.Table) -> list[int]:
        """Return the positions of a part's failed clips that may succeed now. A remote file may have been replaced."""
        cases = {
            "always": lambda _: True,
            "with other limits": lambda _: stored.schema.metadata.get(LIMITS_KEY) != self._limits,
            "if changed": lambda source: not is_local(source.root),
        }
        failed = ((at, REASONS[reason]) for at, reason in enumerate(stored["reason"].to_pylist()) if reason in REASONS)
        return [at for at, reason in failed if cases[reason.tried_again](part.sources[at])]

    @property
    def _limits(self) -> bytes:
        return json.dumps(asdict(self.job.limits)).encode()


def count_reasons(table: pa.Table) -> Counter[str]:
    """Count the failed clips of a part by reason."""
    return Counter(filter(None, table["reason"].to_pylist()))


def plan_parts(sources: Sequence[Source], *, with_text: bool) -> list[Part]:
    """Divide clips into parts, the largest first. The segments of a file stay together, so it is decoded once."""
    located = [replace(source, root=absolute(source.root)) for source in sources]
    columns = {
        "uri": pa.array([repr((source.root, source.uri)) for source in located], pa.string()),
        "split": pa.repeat("test", len(located)),
        **{name: pa.array([getattr(each, name) for each in located], pa.float64()) for name in ("start_s", "end_s")},
    }
    manifest, files = (
        CheckedManifest(table=pa.table(columns), tasks=()),
        [s.files(with_text=with_text) for s in located],
    )
    versions = _versions(files, follow_links=located[0].follow_links)
    plans = plan_shards(manifest)
    numbers, parts = {plan.name: number for number, plan in enumerate(plans)}, []
    for plan in largest_first(plans, manifest):
        rows = sorted(plan.positions.tolist())
        clips = [(row, located[row], [versions.get(file) for file in files[row]]) for row in rows]
        name = f"part-{numbers[plan.name]:05}-{sha256(repr(clips).encode()).hexdigest()[:16]}.parquet"
        parts.append(Part(name=name, rows=rows, sources=[located[row] for row in rows]))
    return parts


def _versions(files: Iterable[Iterable[tuple[str, str]]], *, follow_links: bool) -> dict[tuple[str, str], str]:
    """Return the digest and the modification time of those files of all clips that are local, by root and path."""
    by_root: dict[str, list[str]] = defaultdict(list)
    for root, uri in chain.from_iterable(files):
        by_root[root].append(uri)
    versions = {}
    for root, uris in by_root.items():
        folder = Store(root)
        for uri, digest in digest_media(root, uris, follow_links=follow_links).items():
            versions[root, uri] = f"{digest} {os.stat(folder.path(uri)).st_mtime_ns}"
    return versions


def begin_directory(out: str, trained: TrainedNetwork, views: Views) -> set[str]:
    """Return the parts that a directory has, after checking that they come from this model and these views."""
    store, model = Store(out), json.dumps([checksum_of(trained.model), trained.inputs.to_json()]).encode()
    settings = {"model_sha256": sha256(model).hexdigest(), "predict_by": trained.result.primary, "views": views.name}
    names = {name for name in store.entries() if not name.startswith(".")}
    parts = set(filter(PART_NAME.fullmatch, names))
    if names and SETTINGS_FILE not in names:
        raise InputError(f"{out} exists, and `gblend predict` did not make it; choose a new directory for --out")
    if parts and read_object(f"{out}/{SETTINGS_FILE}") != settings:
        raise InputError(
            f"{out} has the predictions of another model, or with other --clips or --crops; choose another --out, or "
            "delete it"
        )
    store.clear_unfinished("")
    write_json(f"{out}/{SETTINGS_FILE}", settings)
    return parts


def _require_same_files(out: str, parts: Iterable[str], files: set[str]) -> None:
    """Refuse to replace the predictions of other files, if these are all that the directory has."""
    example = None
    for name in parts:
        stored = _read_part(f"{out}/{name}", ["file", "error"])
        predicted = stored["file"].filter(stored["error"].is_null()).to_pylist()
        if not files.isdisjoint(predicted):
            return
        example = example or next(iter(predicted), None)
    if example is not None:
        raise InputError(
            f"{out} has the predictions of other files, such as {example}; choose another --out, or delete it"
        )


def finish_directory(out: str, parts: Iterable[str]) -> None:
    """Remove all parts but these, and mark the directory as complete."""
    _remove_parts(out, parts)
    Store(out).put(SUCCESS_FILE, b"")


def _remove_parts(out: str, keeping: Iterable[str]) -> None:
    store = Store(out)
    for name in {*filter(PART_NAME.fullmatch, store.entries())} - {*keeping}:
        store.remove(name)


def write_parts(
    sources: Sequence[Source], writer: PartWriter, *, step: Step, on_cluster: Literal["cpu", "cuda"] | None
) -> Counter[str]:
    """Predict all clips that the directory lacks, and return the numbers of failed ones by reason.

    ``on_cluster`` is the device of the workers; None: this process predicts.
    """
    reads_text = any(source.reads == "text" for source in writer.model.trained.inputs.encoders.values())
    parts, existing = (
        plan_parts(sources, with_text=reads_text),
        begin_directory(writer.out, writer.model.trained, writer.views),
    )
    kept, store = [part for part in parts if part.name in existing], Store(writer.out)
    if not kept:
        _require_same_files(writer.out, existing, {source.name for source in sources})
    was_complete = store.size(SUCCESS_FILE) is not None
    store.remove(SUCCESS_FILE)
    with ThreadPoolExecutor(REQUESTS_IN_FLIGHT) as pool:
        stored = zip(kept, pool.map(lambda part: writer.read(part, ["reason"]), kept), strict=True)
        finished = {part.name: count_reasons(table) for part, table in stored if not writer.to_retry(part, table)}
    todo, failed = [part for part in parts if part.name not in finished], sum(finished.values(), Counter[str]())
    done = len(sources) - sum(len(part.rows) for part in todo)

    def step_within(clips: float, *_: object) -> None:
        step(done + int(clips), len(sources), f"{failed.total()} failed" if failed else "")

    here = ((part, writer.write(part, step_within)) for part in todo)
    with closing(_write_on_cluster(todo, writer, on_cluster) if on_cluster and todo else here) as results:
        for part, reasons in results:
            done += len(part.rows)
            failed.update(reasons)
            step_within(0)
    names = {part.name for part in parts}
    if failed.total() == len(sources) and existing - names:  # A wrong root must not cost finished predictions.
        (finish_directory if was_complete else _remove_parts)(writer.out, existing)
        raise _all_failed(failed, writer.out)
    finish_directory(writer.out, names)
    return failed


def write_in_order(
    predictions: Iterator[Prediction], trained: TrainedNetwork, *, views: Views, out: str
) -> Counter[str]:
    """Write predictions that this process makes, and return the numbers of failed ones by reason. Nothing is kept."""
    existing, names, failed = begin_directory(out, trained, views), list[str](), Counter[str]()
    while batch := list(islice(predictions, ROWS_OF_FEATURES)):
        first = len(names) * ROWS_OF_FEATURES
        table = prediction_table(batch, trained.inputs.by_key, rows=range(first, first + len(batch)))
        failed.update(count_reasons(table))
        if existing and not names:
            if failed.total() == len(batch):
                raise _all_failed(failed, out)
            _require_same_files(out, existing, {each.file for each in batch})
            Store(out).remove(SUCCESS_FILE)
        names.append(f"part-{len(names):05}-{0:016}.parquet")
        _write_part(Store(out), names[-1], table, {})
    finish_directory(out, names)
    return failed


def _all_failed(failed: Counter[str], out: str) -> JobError:
    reasons = ", ".join(sorted(failed))
    return JobError(f"none of the {failed.total()} clips could be predicted ({reasons}); {out} keeps its rows")


def read_parts(out: str) -> pa.Table:
    """Read all rows of a directory, in the order of the clips."""
    names = filter(PART_NAME.fullmatch, Store(out).entries())
    return pa.concat_tables([_read_part(f"{out}/{name}") for name in names]).sort_by("row")


def _read_part(path: str, columns: list[str] | None = None) -> pa.Table:
    with reading(path), open_file(path) as file:
        return pq.ParquetFile(file).read(columns, use_threads=False)


def _write_part(store: Store, name: str, table: pa.Table, metadata: Mapping[bytes, bytes]) -> None:
    with store.publish([name]) as paths:
        pq.write_table(table.replace_schema_metadata({**table.schema.metadata, **metadata}), paths[name])


def _write_on_cluster(
    parts: Sequence[Part], writer: PartWriter, device: Literal["cpu", "cuda"]
) -> Generator[tuple[Part, Counter[str]], None, None]:
    from gblend.workers.embed_workers import spread_rows  # Only here, because Ray takes a second to load.

    def arguments(device: Literal["cpu", "cuda"], attempts: Any) -> tuple[Any, ...]:
        return replace(writer, model=LoadedModel(writer.model.trained, device=device)), attempts

    rows = [{"at": at, "part": pickle.dumps(part)} for at, part in enumerate(parts)]
    with closing(spread_rows(rows, PredictPart, arguments, device=device)) as results:
        for row in results:
            if row["error"]:
                raise JobError(f"{parts[row['at']].name} could not be predicted: {row['error']}")
            yield parts[row["at"]], Counter(json.loads(row["reasons"]))


class PredictPart:
    """Predicts parts in an actor of a cluster, which loads the encoders with its first part."""

    def __init__(self, writer: PartWriter, attempts: Any) -> None:
        self.writer, self.attempts = writer, attempts
        cv2.setNumThreads(1)  # Ray assigns the cores.

    def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        """Write one part, and return the numbers of its failed clips, or an error."""
        from gblend.pipelines.ray_rows import begin_row

        reasons = Counter[str]()
        try:
            problem = begin_row(self.attempts, str(row["at"]))
            if problem is None:
                reasons = self.writer.write(pickle.loads(row["part"]))
        except Exception as error:
            problem = str(error) if isinstance(error, ValueError) else f"{type(error).__name__}: {error}"
        return {"at": row["at"], "reasons": json.dumps(reasons), "error": problem or ""}
