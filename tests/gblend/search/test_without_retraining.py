"""`tune(retrain=False)`, and the race that may follow it. The trials train in this process."""

import json
import re
import shutil
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.api import tuning
from gblend.demo.keypad_jobs import read_search
from gblend.errors import JobError
from gblend.jobs.cli import main
from gblend.search.trial_config import schedule_notes
from gblend.search.winner import read_about
from tests.support.local_search import train_trials_here

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

LABELS = np.arange(360) % 4
FEATURES = {name: np.random.default_rng(at).normal(3 * np.eye(4)[LABELS]) for at, name in enumerate("ab")}

POOR_RATE = {"epochs": 3, "min_epoch_steps": 0, "batch_size": 16, "model.tensor_width": 16, "optim.learning_rate": 3e-3}
CONFIG = gb.recipes.features().with_settings(POOR_RATE)
"""Trial 2 doubles the learning rate, and is far better."""

TRIAL_S = 1000.0


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    root = tmp_path_factory.mktemp("search")
    data = gb.Dataset.from_arrays(FEATURES, LABELS, splits=np.repeat(["train", "val", "test"], 120), out=root / "data")
    with pytest.MonkeyPatch.context() as patch:
        train_trials_here(patch, seconds=TRIAL_S)
        # With it, a race would end in no case. The scoring follows the deadline.
        return data, gb.tune(data, CONFIG, num_samples=3, retrain=False, time_limit_s=1e-3, out=root / "out")


@pytest.fixture
def tune(first, tmp_path, monkeypatch):
    """Continue a copy of the search, in ``out`` below ``tmp_path``."""
    data, result = first
    train_trials_here(monkeypatch, seconds=TRIAL_S)
    monkeypatch.setattr("gblend.api.search_conclusion.write_search_report", lambda *_, **__: "")
    out = shutil.copytree(result.path, tmp_path / "out")
    return partial(gb.tune, data, CONFIG, num_samples=3, out=out, compute=gb.ComputeConfig(parallel_runs=1))


def trained_runs(out):
    return {str(path.parent.relative_to(out)): path.read_text() for path in Path(out).rglob("result.json")}


def is_right(run, clips):
    predicted = gb.load_run(run).predict({name: values[clips] for name, values in FEATURES.items()}).to_arrow()["label"]
    return np.array(predicted.to_pylist()) == LABELS[clips].astype(str)


@pytest.mark.guarantee("search-control")
def test_a_trial_with_a_lead_wins_and_only_it_and_the_recipes_are_scored_on_test(first):
    _, result = first
    runs = [f"{result.path}/trials/{number:04d}/run" for number in (2, 0)]
    assert sorted(trained_runs(result.path)) == [f"trials/{number:04d}/run" for number in range(3)]
    assert sorted(path.name for path in Path(result, "scores").glob("*.json")) == ["0000.json", "0002.json"]
    gains = is_right(runs[0], slice(120, 240)).astype(float) - is_right(runs[1], slice(120, 240))
    choice = read_about(result.path)["choice"]
    assert (choice["best"], choice["lead"]) == (2, pytest.approx(gains.mean()))
    assert choice["lead"] > choice["standard_error"] > 0
    on_test = [is_right(run, slice(240, 360)).mean() for run in runs]
    rows = {row["method"]: row for row in result.to_json()["test"][0]["rows"]}
    assert [rows[row]["test"][rows[row]["primary"]]["mean"] for row in ("found", "unsearched")] == pytest.approx(
        on_test
    )
    assert rows["found"]["differences"]["unsearched"]["mean"] == pytest.approx(on_test[0] - on_test[1])
    assert "two models of one seed, and not two schedules" in result.verdict[0]
    heads = json.loads(Path(result, "scores/0002.json").read_text())["heads"]
    assert all(head["metrics"]["accuracy"] > 0.4 for head in heads.values()), heads  # Guessing scores 0.25 ± 0.04.


