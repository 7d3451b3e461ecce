"""The methods of `Run` that classify media files and features."""

from collections.abc import Iterator
from typing import Any, Literal, Self

from gblend.api.prediction_inputs import media_root, open_inputs
from gblend.api.prediction_jobs import predict_inputs, write_predictions
from gblend.api.predictions import PredictionFiles, Predictions, with_logged_errors
from gblend.api.run_models import RunModels
from gblend.api.settings.gpus import require_device, require_gpu_type
from gblend.data.choose_window import Crops, Views
from gblend.defaults import VIEWS
from gblend.inference.file_prediction import LIMITS, require_working
from gblend.inference.prediction import Prediction
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.process.machine_limits import limit_cpus
from gblend.storage.paths import PathLike, absolute
from gblend.training.mixed_precision import Precision


class PredictionMixin(RunModels):
    """Prediction of clips."""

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

        The arguments are those of `iter_predictions`. `JobError` is raised if no head can predict any clip.
        """
        return Predictions(with_logged_errors(self.iter_predictions(files, **options)))

    def iter_predictions(
        self,
        files: Any,
        *,
        videos: PathLike | None = None,
        views: int = VIEWS,
        crops: Crops = "centre",
        device: Literal["cpu", "cuda"] = "cpu",
        data: PathLike | None = None,
        limits: DecodeLimits = LIMITS,
        raft_weights: PathLike | None = None,
        follow_links: bool = False,
        frame_rate: float | None = None,
        precision: Precision = "fp32",
    ) -> Iterator[Prediction]:
        """Yield the prediction for each clip, in the order of the clips.

        All rows of a remote file are predicted together. If a table alternates between such files, predictions wait
        in memory for their turn; `write_predictions` stores them as they come.

        Args:
            files: Media files or folders, as paths, URLs, patterns, bytes or open files; an iterator is read one file
                at a time. Or a `Manifest`, or a table with ``path`` and perhaps ``start``, ``end`` and ``id``, in any
                form that `Manifest.from_table` takes. A run on features takes arrays by modality, a table of features,
                or ``.npz`` files.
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
        media = media_root(videos, follow_links=follow_links, frame_rate=frame_rate)
        inputs = open_inputs(files, model.trained, media, limits=limits, pairs_later=True)
        return predict_inputs(inputs, model, job, windows)

    def write_predictions(
        self,
        files: Any,
        *,
        out: PathLike,
        videos: PathLike | None = None,
        views: int = VIEWS,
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
        media = media_root(videos, follow_links=follow_links, frame_rate=frame_rate)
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
