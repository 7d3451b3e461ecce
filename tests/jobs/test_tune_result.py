"""One search that trains: without a test split, ended by its time limit, preempted, continued, and then used."""

import json
import shutil
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.process.logs import redirect_log
from gblend.search.trial_files import load_trials
from gblend.search.winner import final_runs
from tests.support.search_lab import two_points

LABELS = np.arange(200) % 4
FEATURES = {
    name: 4 * np.eye(4)[LABELS] + np.random.default_rng(at).normal(size=(200, 4)) for at, name in enumerate("ab")
}
DAY_S = 86_400


@pytest.fixture(scope="module")
def search(tmp_path_factory, ray_session):
    pytest.importorskip("optuna")
    root, lines = tmp_path_factory.mktemp("search"), []
    data = gb.Dataset.from_arrays(FEATURES, LABELS, splits=["train"] * 160 + ["val"] * 40, out=root / "data")
    small = {"epochs": 2, "min_epoch_steps": 0, "batch_size": 8, "model.tensor_width": 4, "modalities": ("a", "b")}
    config, out = replace(gb.recipes.features().with_settings(small), name=str(root)), root / "out"
    options = {"space": two_points, "search": "optuna", "num_samples": 8, "first_cut_epoch": 3, "final_seeds": [1]}
    tune = partial(gb.tune, data, config, out=out, compute=gb.ComputeConfig(parallel_runs=1), **options)
    cost = tune(dry_run=True)
    assert not out.exists()
    # On this clock, the first trial takes two days.
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + 2 * DAY_S * (out / "trials/0000/end.json").exists())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("gblend.search.budget.time", clock)
        tune(time_limit_s=DAY_S)
    limited = tune(time_limit_s=DAY_S)  # The same limit gives no new time.
    shutil.copytree(out, root / "limited")
    with redirect_log(lines.append):
        result = tune(time_limit_s=3 * DAY_S)
    return SimpleNamespace(root=root, tune=tune, cost=cost, limited=limited, result=result, lines=lines)


def test_a_time_limit_gives_the_best_trial_so_far_and_says_what_is_missing(search):
    text = search.limited.to_text()
    assert all(part in text for part in ("Trial 0 is best", "Unfinished: 1 of 2 trials", "larger --time-limit-s"))
    assert json.loads((search.root / "limited/best.json").read_text())["about"]["trial"] == 0
    assert not (search.root / "limited/final").exists()
    assert "Unfinished" not in search.result.to_text()


def test_a_running_search_has_a_report_and_a_model(search, tmp_path):
    running = shutil.copytree(search.root / "limited", tmp_path / "running", ignore=lambda *_: ["best.json"])
    assert main(["report", str(running), "--out", f"{tmp_path}/page.html"]) == 0
    page = (tmp_path / "page.html").read_text()
    assert all(part in page for part in ("Trial 0 is best", "Unfinished: 1 of 2", "chosen by holdout accuracy"))
    assert gb.load_run(running).path == f"{running}/trials/0000/run"


def test_each_point_trains_once_for_its_own_epochs_and_a_trial_wins_after_three_lost_workers(search):
    assert sorted(search.result.trials["epochs"].to_pylist()) == [3, 4]
    assert search.result.trials["state"].to_pylist() == ["finished"] * 2
    assert len(list(search.root.glob("lost-*"))) == 3
    assert search.result.best_config.model.tensor_dropout == (0.0, 0.1)


def test_clips_of_train_choose_the_winner_and_only_the_final_comparison_reads_val(search):
    for trial in load_trials(search.result.path):
        run = gb.load_run(f"{trial.directory}/run")
        assert run.scores == {"holdout": trial.objective}
        result = json.loads(Path(run, "result.json").read_text())
        assert (result["train_clips"], result["heldout_clips"]) == (128, 32)
    (table,) = search.result.to_json()["test"]
    assert (table["split"], table["clips"], table["heldout_clips"]) == ("val", 40, 32)


def test_the_controls_have_the_winners_model_and_the_recipe_has_its_own_row(search):
    runs = {row: gb.load_run(run) for row, (run,) in final_runs(search.result.path, None).items()}
    sizes = {row: (run.config.model.tensor_width, run.config.epochs) for row, run in runs.items()}
    assert sizes == {
        "found": (32, 4),
        "online (10, 5)": (32, 4),
        "equal": (32, 4),
        "recipe": (4, 2),
        "unsearched": (4, 2),
    }
    assert all(any(f"/5] {row}" in line for line in search.lines) for row in ("found", "online (1, 1)", "recipe"))
    assert "online (1, 1)" in search.result.to_text()
    assert "(10, 5)" not in search.result.to_text()
    assert sum(run.to_json()["branch_epochs"] for run in runs.values()) == search.cost.final_branch_epochs[1] == 34
    assert sum(search.result.trials["branch_epochs"].to_pylist()) == search.cost.search_branch_epochs[1]


def test_the_winners_model_predicts(search):
    model = search.result.best_run
    assert (model.seed, model.path) == (1, gb.load_run(search.result).path)
    predicted = model.predict({name: values[160:] for name, values in FEATURES.items()}).to_arrow()["label"]
    assert np.mean(np.array(predicted.to_pylist()) == LABELS[160:].astype(str)) > 0.8


def test_the_report_shows_every_trial_and_row_and_asks_nothing_of_the_network(search):
    page = Path(search.result, "report.html").read_text()
    assert all(part in page for part in ('data-trial="0"', 'data-trial="1"', 'data-method="online (1, 1)"'))
    assert page.count("<svg") >= 3
    assert "http://" not in page.replace("http://www.w3.org", "")


def test_a_search_keeps_its_cuts(search):
    assert search.tune(first_cut_epoch=None, dry_run=True) == search.cost
    with pytest.raises(gb.InputError, match=r"holds another search \(first_cut_epoch: 3 there, 1 now\)"):
        search.tune(first_cut_epoch=1)
