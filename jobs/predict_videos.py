"""The media files that a user names, and predictions over time of several at once.

Videos are predicted on this machine, or on the Ray cluster in ``RAY_ADDRESS``. Results come in the order of the videos,
and do not depend on where or when each was predicted.
"""

import os
import pickle
import sys
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any, Literal

import cv2
import pyarrow as pa
import torch

from gblend.durations import Step
from gblend.embedding.clip_encoder import ClipEncoder
from gblend.jobs.cli import JobError
from gblend.jobs.paths import absolute
from gblend.jobs.session import connect
from gblend.jobs.terminal import say_aside
from gblend.over_time.curves import Curves, predict_curves
from gblend.over_time.event_files import clock
from gblend.over_time.timeline_page import Timeline
from gblend.pipelines.annotations.files import clip_paths, list_files
from gblend.pipelines.annotations.folder import lie_beside_video
from gblend.pipelines.decoding.clip_types import ClipFailure, DecodeJob
from gblend.pipelines.decoding.errors import DecoderCrashError, DecoderStartError
from gblend.pipelines.decoding.subprocess_client import DecoderClient, shared_decoder
from gblend.runs.clip_prediction import load_encoders
from gblend.runs.finished_runs import TrainedNetwork
from gblend.storage.machine_limits import count_cores, is_on_cluster
from gblend.storage.store_errors import refuse_credentials

MAX_AT_ONCE = 4
"""Videos that are predicted at once on one machine. Each takes about half a gigabyte, and more than one core."""

MAX_WAITING = 32
"""Predictions that wait for that of an earlier video."""

