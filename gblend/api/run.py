"""`Run`: a trained model with its settings and scores."""

import logging
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import fields, replace
from typing import IO, TYPE_CHECKING, Any, Literal, Self

import pyarrow as pa
import torch

from gblend.api.evaluation import Evaluation, are_labelled_files, device_for_files, evaluate_dataset
from gblend.api.gpus import require_gpu_type
from gblend.api.prediction_inputs import open_inputs
from gblend.api.prediction_jobs import predict_inputs, write_predictions
from gblend.api.predictions import PredictionFiles, Predictions
from gblend.config import ComputeConfig, TrainConfig
from gblend.data.choose_window import Crops, Views
from gblend.errors import InputError, JobError
from gblend.inference.computing import computing
from gblend.inference.export.clip_classifier import ClipClassifier, load_network
from gblend.inference.file_prediction import decode_job, require_working
from gblend.inference.inputs.sources import find_sources
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.prediction import Prediction
from gblend.methods import method_of_row
from gblend.pipelines.decoding.clip_types import DecodeJob, DecodeLimits
from gblend.pipelines.media.root import MediaRoot
from gblend.process.machine_limits import is_on_cluster, limit_cpus
from gblend.report.commands import use_command
from gblend.results.run_notes import require_useful
from gblend.runs.finished_runs import FinishedRun, read_run, require_unchanged
from gblend.runs.trained_network import TrainedNetwork, in_precision, load_trained
from gblend.schemas.checks import require, require_one_of
from gblend.schemas.run import RESULT_FILE
from gblend.search.trial_config import is_search
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import to_json
from gblend.storage.files import exists, write_bytes
from gblend.storage.outputs import choose_output, require_writable_file
from gblend.storage.paths import PathLike, absolute, path_text, require_suffix
from gblend.training.mixed_precision import Precision, require_precision
from gblend.workers.evaluate_run import EvaluationTask
from gblend.workers.train_runs import result_text

if TYPE_CHECKING:  # Event detection and ONNX are imported where they are used, so that other jobs start sooner.
    import gblend.api.detections
    import gblend.api.file_evaluation
    import gblend.detection.event_detection
    import gblend.detection.event_evaluation

logger = logging.getLogger(__name__)

LIMITS = DecodeLimits()

Files = PathLike | bytes | IO[bytes] | Iterable[Any]
"""A media file or a folder, or several of them. A file is a path, a URL, its bytes, or an open binary file."""


