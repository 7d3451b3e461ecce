"""One search of a built-in space from a poor start. Its time limit ends its trials, and then it continues."""

import json
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

import gblend as gb
from gblend.search.winner import final_runs
from tests.jobs.test_tune_result import DAY_S, FEATURES, LABELS

pytestmark = pytest.mark.release

FLAGS = {"epochs": 3, "min_epoch_steps": 0, "batch_size": 8, "model.tensor_width": 16, "optim.learning_rate": 1e-3}


@pytest.fixture(scope="module")
def search(tmp_path_factory, ray_session):
    root = tmp_path_factory.mktemp("race")
    data = gb.Dataset.from_arrays(
        FEATURES, LABELS, splits=["train"] * 80 + ["val"] * 60 + ["test"] * 60, out=root / "data"
    )
    config, out = gb.recipes.features().with_settings(FLAGS), root / "out"
    tune = partial(gb.tune, data, config, out=out, final_seeds=[1, 2], compute=gb.ComputeConfig(parallel_runs=1))
    cost = tune(dry_run=True)
    # On this clock, the sixth trial leaves one minute, in which the time stands still.
    now_s = time.monotonic()
    clock = SimpleNamespace(monotonic=lambda: now_s + (DAY_S - 60) * (out / "trials/0005/end.json").exists())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("gblend.search.budget.time", clock)
        limited = tune(time_limit_s=DAY_S)
    assert not (out / "final").exists()
    return SimpleNamespace(data=data, config=config, out=out, tune=tune, cost=cost, limited=limited, result=tune())


def results(folder: Path) -> list[dict]:
    return [json.loads(path.read_text()) for path in sorted(folder.rglob("result.json"))]


def test_the_trials_leave_time_for_the_race(search):
    assert search.limited.best_config.optim.learning_rate == 4e-3
    assert all(part in search.limited.to_text() for part in ("with 3 seeds", "Unfinished", "larger --time-limit-s"))


def test_without_retraining_they_use_all_of_it(search, tmp_path, monkeypatch):
    """As above, but here the first two trials leave one minute, which is less than any race is given."""
    now_s = time.monotonic()
    is_late = (tmp_path / "trials/0001/end.json").exists
    monkeypatch.setattr(
        "gblend.search.budget.time", SimpleNamespace(monotonic=lambda: now_s + (DAY_S - 60) * is_late())
    )
    result = search.tune(out=tmp_path, retrain=False, final_seeds=(1, 2, 3), time_limit_s=DAY_S)
    assert "running" not in result.trials["state"].to_pylist()
    assert (len(result.trials), result.notes) == (8, ())
    assert result.best_config.optim.learning_rate == 4e-3


def test_the_search_finds_a_higher_rate_and_beats_what_train_gives(search, tmp_path):
    plain = gb.fit(
        search.data, search.config, method="online", seed=1, out=tmp_path, compute=gb.ComputeConfig(in_process=True)
    )
    assert gb.load_run(final_runs(search.result.path, None)["unsearched"][0]).history == plain.history
    assert search.result.best_config.optim.learning_rate == 4e-3
    assert search.result.best_run.scores["test"] > max(0.8, plain.scores["test"] + 0.1)
    assert json.loads(search.result.trials["settings"][-1].as_py())["optim.learning_rate"] == 4e-3


def test_the_race_has_seeds_of_its_own_and_never_reads_test(search):
    assert {(run["seed"], *run["scores"]) for run in results(search.out / "race")} == {(1000, "val"), (1001, "val")}
    scores = json.loads((search.out / "best.json").read_text())["about"]["race"]["scores"]
    assert scores["0"][1:] == [gb.load_run(run).scores["val"] for run in sorted(search.out.glob("race/0000/*"))]


def test_the_dry_run_bounds_every_part(search):
    race, final = (sum(run["branch_epochs"] for run in results(search.out / part)) for part in ("race", "final"))
    trials = sum(search.result.trials["branch_epochs"].to_pylist())
    for part, spent in {"search": trials, "race": race, "final": final}.items():
        least, most = getattr(search.cost, f"{part}_branch_epochs")
        assert least <= spent <= most, part


def test_the_cheapest_schedule_repeats_its_trial(search, tmp_path):
    cheapest = search.result.to_json()["cheapest"]
    run = gb.fit(
        search.data, "features", schedule=cheapest["schedule"], out=tmp_path, compute=gb.ComputeConfig(in_process=True)
    )
    assert run.history == gb.load_run(search.out / f"trials/{cheapest['trial']:04d}/run").history


def test_the_report_begins_with_the_verdict_and_the_same_call_trains_nothing(search):
    page, before = (search.out / "report.html").read_text(), results(search.out)
    assert f'<p class="headline">{search.result.verdict[0].partition(":")[0]}' in page
    assert all(part in page for part in ("no search", "vs unsearched", 'data-entrant="0"', "cheapest.json"))
    assert search.tune().verdict == search.result.verdict
    assert results(search.out) == before
