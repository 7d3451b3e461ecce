"""The methods of `Run` that detect events in videos, and score them."""

import logging
import os
from collections.abc import Iterable, Iterator
from typing import IO, TYPE_CHECKING, Any, Literal

from gblend.api.prediction_inputs import media_root
from gblend.api.predictions import with_logged_errors
from gblend.api.run_models import RunModels
from gblend.api.settings.gpus import require_device, require_gpu_type
from gblend.defaults import EVENT_STRIDE_S
from gblend.inference.file_prediction import LIMITS
from gblend.inference.inputs.sources import expand_patterns, find_sources
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.checks import require
from gblend.storage.outputs import require_writable_file
from gblend.storage.paths import PathLike, absolute, path_text, require_suffix
from gblend.training.mixed_precision import Precision, require_precision

if TYPE_CHECKING:  # Event detection is imported where it is used, so that other jobs start sooner.
    import gblend.api.detections
    import gblend.detection.event_detection
    import gblend.detection.event_evaluation

logger = logging.getLogger(__name__)

Files = PathLike | bytes | IO[bytes] | Iterable[Any]
"""A media file or a folder, or several of them. A file is a path, a URL, its bytes, or an open binary file."""


class DetectionMixin(RunModels):
    """Temporal event detection."""

    def detect_events(self, files: Files, **options: Any) -> "gblend.api.detections.Detections":
        """Find when the classes happen in videos. A video that fails is logged, and has an ``error``.

        ``options`` are those of `iter_detections`. `JobError` is raised if no video can be predicted.
        """
        from gblend.api.detections import Detections

        return Detections(with_logged_errors(self.iter_detections(files, **options)))

    def iter_detections(
        self,
        files: Files,
        *,
        stride_s: float = EVENT_STRIDE_S,
        threshold: float | None = None,
        smooth: int | None = None,
        min_duration_s: float | None = None,
        page: PathLike | None = None,
        device: Literal["cpu", "cuda"] = "cpu",
        data: PathLike | None = None,
        limits: DecodeLimits = LIMITS,
        raft_weights: PathLike | None = None,
        follow_links: bool = False,
        frame_rate: float | None = None,
        max_cpus: int | None = None,
        precision: Precision = "fp32",
        accelerator_type: str | None = None,
    ) -> Iterator["gblend.detection.event_detection.Detection"]:
        """Slide a window over each video, and yield its events. On a cluster, videos are predicted in parallel.

        Args:
            files: Videos or folders, as paths or URLs.
            stride_s: Distance between two windows.
            threshold: Smallest probability of an event. The default of this argument and the next two is the value that
                `evaluate_events` has chosen on val, or else 0.5, 3 and 0.
            smooth: Number of windows over which probabilities are averaged.
            min_duration_s: Shorter events are left out.
            page: HTML page to write after the last video, with frames, audio and a curve for each class.
            device: Device of the model.
            data: As for `iter_predictions`.
            limits: As for `iter_predictions`.
            raft_weights: As for `iter_predictions`.
            follow_links: As for `iter_predictions`.
            frame_rate: As for `iter_predictions`.
            max_cpus: Most CPUs to take, of this machine or of a cluster. Default: all.
            precision: As for `iter_predictions`.
            accelerator_type: As for `write_predictions`.
        """
        from gblend.detection.curves import window_s
        from gblend.detection.event_detection import detect_events
        from gblend.detection.find_events import rules_for
        from gblend.detection.video_workers import VideoPredictor

        require(0 < stride_s < float("inf"), "stride_s", "a positive number of seconds", stride_s)
        require_suffix(os.fspath(page or ""), ".html", ".htm", holds="a page")
        if page:
            require_writable_file(absolute(page))
        require_gpu_type(accelerator_type, device=device)
        require_device(device, may_be_remote=True)
        media = MediaRoot(follow_links=follow_links, frame_rate_hz=frame_rate)
        sources, total = find_sources(expand_patterns(files), media, pairs_later=True)
        model, job = self._load(device, precision, data, limits, raft_weights)
        window_s(model.trained)  # Rejects runs that read whole texts, before any encoder is loaded.
        rules, text = rules_for(
            self.path, every_s=stride_s, threshold=threshold, smooth=smooth, shortest_s=min_duration_s
        )
        logger.info(text)
        predictor = VideoPredictor(
            model=model, job=job, every_s=stride_s, max_cpus=max_cpus, accelerator_type=accelerator_type
        )
        return detect_events(sources, predictor, total=total, rules=rules, page=absolute(page) if page else "")

    def evaluate_events(
        self,
        annotations: PathLike,
        *,
        videos: PathLike,
        split: str = "test",
        stride_s: float = EVENT_STRIDE_S,
        threshold: float | None = None,
        smooth: int | None = None,
        min_duration_s: float | None = None,
        bad_rows: Literal["refuse", "report"] = "refuse",
        device: Literal["cpu", "cuda"] = "cpu",
        out: PathLike | None = None,
        follow_links: bool = False,
        frame_rate: float | None = None,
        precision: Precision = "fp32",
    ) -> "gblend.detection.event_evaluation.EventEvaluation":
        """Detect events in the annotated videos of a split, and score them by average precision.

        Without ``threshold``, ``smooth`` and ``min_duration_s`` (`iter_detections`), all three are chosen on the videos
        of val, and stored with the run.

        Args:
            annotations: `Manifest.events_path`, or any other file that ``gblend manifest events`` reads.
            videos: Root directory of the videos.
            split: The split to score.
            stride_s: Distance between two windows.
            threshold: Smallest probability of an event.
            smooth: Number of windows over which probabilities are averaged.
            min_duration_s: Shorter events are left out.
            bad_rows: Reject annotations with unusable events, or leave these events and their time out.
            device: Device of the model.
            out: JSON file to write. Default: in ``evaluation/`` of the run directory.
            follow_links: Follow links that lead out of ``videos``.
            frame_rate: Frames per second of folders of frames, and of annotations that count frames.
            precision: As for `iter_predictions`.
        """
        from gblend.detection.event_evaluation import evaluate_events

        require_suffix(os.fspath(out or ""), ".json", holds="JSON")
        require_precision(precision)
        self._require_own_model()
        return evaluate_events(
            run=self.path,
            annotations=path_text(annotations),
            media=media_root(videos, follow_links=follow_links, frame_rate=frame_rate),
            bad_rows=bad_rows,
            split=split,
            stride_s=stride_s,
            threshold=threshold,
            smooth=smooth,
            min_duration_s=min_duration_s,
            device=device,
            precision=precision,
            out=absolute(out) if out else "",
        )