class Run:
    """A finished run, from `fit`, `load_run` or a `Comparison`. It can be passed wherever a path can.

    Its first prediction loads the model and its encoders, and starts a decoder process. They stay until the run is
    closed or collected, and threads can share them.
    """

    def __init__(self, finished: FinishedRun) -> None:
        self.path = finished.directory
        """The run directory."""
        self.method = finished.result.method
        """Name of its method."""
        self.seed = finished.result.seed
        """Its seed."""
        self._finished = finished
        self._models: dict[tuple[str, str, str], LoadedModel] = {}

    @property
    def config(self) -> TrainConfig:
        """The settings that the run was trained with."""
        stored, known = self._finished.config, {item.name for item in fields(TrainConfig)}
        return TrainConfig(name="").with_settings({name: value for name, value in stored.items() if name in known})

    @property
    def scores(self) -> dict[str, float]:
        """The score by which runs are compared, such as the accuracy, on ``val`` and ``test``."""
        result = self._finished.result
        return {split: score.value for split in result.scores if (score := result.primary_score(split)) is not None}

    @property
    def history(self) -> pa.Table:
        """A row for every epoch and head: its loss weight, and its losses on training and holdout clips."""
        has_holdout, records = self._finished.result.heldout_clips > 0, self._finished.history
        return pa.Table.from_pylist(
            [
                {
                    "epoch": record.epoch,
                    "head": head,
                    "weight": record.weights.get(head),
                    "train_loss_nats": record.train[head].loss_nats,
                    "holdout_loss_nats": score.loss_nats if has_holdout else None,
                    "holdout_score": score.metrics.get(records[-1].heldout[head].metric) if has_holdout else None,
                }
                for record in records
                for head, score in record.heldout.items()
            ]
        )

    def to_json(self) -> dict[str, Any]:
        """Return the main scores and the cost. ``result.json`` has the scores of every head."""
        result = self._finished.result
        scores = {split: score for split in result.scores if (score := result.primary_score(split)) is not None}
        return {
            "method": result.method,
            "seed": result.seed,
            "predict_by": result.primary,
            "scores": {split: to_json(score) for split, score in scores.items()},
            "branch_epochs": result.branch_epochs,
            "seconds": result.seconds,
        }

    def evaluate(
        self,
        data: Any = None,
        *,
        split: Literal["train", "val", "test"] = "test",
        views: int = 10,
        crops: Crops = "centre",
        missing: Literal["auto", "drop", "zero"] = "auto",
        without: Sequence[str] = (),
        out: PathLike | None = None,
        compute: ComputeConfig | None = None,
        videos: PathLike | None = None,
        groups: str = "",
        follow_links: bool = False,
        frame_rate: float | None = None,
        images: bool = True,
        precision: Precision = "fp32",
    ) -> "Evaluation | gblend.api.file_evaluation.FileEvaluation":
        """Score every head and predictor on a split, averaged over several windows of each clip.

        The predictions for every clip are saved beside the scores (`Evaluation.clips_path`), also without labels.
        Labelled files give a `FileEvaluation`: the score of `predict` with its interval, and the report of `auto`.

        Args:
            data: A dataset with the same features, or a folder or table of labelled files as for `gblend.auto`.
                Classes are matched by name. Default: the dataset that the run was trained on.
            split: The split to score. Of files without a test split, val is scored, or else all.
            views: Windows per clip, spread evenly in time. 1 is the central window, as in training.
            crops: Crops per window: ``centre``, or ``three`` along the longer side of the frame.
            missing: Clips that lack a modality: ``drop`` leaves them out, and ``zero`` scores each head on those that
                it can predict. ``auto`` does what training did.
            without: Modalities to hide from the model.
            out: JSON file to write. Default: in ``evaluation/`` of the run directory, unless that is read-only.
            compute: Workers and their resources.
            videos: For a table of files, their root. Default: the folder of the table.
            groups: For a folder, which files have the same source, as for `gblend.auto`. The interval depends on it.
            follow_links: For files, follow links that lead out of their root.
            frame_rate: For files, the frames per second of folders of frames, as for `gblend.auto`.
            images: For files, whether the report has frames and spectrograms.
            precision: Precision of the model, as for `iter_predictions`.
        """
        require_suffix(os.fspath(out or ""), ".json", holds="JSON")
        require_one_of("missing", missing, ("auto", "drop", "zero"))
        require_precision(precision)
        self._require_own_model()
        windows, out = Views(windows_in_time=views, crops=crops), absolute(out) if out else ""
        if are_labelled_files(data):
            from gblend.api.file_evaluation import default_path, evaluate_files, list_files

            require_device(device := device_for_files(compute, missing=missing, without=without), may_be_remote=False)
            media = _media_root(videos, follow_links=follow_links, frame_rate=frame_rate)
            files = list_files(data, media, groups=groups, split=split)
            out = choose_output(out, default_path(self.path, data, files, split=split, views=windows))
            model = LoadedModel(replace(self._read_model("", precision), predicts_alone=True), device=device)
            job = decode_job(model.trained, limits=LIMITS)
            with closing(model):
                return evaluate_files(files, media, model, job, self.config, views=windows, out=out, images=images)
        if frame_rate is not None:
            raise InputError("--frame-rate needs a --data that names labelled folders of frames")
        if videos or groups or follow_links or not images:
            raise InputError(
                "--videos, --groups, --follow-links and --no-images need a --data that names labelled files"
            )
        data, without = absolute(data) if data else "", (without,) if isinstance(without, str) else tuple(without)
        task = EvaluationTask(
            run=self.path, data=data, split=split, views=windows, missing=missing, without=without, precision=precision
        )
        return evaluate_dataset(self._finished, task, compute, out=out)

    def warm_up(
        self,
        *,
        device: Literal["cpu", "cuda"] = "cpu",
        raft_weights: PathLike | None = None,
        precision: Precision = "fp32",
    ) -> Self:
        """Load the model, its encoders and a decoder now, and predict an example clip.

        Any failure is raised. A service calls this method before it reports that it is ready. The arguments are those
        of `iter_predictions`.
        """
        require_device(device, may_be_remote=False)
        require_working(*self._load(device, precision, None, LIMITS, raft_weights))
        return self

    def predict(self, files: Any, **options: Any) -> Predictions:
        """Classify media files or features. A clip that fails is logged, and has an ``error``.

        The arguments are those of `iter_predictions`. `JobError` is raised if no clip can be predicted.
        """
        return Predictions(_with_logged_errors(self.iter_predictions(files, **options)))

    def iter_predictions(
        self,
        files: Any,
        *,
        videos: PathLike | None = None,
        views: int = 10,
        crops: Crops = "centre",
        device: Literal["cpu", "cuda"] = "cpu",
        data: PathLike | None = None,
        limits: DecodeLimits = LIMITS,
        raft_weights: PathLike | None = None,
        follow_links: bool = False,
        frame_rate: float | None = None,
        precision: Precision = "fp32",
    ) -> Iterator[Prediction]:
        """Yield the prediction for each clip as soon as it is ready.

        Args:
            files: Media files or folders, as paths, URLs, bytes or open files; an iterator is read one file at a time.
                Or a `Manifest`, or a table with ``path`` and perhaps ``start``, ``end`` and ``id``. A run on features
                takes arrays by modality, a table of features, or ``.npz`` files. A table is a file or a DataFrame.
            videos: Root of the paths in a table. Default: that of the `Manifest`, or the folder of the table's file.
            views: Windows per file, spread evenly in time. For a run on embeddings, this is a maximum, and applies only
                to files that are longer than its training clips. Given features are read in as many windows as cover
                them.
            crops: Crops per window: ``centre``, or ``three`` along the longer side of the frame.
            device: Device of the model.
            data: The dataset of the run. Only runs of release 0.1.0 may need it.
            limits: Limits for one file. A file that exceeds one fails.
            raft_weights: RAFT's weights, for a run on RAFT flow if this machine cannot download them.
            follow_links: Follow links that lead out of a folder.
            frame_rate: Frames per second of folders of numbered images. With it, each such folder is a video.
            precision: ``bf16`` is PyTorch's automatic mixed precision. Encoders of embeddings keep the precision that
                `Dataset.embed` had.
        """
        windows = Views(windows_in_time=views, crops=crops)
        require_device(device, may_be_remote=False)
        model, job = self._load(device, precision, data, limits, raft_weights)
        media = _media_root(videos, follow_links=follow_links, frame_rate=frame_rate)
        inputs = open_inputs(files, model.trained, media, limits=limits)
        return predict_inputs(inputs, model, job, windows)

    def write_predictions(
        self,
        files: Any,
        *,
        out: PathLike,
        videos: PathLike | None = None,
        views: int = 10,
        crops: Crops = "centre",
        device: Literal["cpu", "cuda"] = "cpu",
        data: PathLike | None = None,
        limits: DecodeLimits = LIMITS,
        raft_weights: PathLike | None = None,
        follow_links: bool = False,
        frame_rate: float | None = None,
        max_error_rate: float | None = None,
        max_cpus: int | None = None,
        precision: Precision = "fp32",
        accelerator_type: str | None = None,
    ) -> PredictionFiles:
        """Write a row for every clip into a directory of Parquet files: with Ray Data if a cluster is connected.

        A clip that fails has a row with the reason. `JobError` is raised if more than the fraction ``max_error_rate``
        fail: by default 0.05, or two clips. The same call predicts only clips that are new, changed or may succeed now.
        The job uses at most ``max_cpus`` of this machine or the cluster, and with ``accelerator_type``, only its GPUs
        of that type, such as ``A100``. Other arguments are those of `iter_predictions`.
        """
        windows = Views(windows_in_time=views, crops=crops)
        require_gpu_type(accelerator_type, device=device)
        require_device(device, may_be_remote=True)
        model, job = self._load(device, precision, data, limits, raft_weights)
        media = _media_root(videos, follow_links=follow_links, frame_rate=frame_rate)
        inputs = open_inputs(files, model.trained, media, limits=limits)
        with limit_cpus(max_cpus):
            return write_predictions(
                inputs,
                model,
                job,
                windows,
                out=absolute(out),
                max_error_rate=max_error_rate,
                accelerator_type=accelerator_type,
            )

    def detect_events(self, files: Files, **options: Any) -> "gblend.api.detections.Detections":
        """Find when the classes happen in videos. A video that fails is logged, and has an ``error``.

        ``options`` are those of `iter_detections`. `JobError` is raised if no video can be predicted.
        """
        from gblend.api.detections import Detections

        return Detections(_with_logged_errors(self.iter_detections(files, **options)))

    def iter_detections(
        self,
        files: Files,
        *,
        stride_s: float = 1.0,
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
        sources, total = find_sources(files, MediaRoot(follow_links=follow_links, frame_rate_hz=frame_rate))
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
        stride_s: float = 1.0,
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
            media=_media_root(videos, follow_links=follow_links, frame_rate=frame_rate),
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

    def load_model(self) -> ClipClassifier:
        """Return the model with its preprocessing as a ``torch.nn.Module`` in eval mode."""
        require_unchanged(self._finished)
        return load_network(self.path)

    def export_onnx(self, out: PathLike) -> dict[str, Any]:
        """Write `load_model` as an ONNX file, and return the description of its inputs and outputs.

        It needs the extra ``onnx``. The file of a run on embeddings lacks the encoders; its metadata describe them.
        """
        from gblend.inference.export.onnx_export import describe, export_onnx

        require_writable_file(absolute(out))
        model = self.load_model()
        description = describe(model)
        write_bytes(absolute(out), export_onnx(model, description))
        return description

    def use_command(self, *, directory: PathLike | None = None, data: PathLike | None = None) -> str:
        """Return a command that tries the model, with these spellings of the paths. Empty for an ensemble."""
        if method_of_row(self.method).is_ensemble:
            return ""
        data = os.fspath(data or self._finished.config.get("data", "data"))
        return use_command(self._finished, directory=os.fspath(directory or self.path), data=data)

    def close(self) -> None:
        """End the child processes, and free the model and its encoders. A later prediction loads them again."""
        models, self._models = self._models, {}
        for model in models.values():
            model.close()

    def _load(
        self,
        device: Literal["cpu", "cuda"],
        precision: Precision,
        data: PathLike | None,
        limits: DecodeLimits,
        raft_weights: PathLike | None,
    ) -> tuple[LoadedModel, DecodeJob]:
        """Return the model, which the first call loads, and the settings for decoding its input files."""
        require_precision(precision)
        models, key = self._models, (device, absolute(data) if data else "", precision)
        if key not in models:
            with computing():
                if key not in models:
                    if note := self._finished.result.unfinished:
                        logger.warning(f"note: {note}")
                    models[key] = LoadedModel(self._read_model(key[1], precision), device=device)
        weights = os.fspath(raft_weights) if raft_weights else None
        return models[key], decode_job(models[key].trained, limits=limits, raft_weights=weights)

    def _read_model(self, data: str, precision: Precision) -> TrainedNetwork:
        trained = load_trained(self.path, info=read_dataset_info(data) if data else None)
        self._require_own_model()
        if data and not trained.inputs.encoders:
            trained = replace(trained, inputs=trained.inputs.with_encoders(data))
        return in_precision(trained, precision)

    def _require_own_model(self) -> None:
        require_unchanged(self._finished)
        require_useful(self._finished)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getstate__(self) -> dict[str, Any]:
        """Omit the loaded models, which another process loads by itself."""
        return {**self.__dict__, "_models": {}}

    def __fspath__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        return f"Run({self.path!r}, {result_text(self._finished.result)})"


def load_run(path: PathLike, *, unfinished: bool = False, data: PathLike | None = None) -> Run:
    """Open a finished run, or the winner in the directory of a search.

    With ``unfinished``, a stopped or running run gives the model of its last checkpoint. That needs the dataset of the
    run, and is stored as a run of its own in ``epochs/``, without scores. If that dataset has moved, ``data`` is
    where to look for it.

    Using a run imports the custom code that it names, such as a method, a fusion or an extractor. So use only runs that
    you trust.
    """
    path = absolute(path)
    if is_search(path):
        from gblend.search.winner import winner_directory  # Not at the top, so that other jobs start sooner.

        path = winner_directory(path)
    elif unfinished and not exists(f"{path}/{RESULT_FILE}"):
        from gblend.runs.last_checkpoint import is_unfinished, last_checkpoint

        path = last_checkpoint(path, data=absolute(data) if data else "") if is_unfinished(path) else path
    return Run(read_run(path))


def require_device(device: str, *, may_be_remote: bool) -> None:
    """Refuse a GPU that this machine lacks, unless a cluster may do the work."""
    require_one_of("device", device, ("cpu", "cuda"))
    if device == "cuda" and not (torch.cuda.is_available() or (may_be_remote and is_on_cluster())):
        raise InputError("device cuda: there is no such GPU here; leave --device out")


def _media_root(videos: PathLike | None, *, follow_links: bool, frame_rate: float | None) -> MediaRoot:
    return MediaRoot(url=path_text(videos or ""), follow_links=follow_links, frame_rate_hz=frame_rate)


def _with_logged_errors(results: Iterable[Any]) -> list[Any]:
    """Return the results of all files, and log the failures.

    Raise `JobError` if all files failed.
    """
    listed = list(results)
    errors = [f"{result.file}: {result.error}" for result in listed if result.error is not None]
    if errors and len(errors) == len(listed):
        raise JobError(f"none of the {len(errors)} files could be predicted; {errors[0]}")
    for error in errors:
        logger.warning(error)
    return listed
