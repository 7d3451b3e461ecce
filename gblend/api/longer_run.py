"""Answers more ``epochs`` for a finished run with the command that trains on from it.

The run itself cannot go on: its optimizer is not stored, and its last super-epoch and a cosine depend on its length.
"""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any

from gblend.api.run import Run
from gblend.config import ComputeConfig, TrainConfig
from gblend.config.settings import config_at, setting_of, settings_to_repeat, to_flags
from gblend.methods import method_of_row
from gblend.methods.average import Average
from gblend.report.commands import compute_flags
from gblend.results.run_notes import has_diverged
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.identity.run_files import OtherRunsError
from gblend.schedule import learning_rate_at
from gblend.storage.files import exists


@contextmanager
def offering_longer_run(config: TrainConfig, compute: ComputeConfig, *, data: str, out: str) -> Iterator[None]:
    """Change the remedy of an `OtherRunsError` if finished runs in ``out`` differ only by having fewer epochs."""
    try:
        yield
    except OtherRunsError as error:
        if all(other.settings == ("epochs",) and len(other.changes) == 1 for other in error.runs):
            asked = [other for other in error.runs if other.directory == out] or error.runs
            finished = [read_run(other.directory) for other in asked if other.is_finished]
            if finished and all(run.config["epochs"] < config.epochs for run in finished):
                error.remedy = _remedy([*filter(_can_train_on, finished)], config, compute, data=data, out=out)
        raise


def _can_train_on(run: FinishedRun) -> bool:
    method = method_of_row(run.result.method)
    return not (method.is_ensemble or method.has_solver or isinstance(method, Average) or has_diverged(run))


def _remedy(runs: list[FinishedRun], config: TrainConfig, compute: ComputeConfig, *, data: str, out: str) -> str:
    if not runs:
        return "choose another --out"
    run = runs[-1]  # In a comparison, it comes after those that it builds on.
    folders = (f"{out.rstrip('/')}-longer{f'-{number}' * (number > 1)}" for number in count(1))
    settings = {"data": data, "out": next(folder for folder in folders if not exists(folder))}
    flags = to_flags(settings | longer_settings(run, config))
    command = shlex.join(["gblend", "train", run.directory, *flags, *compute_flags(compute)])
    schedule = run.config["optim"]["schedule"]
    rate = "at its last learning rate" if schedule in ("step", "constant") else f"with a {schedule} that starts anew"
    model = "its model" if run.directory == out else f"a model such as {run.name}"
    return f"choose another --out to start again, or train on from {model}, {rate}: `{command}`"


def longer_settings(run: FinishedRun, wanted: TrainConfig) -> dict[str, Any]:
    """Return the flags with which a run, as the recipe, trains its own model for the epochs that ``wanted`` adds."""
    config = Run(run).config
    last = config_at(config, run.result.epochs)
    settings: dict[str, Any] = {"init": run.directory}
    if config.model.encoders.applies_to != "loaded":  # Otherwise it has trained only a part of its encoders, too.
        settings["model.encoders.applies_to"] = "named"
    settings |= {"seed": run.result.seed + 1, "epochs": wanted.epochs - config.epochs, "optim.warmup_epochs": 0}
    if config.later:
        settings |= {"later": (), **settings_to_repeat(config, last)}
    if config.optim.schedule in ("step", "constant"):
        # The only step of a run may have been the first one of its warm-up, with the rate 0.
        rate = run.history[-1].learning_rate or learning_rate_at(last.optim, run.result.epochs, config.epochs)
        settings |= {"optim.schedule": "constant", "optim.milestones": (), "optim.learning_rate": f"{rate:.6g}"}
    # These would replace trained parameters.
    settings |= {name: None for name in ("model.visual_weights", "model.audio_weights") if setting_of(config, name)}
    settings |= {"model.head_init": "random"} if config.model.head_init == "regression" else {}
    return settings | ({"annotations_file": wanted.annotations_file} if wanted.annotations_file else {})