EMPTY_FOLDER = ClipFailure(stage="open", reason="missing-file", message="the folder holds no media file")
"""Outcome of a `Source` without ``uri``."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Source:
    """A media file to predict."""

    name: str
    """Path as the user gave it, or as it was found in a folder."""
    root: str
    """Directory, as a path or URL, that links must not leave."""
    uri: str
    """Path below ``root``. Empty for a folder without media files."""

    @property
    def root_and_name(self) -> tuple[str, str]:
        """The folder in which the user sees the file, and its path there. A link leads elsewhere."""
        if "://" in self.name or self.name == f"{self.root.rstrip('/')}/{self.uri}":
            return self.root, self.uri
        folder, name = os.path.split(os.path.abspath(self.name))
        return folder, name

    def error_text(self, failure: ClipFailure) -> str:
        """Explain why the file cannot be predicted."""
        is_missing = failure.reason == "missing-file" and self.uri
        return f"there is no file {self.name}" if is_missing else failure.message


def sources_of(files: Iterable[str]) -> Iterator[Source]:
    """Yield every file, those of a folder in the order of their paths."""
    for name in files:
        if name == "-":
            yield from sources_of(line for line in map(str.rstrip, sys.stdin) if line not in ("", "-"))
            continue
        refuse_credentials(name)
        remote = "://" in name
        if name.endswith("/") if remote else os.path.isdir(name):
            folder = name.rstrip("/")
            clips = clip_paths(list_files(name, note=lambda line: say_aside(f"note: {line}")))
            beside_video = lie_beside_video(clips)  # As for `gblend manifest folder`, these are no clips.
            if beside_video.any():
                say_aside(f"note: {beside_video.sum()} audio files beside a video of the same name are left out")
            uris = clips.filter(pa.array(~beside_video)).to_pylist()
            if not uris:
                yield Source(name=name, root=name, uri="")
            yield from (Source(name=f"{folder}/{uri}", root=name, uri=uri) for uri in uris)
            continue
        # A link that the user names may lead anywhere. A link found in a folder must stay in it.
        root, _, uri = (name if remote else os.path.realpath(name)).rpartition("/")
        yield Source(name=name, root=root or "/", uri=uri)


@dataclass(frozen=True, kw_only=True, slots=True)
class VideoPrediction:
    """What a run says of a video."""

    curves: Curves | ClipFailure
    """Its probabilities over time, or why there are none."""
    look: Timeline | None
    """Its frames and audio, if a page shows them."""


@dataclass(frozen=True, kw_only=True)
class VideoPredictor:
    """Predicts videos by a run. It can be sent to other processes, which load the encoders themselves."""

    trained: TrainedNetwork
    """The run, on the CPU."""
    job: DecodeJob
    """How to decode videos (`gblend.jobs.predict.decode_job`)."""
    every_s: float
    device: Literal["cpu", "cuda"] = "cpu"
    for_page: bool = False
    """Whether a page will show the videos."""

    @cached_property
    def encoders(self) -> dict[str, ClipEncoder]:
        """The encoders that the network needs. With them, the network moves to its device."""
        self.trained.to(torch.device(self.device))
        return load_encoders(self.trained, device=self.device)

    def predict(
        self, source: Source, report: Callable[[float, float | None], object] = lambda *_: None
    ) -> VideoPrediction:
        """Predict one video. ``report`` is that of `predict_curves`."""
        look = Timeline(features=self.job.features) if self.for_page else None
        if not source.uri:
            return VideoPrediction(curves=EMPTY_FOLDER, look=look)
        curves = predict_curves(
            source.uri,
            self.trained,
            replace(self.job, videos=source.root),
            self.encoders,
            every_s=self.every_s,
            name=source.name,
            report=report,
            watch=None if look is None else look.add,
        )
        return VideoPrediction(curves=curves, look=look)


def predict_videos(
    sources: Iterable[Source], predictor: VideoPredictor, *, total: int | None, step: Step
) -> Generator[tuple[Source, VideoPrediction], None, None]:
    """Yield each video with what the run says of it, in the order of ``sources``.

    ``total`` is the number of videos. If it is unknown, each is predicted before the next is asked for. ``step``
    receives the number of finished videos, with parts of videos, and a note on the latest.
    """
    if not is_on_cluster():
        yield from _predict_here(sources, predictor, total=total, step=step)
        return
    with connect():
        yield from _predict_on_cluster(list(sources), predictor, step=step)


def _predict_here(
    sources: Iterable[Source], predictor: VideoPredictor, *, total: int | None, step: Step
) -> Generator[tuple[Source, VideoPrediction], None, None]:
    """Predict videos in threads, each with a decoder."""
    predictor.encoders  # noqa: B018 - Loaded before the threads start.
    # The decoders need cores, too. Threads of a network that wait for a busy core take ten times as long.
    torch.set_num_threads(max(1, count_cores() // 2))
    cv2.setNumThreads(1)
    decoders, lock, shares = list[DecoderClient](), threading.Lock(), dict[int, float]()

    def report(at: int, name: str, done_s: float, video_s: float | None) -> None:
        with lock:
            shares[at] = min(done_s / video_s, 1.0) if video_s else 0.0
            step(sum(shares.values()), total, f"{clock(done_s, '.')[:8]} of {name}")

    def predict(at: int, source: Source) -> VideoPrediction:
        try:
            prediction = predictor.predict(source, partial(report, at, source.name))
        except DecoderStartError as error:
            raise JobError(str(error)) from error
        with lock:
            shares[at] = 1.0
            step(sum(shares.values()), total, "")
        return prediction

    at_once = 1 if total is None else max(1, min(total, count_cores(), MAX_AT_ONCE))
    most = 1 if total is None else MAX_WAITING
    waiting = deque[tuple[Source, Future[VideoPrediction]]]()
    pool = ThreadPoolExecutor(at_once, initializer=lambda: decoders.append(shared_decoder()))
    try:
        for at, source in enumerate(sources):
            waiting.append((source, pool.submit(predict, at, source)))
            while len(waiting) >= most or (waiting and waiting[0][1].done()):
                first, prediction = waiting.popleft()
                yield first, prediction.result()
        for source, prediction in waiting:
            yield source, prediction.result()
    finally:
        for decoder in decoders:
            decoder.stop()
        pool.shutdown(cancel_futures=True)
        for decoder in decoders:
            decoder.close()


def _predict_on_cluster(
    sources: Sequence[Source], predictor: VideoPredictor, *, step: Step
) -> Generator[tuple[Source, VideoPrediction], None, None]:
    """Predict videos in the actors of a cluster, which must be able to read them."""
    from gblend.cluster.embed_workers import spread_rows

    rows = [
        {"at": at, "name": each.name, "root": absolute(each.root), "uri": each.uri} for at, each in enumerate(sources)
    ]
    results = spread_rows(
        rows,
        PredictVideo,
        lambda device, attempts: (replace(predictor, device=device), attempts),
        device=predictor.device,
    )
    waiting, following = dict[int, VideoPrediction](), 0
    for done, row in enumerate(results, start=1):
        waiting[row["at"]] = pickle.loads(row["prediction"])
        step(done, len(sources), "")
        while following in waiting:
            yield sources[following], waiting.pop(following)
            following += 1


class PredictVideo:
    """Predicts videos in an actor of a cluster, which loads the encoders with its first video."""

    def __init__(self, predictor: VideoPredictor, attempts: Any) -> None:
        self.predictor, self.attempts = predictor, attempts
        cv2.setNumThreads(1)  # Ray assigns the cores.

    def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        """Predict one video."""
        from gblend.pipelines.ray_rows import begin_row

        if problem := begin_row(self.attempts, str(row["at"])):
            failure = ClipFailure(stage="open", reason=DecoderCrashError.reason, message=problem)
            prediction = VideoPrediction(curves=failure, look=None)
        else:
            try:
                prediction = self.predictor.predict(Source(name=row["name"], root=row["root"], uri=row["uri"]))
            except (RuntimeError, ValueError) as error:  # Such as an encoder that this machine lacks.
                failure = ClipFailure(stage="encode", reason="internal-error", message=str(error))
                prediction = VideoPrediction(curves=failure, look=None)
        return {"at": row["at"], "prediction": pickle.dumps(prediction)}
