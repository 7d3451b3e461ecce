"""Probabilities over time of several videos at once.

Videos are predicted on this machine, or on the Ray cluster in ``RAY_ADDRESS``. Results come in the order of the videos,
and do not depend on where or when each was predicted.
"""

import pickle
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import cv2

from gblend.detection.curves import Curves, predict_curves, with_window_rate
from gblend.detection.event_files import clock
from gblend.detection.timeline_page import Timeline
from gblend.errors import GblendError, JobError
from gblend.inference.actor_warnings import log_warnings, with_warnings
from gblend.inference.file_prediction import require_working
from gblend.inference.inputs.clip_keys import identify_clips, local_digests
from gblend.inference.inputs.sources import EMPTY_FOLDER, Source
from gblend.inference.loaded_model import LoadedModel
from gblend.pipelines.decoding.clip_types import ClipFailure, DecodeJob
from gblend.pipelines.decoding.errors import DecoderCrashError
from gblend.pipelines.decoding.subprocess_client import DecoderClient, shared_decoder
from gblend.process.durations import Step
from gblend.process.global_state import compute_threads
from gblend.process.logs import log_engine
from gblend.process.machine_limits import count_cores, count_threads, is_on_cluster, limit_cpus
from gblend.workers.session import connect

MAX_AT_ONCE = 4
"""Videos that are predicted at once on one machine. Each takes about half a gigabyte, and more than one core."""

MAX_WAITING = 32
"""Most predictions that wait for the prediction of an earlier video."""


@dataclass(frozen=True, kw_only=True, slots=True)
class VideoPrediction:
    """The prediction of a run for a video."""

    curves: Curves | ClipFailure
    """Its probabilities over time, or why there are none."""
    timeline: Timeline | None
    """Its frames and audio, if a page shows them."""


@dataclass(frozen=True, kw_only=True, slots=True)
class VideoPredictor:
    """Predicts videos by a run. It can be sent to other processes, which load the encoders themselves."""

    model: LoadedModel
    job: DecodeJob
    """How to decode videos (`gblend.inference.file_prediction.decode_job`)."""
    every_s: float
    for_page: bool = False
    """Whether a page will show the videos."""
    max_cpus: int | None = None
    """Most CPUs for all videos together."""
    accelerator_type: str | None = None
    """The only type of GPU to use on a cluster."""

    def predict(
        self, source: Source, report: Callable[[float, float | None], object] = lambda *_: None
    ) -> VideoPrediction:
        """Predict one video.

        ``report`` is the progress callback of `predict_curves`.
        """
        timeline = Timeline(features=with_window_rate(self.job.features, self.model.trained)) if self.for_page else None
        if not source.entry.uri:
            return VideoPrediction(curves=EMPTY_FOLDER, timeline=timeline)
        if source.lookup is not None and source.lookup.is_free:
            source = source.paired()
        with source.on_disk() as file:
            curves = predict_curves(
                file.entry,
                self.model.trained,
                self.job,
                self.model.encoders(),
                every_s=self.every_s,
                name=source.name,
                audio=source.audio,
                lookup=source.lookup,
                report=report,
                watch=None if timeline is None else timeline.add,
            )
        return VideoPrediction(curves=curves, timeline=timeline)


def predict_videos(
    sources: Iterable[Source], predictor: VideoPredictor, *, total: int | None, step: Step
) -> Generator[tuple[Source, VideoPrediction], None, None]:
    """Yield each video with its prediction, in the order of ``sources``.

    ``total`` is the number of videos. If it is unknown, each is predicted before the next is asked for. ``step``
    receives the number of finished videos, with parts of videos, and a note on the latest.
    """
    log_engine("predict", "Ray Data" if is_on_cluster() else "this process")
    with limit_cpus(predictor.max_cpus):
        if not is_on_cluster():
            # The decoders need cores, too. Threads of a model that wait for a busy core take ten times as long.
            with compute_threads(torch_threads=min(count_threads(), max(1, count_cores() // 2))):
                yield from _predict_here(sources, predictor, total=total, step=step)
            return
        with connect(uses_ray_data=True):
            # The nodes are checked for the same audio files as here, so these must be known beforehand.
            yield from _predict_on_cluster([each.paired() for each in sources], predictor, step=step)


def _predict_here(
    sources: Iterable[Source], predictor: VideoPredictor, *, total: int | None, step: Step
) -> Generator[tuple[Source, VideoPrediction], None, None]:
    """Predict videos in threads, each with a decoder."""
    predictor.model.encoders()  # Before the threads start, so that an error comes once.
    decoders, lock, shares = list[DecoderClient](), threading.Lock(), dict[int, float]()

    def report(at: int, name: str, done_s: float, video_s: float | None) -> None:
        with lock:
            shares[at] = min(done_s / video_s, 1.0) if video_s else 0.0
            step(sum(shares.values()), total, f"{clock(done_s, '.')[:8]} of {name}")

    def predict(at: int, source: Source) -> VideoPrediction:
        prediction = predictor.predict(source, partial(report, at, source.name))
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
    from gblend.workers.actor_pool import spread_rows
    from gblend.workers.task_expectations import expect_prediction

    def to_row(at: int, source: Source) -> dict[str, Any]:
        has_path = source.contents is None and source.entry.root.is_local
        media = local_digests(identify_clips([source], with_text=False)) if has_path else {}
        return {"at": at, "source": pickle.dumps((source.for_workers(), media))}

    rows = [to_row(at, source) for at, source in enumerate(sources)]
    first = next((each.entry for each in sources if each.contents is None), None)
    results = spread_rows(
        rows,
        PredictVideo,
        lambda device, attempts: (
            replace(predictor, model=LoadedModel(predictor.model.trained, device=device)),
            attempts,
        ),
        device=predictor.model.device,
        accelerator_type=predictor.accelerator_type,
        expectations=expect_prediction(predictor.model.trained, first),
    )
    waiting = dict[int, VideoPrediction]()
    following = 0
    with closing(results):
        for done, row in enumerate(log_warnings(results), start=1):
            if row["error"]:
                raise JobError(row["error"])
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
        return with_warnings(self._predict_row, row)

    def _predict_row(self, row: dict[str, Any]) -> dict[str, Any]:
        from gblend.pipelines.ray_rows import require_same_media

        source, media = pickle.loads(row["source"])
        try:
            require_same_media(self.attempts, media)
            prediction = self._predict(str(row["at"]), source)
            if isinstance(prediction.curves, ClipFailure):
                require_same_media(self.attempts, media)
        except GblendError as fault:
            return {"at": row["at"], "prediction": b"", "error": str(fault)}
        return {"at": row["at"], "prediction": pickle.dumps(prediction), "error": ""}

    def _predict(self, name: str, source: Source) -> VideoPrediction:
        from gblend.pipelines.ray_rows import DeadlyRowError, attempt_row
        from gblend.process.node_check import node_name

        try:
            with attempt_row(self.attempts, name):
                return self.predictor.predict(source)
        except DeadlyRowError as error:
            failure = ClipFailure(stage="open", reason=DecoderCrashError.reason, message=str(error))
        except (RuntimeError, ValueError) as error:
            try:
                require_working(self.predictor.model, self.predictor.job)
            except GblendError as fault:  # Such as an encoder that this machine lacks.
                raise JobError(f"{fault} (on {node_name()})") from fault
            failure = ClipFailure(stage="encode", reason="internal-error", message=str(error))
        return VideoPrediction(curves=failure, timeline=None)
