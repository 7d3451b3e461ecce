"""Predict the inputs of a `Run`: in this process, or into Parquet files on the devices of a cluster."""

import logging
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from functools import partial

import torch

from gblend.api.prediction_inputs import Inputs
from gblend.api.predictions import PredictionFiles
from gblend.data.choose_window import Views
from gblend.errors import InputError
from gblend.inference.batch_prediction import predict_on_gpu
from gblend.inference.clip_prediction import required_modalities
from gblend.inference.feature_prediction import predict_features
from gblend.inference.file_prediction import predict_files, with_progress
from gblend.inference.file_reading import predict_by_download
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.parquet.directory import PredictionDirectory, reasons_text
from gblend.inference.parquet.writer import PartWriter, write_in_order, write_parts
from gblend.inference.prediction import Prediction
from gblend.pipelines.decoding.clip_types import DecodeJob
from gblend.process.logs import SUMMARY, log_engine
from gblend.process.machine_limits import is_on_cluster
from gblend.process.progress import progress
from gblend.schemas.checks import require
from gblend.storage.outputs import claim_output
from gblend.workers.session import connect

logger = logging.getLogger(__name__)


def predict_inputs(inputs: Inputs, model: LoadedModel, job: DecodeJob, views: Views) -> Iterator[Prediction]:
    """Yield the prediction for every clip, computed in this process."""
    _check_crops(inputs, model, views)
    if inputs.sources is None:
        predictions = predict_features(inputs.features, model)
    elif inputs.total is None:
        predictions = predict_files(inputs.sources, model, job, views=views, looks_ahead=False)
    else:
        uses_batches = model.device == "cuda" and inputs.total != 1
        predict = predict_on_gpu if uses_batches else partial(predict_files, looks_ahead=True)
        predictions = predict_by_download([*inputs.sources], partial(predict, model=model, job=job, views=views))
    # With the tasks, a table of nothing but failed clips has the columns of any other.
    tasks = model.trained.inputs.by_key
    predictions = (each if each.tasks else replace(each, tasks=tasks) for each in predictions)
    return with_progress(predictions, model.trained, inputs.total)


def write_predictions(
    inputs: Inputs,
    model: LoadedModel,
    job: DecodeJob,
    views: Views,
    *,
    out: str,
    max_error_rate: float | None,
    accelerator_type: str | None = None,
) -> PredictionFiles:
    """Write the predictions to a directory. Only files go to a cluster; what is in memory is predicted here."""
    require(max_error_rate is None or 0 <= max_error_rate <= 1, "max_error_rate", "in [0, 1]", max_error_rate)
    sources = [] if inputs.sources is None else [*inputs.sources]
    total = len(sources) or inputs.total
    if not total:
        raise InputError("there is no clip to predict")
    is_in_memory = inputs.sources is None or any(source.contents is not None for source in sources)
    if is_in_memory and accelerator_type is not None:
        raise InputError(
            "--accelerator-type is for media files, and the driver predicts features and bytes; leave it out"
        )
    with claim_output(out):
        directory = PredictionDirectory(out, model.trained, views, clips=total, max_error_rate=max_error_rate)
        if is_in_memory:
            log_engine("predict", "this process")
            listed = inputs if inputs.sources is None else Inputs(sources=sources, total=total)
            failed = write_in_order(predict_inputs(listed, model, job, views), model.trained, directory)
        else:
            uses_ray = is_on_cluster() or (model.device == "cuda" and torch.cuda.device_count() > 1)
            _check_crops(inputs, model, views)
            log_engine("predict", "Ray Data" if uses_ray else "this process")
            writer = PartWriter(model=model, job=job, views=views, out=out)
            cluster = connect(uses_ray_data=True) if uses_ray else nullcontext()
            with cluster, progress("predict", "clips", total=total) as bar:
                failed = write_parts(
                    sources, writer, directory, step=bar.step, on_cluster=uses_ray, accelerator_type=accelerator_type
                )
    logging.getLogger(SUMMARY).info(f"predicted {total - failed.total():,} of {total:,} clips")
    if failed:
        logger.warning(f"{failed.total()} of {total} clips failed ({reasons_text(failed)}); the column error has why")
    return PredictionFiles(path=out, predicted=total - failed.total(), failed=dict(failed))


def _check_crops(inputs: Inputs, model: LoadedModel, views: Views) -> None:
    """Refuse three crops of features, and warn of the encoders that read whole frames."""
    if views.crops != "three":
        return
    trained = model.trained
    if inputs.sources is None or {*trained.inputs.not_in_videos} & {*trained.model.modalities}:
        raise InputError("crops three needs frames, and features have none; leave it out")
    if not {"rgb", "flow"} & {*required_modalities(trained)}:
        logger.warning("--crops three changes nothing, because the run reads no frames")
    # The driver of a cluster may have no GPU.
    here = model if model.device == "cpu" or torch.cuda.is_available() else LoadedModel(trained, device="cpu")
    for name, encoder in here.encoders().items():
        if encoder.reads in ("rgb", "flow") and encoder.at_crop is None:
            logger.warning(f"--crops three does not change {name}, whose encoder reads whole frames")
