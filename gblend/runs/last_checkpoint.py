"""The model in the last checkpoint of a stopped or running run, as a run directory that every job can read.

The model is written to ``RUN/epochs`` (`gblend.runs.epoch_models`), and nothing else in ``RUN`` changes.
"""

import atexit
import logging
import shutil
import tempfile
from contextlib import closing
from dataclasses import fields, replace

import torch

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.settings import Settings
from gblend.config.versions import upgrade_settings
from gblend.data.run_data import load_run_data
from gblend.errors import InputError, StoreError
from gblend.methods import RunSpec, find_method, needed_runs
from gblend.runs.checkpoints import CheckpointManager, saved_position
from gblend.runs.epoch_models import describe_epoch, epoch_directory, set_aside, write_epoch
from gblend.runs.identity.begun_basis import find_basis
from gblend.runs.identity.dataset_location import DatasetLocation, find_dataset, is_dataset_of
from gblend.runs.identity.leaks import seen_by_sources
from gblend.runs.identity.run_files import identifying_settings, read_result
from gblend.runs.make_trainer import RunSetup, make_trainer
from gblend.runs.run_state import read_records
from gblend.runs.source_copy import find_source_copy
from gblend.runs.trained_network import network_config
from gblend.runs.upgrades import state_to_resume
from gblend.schemas.run import CONFIG_FILE, RESULT_FILE, STATE_DIRECTORY
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_object, write_json
from gblend.storage.files import exists
from gblend.storage.outputs import require_writable_file
from gblend.training.train_state import without_prefix

logger = logging.getLogger(__name__)


def is_unfinished(directory: str) -> bool:
    """Whether a run has begun in a directory, and has no result."""
    return exists(f"{directory}/{CONFIG_FILE}") and not exists(f"{directory}/{RESULT_FILE}")


def last_checkpoint(directory: str, *, data: str = "", lasting: bool = False) -> str:
    """Return a run directory with the model of an unfinished run; ``directory`` if the run has finished meanwhile.

    ``data`` is where to look for the dataset of the run if it has moved.
    For a read-only run, the result is a temporary directory of this process; with ``lasting``, `InputError` is raised.
    """
    settings = read_object(f"{directory}/{CONFIG_FILE}")
    spec = RunSpec(method=settings["method"], seed=settings["seed"])
    state = None
    for _ in range(3):  # A running run deletes a checkpoint once it has written two newer ones.
        if state is None and saved_position(states := f"{directory}/{STATE_DIRECTORY}"):
            saved = CheckpointManager(directory=states, settings=identifying_settings(settings), other_sizes="allow")
            state = state_to_resume(saved, find_method(spec.method), title=spec.name)
    if state is None and not is_unfinished(directory):
        return directory
    has_fitted_start = network_config(upgrade_settings(settings, has_multi_label=False)).model.has_fitted_start
    if state is None or not (any(state["lesson.position"]) or has_fitted_start):
        raise InputError(
            f"{directory} holds no {RESULT_FILE} and no checkpoint of a trained model; let it train for an epoch, or "
            "copy the whole directory"
        )
    epoch, step = state["lesson.position"]
    if without_prefix(state, "refit") and (kept_epoch := read_records(state).kept_epoch) is not None:
        epoch = kept_epoch  # The training has ended with the model of that epoch.
    out = epoch_directory(directory, (epoch, step))
    stored = read_object(f"{out}/{CONFIG_FILE}") if exists(f"{out}/{RESULT_FILE}") else None
    if stored is not None and read_result(f"{out}/{RESULT_FILE}").is_kept_epoch:
        logger.warning(f"note: {directory} has not finished, so this uses the model of its last checkpoint, {out}")
    if stored == settings:
        return out
    path = _dataset_of(directory, settings, data)
    run = _setup(directory, settings, spec, path=path)
    with closing(make_trainer(run, {}, compute=ComputeConfig(), device=torch.device("cpu"))) as trainer:
        trainer.end_at(state)
    try:
        require_writable_file(f"{out}/{RESULT_FILE}")
    except (InputError, StoreError) as error:
        if lasting:
            raise InputError(
                f"{directory} has not finished, and its model cannot be saved ({error}); use a copy"
            ) from None
        out = tempfile.mkdtemp(prefix="gblend-epoch-")
        atexit.register(shutil.rmtree, out, ignore_errors=True)
        stored = None
    if stored is not None and identifying_settings(stored) == identifying_settings(settings):
        write_json(f"{out}/{CONFIG_FILE}", settings)  # The run has resumed with another predictor or metric.
        return out
    if stored is not None:  # Earlier releases left the models of a run with other settings in place.
        set_aside(directory, [(epoch, step)])
    position = replace(trainer.train_state, epoch=trainer.final_epoch).progress_text(0, trainer.config.epochs)
    note = f"{directory} has not finished: this is its model after {position}"
    result = describe_epoch(run, trainer, trainer.final_model, note=note)
    write_epoch(out, run, DatasetLocation.of(path, run.data), trainer.final_model, result)
    return out


def _dataset_of(directory: str, settings: Settings, data: str) -> str:
    try:
        return find_dataset(directory, settings)
    except InputError:
        if data and is_dataset_of(directory, settings, data):
            return data
        remedy = "name its new place with --data, or continue the run there"
        raise InputError(
            f"{directory} has not finished, so it needs its dataset, which has moved or was deleted"
            f"{f', and is not {data}' if data else ''}; {remedy}"
        ) from None


def _setup(directory: str, settings: Settings, spec: RunSpec, *, path: str) -> RunSetup:
    """Return the setup of a stored run, with the clips of the dataset at ``path``."""
    has_multi_label = any(task.kind == "multi" for task in read_dataset_info(path).tasks)
    stored = upgrade_settings(settings, has_multi_label=has_multi_label)
    known = {f.name for f in fields(TrainConfig)}
    stored["input"].pop("transforms", None)  # Using a model must not need their code.
    config = TrainConfig(name="").with_settings({name: value for name, value in stored.items() if name in known})
    above = directory.rpartition("/")[0]  # A run of a comparison has the runs that it builds on beside it.
    if config.init:
        job = above.rpartition("/")[0] if above.endswith(("/runs", "/probes")) else directory
        config = replace(config, init=find_source_copy(directory) or find_source_copy(job) or config.init)
    basis = find_basis(directory, settings, path, annotations_file=config.annotations_file)
    data = load_run_data(path, config, basis=basis)
    if data.fingerprint != settings["data_fingerprint"]:
        raise InputError(f"{directory} has not finished, and the clips of its dataset have changed; train it again")
    if data.inputs is not None:
        data = replace(data, inputs=data.inputs.with_encoders(path).with_averaging())
    folder = f"{directory}/probes" if exists(f"{directory}/probes") else above
    needed = {name: f"{folder}/{run.name}" for name, run in needed_runs(spec, data.modalities, config).items()}
    config = config.with_settings({"blend.refit_on": "none"})  # Neither val nor test may calibrate this model.
    if config.stand_in == "if-better":  # The choice would evaluate the model.
        config = replace(config, stand_in="never")
    sources = seen_by_sources(data, init=config.init, data=path)
    return RunSetup(
        spec=spec, directory=directory, data=data, requested=config, stored=settings, needed=needed, sources=sources
    )