def test_the_search_counts_as_finished_wherever_it_is_used(first, tmp_path):
    data, result = first
    assert result.notes == ()
    assert result.best_run.path == gb.load_run(result).path == f"{result.path}/trials/0002/run"
    for file in ("best.json", "cheapest.json"):
        assert schedule_notes(f"{result.path}/{file}", CONFIG) == []
    assert gb.fit(data, "features", schedule=result, out=tmp_path / "run").history == result.best_run.history
    assert main(["evaluate", "--run", result.path, "--out", f"{tmp_path}/scores.json"]) == 0
    assert main(["report", result.path, "--out", f"{tmp_path}/page.html"]) == 0
    page = (tmp_path / "page.html").read_text()
    assert all(part in page for part in ("Stored models of the trials", "trial 2: probe-free (winner)", "one seed"))
    assert not re.search("new seeds|no final score|[uU]nfinished|>tracked<", page)
    assert (result.best_method, result.trials["method"].to_pylist()) == ("tracked", ["online", "tracked", "tracked"])


@pytest.mark.parametrize("is_scored", [True, False])
def test_the_winner_and_the_report_need_no_run_of_a_loser(tune, tmp_path, is_scored):
    out = tmp_path / "out"
    choice = read_about(str(out))["choice"]
    for name in ("trials/0000/run", "trials/0001/run", *["scores"] * (not is_scored)):
        shutil.rmtree(out / name)
    result = tune(retrain=False)
    assert read_about(result.path)["choice"] == choice
    assert result.best_run.path == f"{out}/trials/0002/run"
    assert [row["method"] for row in result.to_json()["test"][0]["rows"]] == ["found"]
    assert main(["report", str(out), "--out", f"{tmp_path}/page.html"]) == 0
    page = (tmp_path / "page.html").read_text()
    assert "trial 2: probe-free (winner)" in page
    assert "no final score" not in page


def nested_space(draw, config, heads):
    return gb.TrialConfig(method="equal", settings={"optim": {"learning_rate": draw.choice("rate", (1e-4, 0.01))}})


def test_a_continued_search_deletes_the_temporary_file_of_a_killed_one(tune, tmp_path):
    (left := tmp_path / "out/.tmp-0123456789ab-search.json").write_text("{")
    tune(retrain=False)
    assert not left.exists()


def test_a_space_may_give_its_settings_nested(first, tmp_path, monkeypatch, lines):
    train_trials_here(monkeypatch, seconds=TRIAL_S)
    config = CONFIG.with_settings({"optim.learning_rate": gb.recipes.features().optim.learning_rate})
    result = gb.tune(first[0], config, space=nested_space, num_samples=2, retrain=False, out=tmp_path / "out")
    assert json.loads(Path(result, "best.json").read_text())["settings"]["optim"] == {"learning_rate": 0.01}
    assert re.search(r"method +learning_rate .*\n.*\n\d +equal +0\.01 .*\n\d +equal +0\.0001 ", "\n".join(lines))


def test_without_the_flag_the_race_follows_and_the_flag_does_not_undo_it(tune, tmp_path, lines):
    trials = trained_runs(tmp_path / "out")
    shown_by_demo = read_search(f"{tmp_path}/out")
    raced = tune(final_seeds=[1])
    assert read_search(raced.path) == shown_by_demo
    about = read_about(raced.path)
    trained = trained_runs(raced.path)
    assert trials.items() < trained.items()
    assert "choice" not in about
    assert about["race"]["seeds"] == [0, 1000]
    assert "with one new seed" in raced.verdict[0]
    assert any("trial 2: probe-free seed 1000" in line for line in lines)
    assert [line for line in lines if "tracked" in line] == []

    assert tune(retrain=False).verdict == raced.verdict
    assert trained_runs(raced.path) == trained
    longer = tune(retrain=False, num_samples=5)  # Trial 4 has four times the learning rate.
    assert read_about(longer.path)["race"] == about["race"]
    assert longer.best_run.path == raced.best_run.path
    assert "which trial 4 has not entered" in longer.notes[-1]

    assert main(["report", raced.path, "--out", f"{tmp_path}/page.html"]) == 0
    spent = sum(json.loads(result)["branch_epochs"] for result in trained_runs(raced.path).values())
    assert f"{spent:g} branch epochs in all (trials 24, race " in (tmp_path / "page.html").read_text()


