"""Trains the trials that `benchmarks.studies.replay_cuts` replays: all epochs of each, with the score on val."""

import json
import tempfile
from pathlib import Path
from typing import Any

import gblend as gb
from benchmarks.studies import digit_runs
from gblend.api.settings.resolve import resolve_config
from gblend.data.run_data import load_run_data, without_test
from gblend.methods import RunSpec
from gblend.runs.runner import Runner
from gblend.search.sampling import random_points
from gblend.search.search_spaces import blends

TRIALS, SEEDS = 24, 5

STEP = {
    "optim.name": "sgd",
    "optim.learning_rate": 0.08,
    "optim.weight_decay": 1e-4,
    "optim.schedule": "step",
    "optim.warmup_epochs": 4.0,
    "optim.milestones": (8, 12, 16),
}
SCHEDULES = {"step": STEP, "cosine": {}}
"""The schedule of ``paper-r3d50`` in 18 epochs instead of 45, and that of the task's own recipe."""


def recipe(data: str, schedule: str, *, is_digits: bool) -> gb.TrainConfig:
    """Return the settings around which trials are drawn."""
    base = digit_runs.recipe("sgd", 0.08) if is_digits else gb.recipes.features()
    config = base.with_settings({"epochs": 18, "min_epoch_steps": 0, **SCHEDULES[schedule]})
    return resolve_config(config, data=data, out=data)


def val_curve(data: str, config: gb.TrainConfig, trial: gb.TrialConfig, *, seed: int) -> list[float]:
    """Return the score on val after every epoch. The curve of a trial that diverges ends early."""
    config, curve = trial.config(config), list[float]()
    runner = Runner(
        data=without_test(load_run_data(data, config), data),
        config=config,
        data_path=data,
        after_epoch=lambda trainer: curve.append(trainer.score_main_predictor("val").value),
    )
    with tempfile.TemporaryDirectory() as directory:
        try:
            runner.run(RunSpec(method=trial.method, seed=seed), directory)
        except (gb.GblendError, RuntimeError) as error:
            print(f"{trial.method} failed after {len(curve)} epochs: {error}", flush=True)
    return curve


def full_trials(data: str, config: gb.TrainConfig, file: Path) -> dict[str, Any]:
    """Return the trials of the space ``blends``, and the scores of the best one with new seeds. A file keeps them."""
    if not file.exists():
        heads = (*config.modalities, "fused")
        trials = [each.output for each in random_points(lambda draw: blends(draw, config, heads), seed=0, count=TRIALS)]
        curves = [val_curve(data, config, trial, seed=0) for trial in trials]
        best = trials[max(range(TRIALS), key=lambda at: (len(curves[at]), curves[at][-1:]))]
        seeds = [val_curve(data, config, best, seed=1 + seed)[-1] for seed in range(SEEDS)]
        file.write_text(json.dumps({"trials": [each.to_json() for each in trials], "curves": curves, "seeds": seeds}))
    return json.loads(file.read_text())
