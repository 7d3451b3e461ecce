"""The method of `Run` that scores it on a dataset or on labelled files."""

import logging
import os
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Literal

from gblend.api.evaluation import (
    Evaluation,
    are_labelled_files,
    device_for_files,
    evaluate_dataset,
    refuse_file_options,
    require_predictor,
    resources_by_dataset,
)
from gblend.api.prediction_inputs import media_root
from gblend.api.run_models import RunModels
from gblend.api.settings.gpus import require_device
from gblend.config import ComputeConfig
from gblend.data.choose_window import Crops, Views
from gblend.defaults import VIEWS
from gblend.inference.file_prediction import LIMITS, decode_job
from gblend.inference.loaded_model import LoadedModel
from gblend.schemas.checks import require_one_of
from gblend.scoring.compared_by import predicting_by
from gblend.storage.outputs import choose_output
from gblend.storage.paths import PathLike, absolute, require_suffix
from gblend.training.mixed_precision import Precision, require_precision
from gblend.workers.evaluate_run import EvaluationTask, Evaluator

if TYPE_CHECKING:  # It is imported where it is used, so that other jobs start sooner.
    import gblend.api.file_evaluation

logger = logging.getLogger(__name__)


class EvaluationMixin(RunModels):
    """Evaluation of clips."""

    def evaluate(
        self,
        data: Any = None,
        *,
        split: Literal["train", "val", "test"] = "test",
        views: int = VIEWS,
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
        predict_by: str | None = None,
    ) -> "Evaluation | gblend.api.file_evaluation.FileEvaluation":
        """Score every head and predictor on a split, averaged over several windows of each clip.

        The predictions for every clip are saved beside the scores (`Evaluation.clips_path`), also without labels.
        Labelled files give a `FileEvaluation`: the score of `predict` with its interval, and the report of `auto`.

        Args:
            data: A dataset with the same features, or a folder or table of labelled files as for `gblend.auto`.
                Classes are matched by name. Default: the dataset that the run was trained on. If they have the clip
                ids of that dataset, a run of one fold is scored on the clips of its fold.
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
            predict_by: Main predictor, whose predictions are saved: fused, best-head, mean or stack. Default: that of
                the run, which stays as it is.
        """
        require_suffix(os.fspath(out or ""), ".json", holds="JSON")
        require_one_of("missing", missing, ("auto", "drop", "zero"))
        require_precision(precision)
        require_predictor(predict_by)
        self._require_own_model()
        result = predicting_by(self._finished.result, predict_by)
        if predict_by not in (None, result.primary):
            logger.warning(
                f"warning: --predict-by {predict_by} has no effect: this model can only predict by {result.primary}"
                if result.predictions is None
                else f"warning: {result.primary} predicts in place of {predict_by}, which this model has not trained"
            )
        windows = Views(windows_in_time=views, crops=crops)
        out = absolute(out) if out else ""
        if are_labelled_files(data):
            from gblend.api.file_evaluation import choose_files, default_path, evaluate_files, list_files

            device = device_for_files(compute, missing=missing, without=without)
            require_device(device, may_be_remote=False)
            media = media_root(videos, follow_links=follow_links, frame_rate=frame_rate)
            files, of_fold = choose_files(list_files(data, media, groups=groups).manifest, self._finished, split=split)
            out = choose_output(out, default_path(self.path, data, files, split=split, views=windows))
            trained = self._read_model("", precision)
            trained = replace(trained, result=predicting_by(trained.result, predict_by), predicts_alone=True)
            model = LoadedModel(trained, device=device)
            job = decode_job(model.trained, limits=LIMITS)
            with closing(model):
                return evaluate_files(
                    files, media, model, job, self.config, views=windows, out=out, images=images, fold_clips=of_fold
                )
        refuse_file_options(
            videos=videos, groups=groups, follow_links=follow_links, frame_rate=frame_rate, images=images
        )
        data = absolute(data) if data else ""
        without = (without,) if isinstance(without, str) else tuple(without)
        task = EvaluationTask(
            run=self.path,
            data=data,
            split=split,
            views=windows,
            missing=missing,
            without=without,
            precision=precision,
            predict_by=predict_by,
        )
        with closing(Evaluator()) as evaluator:
            return evaluate_dataset(self._finished, task, resources_by_dataset(compute), evaluator, out=out)