@pytest.mark.parametrize("state", ["failed", "unfinished"])
def test_without_a_finished_first_trial_the_best_one_wins_and_is_scored_alone(tune, tmp_path, state):
    shutil.rmtree(tmp_path / "out/scores")
    end = tmp_path / "out/trials/0000/end.json"
    end.unlink()
    if state == "failed":
        end.write_text(json.dumps({"state": "failed", "reason": "no memory"}))
    result = tune(retrain=False, time_limit_s=1e-3)
    assert result.best_run.path.endswith("trials/0002/run")
    assert [path.name for path in Path(result, "scores").glob("*.json")] == ["0002.json"]
    assert any(state in note and "only the winner is scored" in note for note in result.notes)
    assert bool(schedule_notes(result.path, CONFIG)) == (state == "unfinished")
    with pytest.raises(JobError, match="trial 0 has failed"):
        read_search(result.path)


def test_a_custom_space_takes_its_best_trial_and_scores_only_that(tune, tmp_path):
    from ray.tune import choice

    result = tune(space={"optim.learning_rate": choice([1e-2, 1e-5, 1e-6])}, retrain=False, out=tmp_path / "custom")
    best = int(np.argmax(result.trials["objective"].to_pylist()))
    assert best != 0
    assert result.best_config.optim.learning_rate == 1e-2
    assert [path.name for path in Path(result, "scores").glob("*.json")] == [f"{best:04d}.json"]


def test_the_models_are_scored_with_the_labels_that_the_search_began_with(tmp_path, monkeypatch):
    table = {"id": [f"clip{at}" for at in range(360)], "split": np.repeat(["train", "val", "test"], 120)}
    table |= {name: list(values) for name, values in FEATURES.items()}

    def preprocess(labels):
        pq.write_table(pa.table({**table, "label": [f"class{label}" for label in labels]}), tmp_path / "clips.parquet")
        clips = gb.Manifest.from_table(tmp_path / "clips.parquet", videos=tmp_path / "clips.parquet")
        return gb.preprocess(clips, out=tmp_path / "data")

    def train_and_relabel(*arguments):
        trials = run_trials(*arguments)
        preprocess(np.where(table["split"] == "test", (LABELS + 1) % 4, LABELS))
        return trials

    train_trials_here(monkeypatch)
    run_trials = tuning.run_trials
    monkeypatch.setattr(tuning, "run_trials", train_and_relabel)
    gb.tune(preprocess(LABELS), CONFIG, num_samples=1, retrain=False, out=tmp_path / "out")
    assert json.loads((tmp_path / "out/scores/0000.json").read_text())["heads"]["fused"]["metrics"]["accuracy"] > 0.5


def race_of(search):
    """Return the number of runs in the race of the search with one final seed."""
    scores = search.trials["objective"].to_pylist()
    return 2 + (scores[1] >= scores[0] - 0.01)


def test_a_race_that_cannot_end_is_not_begun_and_the_advised_limit_has_room_for_it(first, tune, tmp_path):
    trials = trained_runs(tmp_path / "out")
    race_s = race_of(first[1]) * TRIAL_S
    result = tune(final_seeds=[1], time_limit_s=race_s - 1)
    assert trained_runs(result.path) == trials
    assert not Path(result, "race").exists()
    assert result.verdict == first[1].verdict
    assert schedule_notes(result.path, CONFIG) == []
    assert f"it takes about {race_s:,.0f} s" in result.notes[-1]
    assert "--no-retrain" in result.notes[-1]
    assert 1.25 * race_s < int(re.search(r"--time-limit-s (\d+)", result.notes[-1])[1]) < 1.5 * race_s


@pytest.mark.parametrize("case", ["within the margin", "side by side", "begun"])
def test_a_race_that_may_end_in_time_is_trained(first, tune, tmp_path, monkeypatch, case):
    class StartedError(Exception):
        pass

    def start(*_, **__):
        raise StartedError

    monkeypatch.setattr("gblend.api.search_conclusion.train_plans", start)
    limit_s = race_of(first[1]) * TRIAL_S * (1.2 if case == "within the margin" else 0.8)
    if case == "begun":
        run = shutil.copytree(tmp_path / "out/trials/0000/run", tmp_path / "out/race/0000/online-s1000")
        (run / "result.json").unlink()
        (run / "config.json").write_text(json.dumps(json.loads((run / "config.json").read_text()) | {"seed": 1000}))
    compute = gb.ComputeConfig(parallel_runs=2 if case == "side by side" else 1)
    with pytest.raises(StartedError):
        tune(final_seeds=[1], time_limit_s=limit_s, compute=compute)
