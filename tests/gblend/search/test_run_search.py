"""Searches with Ray Tune whose trials report given objectives instead of training."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest
import ray

from gblend.config import ComputeConfig
from gblend.errors import JobError
from gblend.process.durations import Report
from gblend.runs.plan import Plan
from gblend.search.parallel_trials import max_parallel_trials
from gblend.search.run_search import run_search, tune_config
from gblend.search.sampling import random_points
from gblend.search.search_config import SearchOptions
from gblend.search.search_progress import SearchProgress
from gblend.search.trial_callback import TrialCallback
from gblend.search.trial_files import (
    begin_trial,
    collect_trials,
    discard_trial,
    end_trial,
    load_trials,
    trial_directory,
    write_reached,
)
from gblend.search.trial_points import draw_points
from gblend.search.trial_relay import epoch_result
from gblend.search.trial_results import Trial, TrialEpoch, best_so_far, require_storage, search_notes
from gblend.search.winner import final_runs
from gblend.storage.documents import write_json
from gblend.workers.restarts import TaskError
from tests.support.tiny_search import CONFIG, make_search

EPOCHS = 9


class FakeWorker:
    """Gives every epoch of trial n outcome n as its objective, or raises it. Trains nothing."""

    def __init__(self, *outcomes: float | TaskError | None) -> None:
        self.outcomes, self.checkpoints = outcomes, list[Path]()

    def start(self) -> None:
        """Start at once."""

    def run(self, task: Any, report: Report) -> bool:
        self.kept = [each.exists() for each in self.checkpoints]
        self.checkpoints.append(Path(task.directory, "state"))
        self.checkpoints[-1].mkdir(parents=True, exist_ok=True)
        value, epochs = self.outcomes[task.number], list[TrialEpoch]()
        if isinstance(value, TaskError):
            raise value
        assert value is not None, "it has ended before"
        for epoch in range(1, EPOCHS + 1):
            epochs.append(TrialEpoch(epoch=epoch, super_epoch=1, value=value, branch_epochs=float(epoch), seconds=0.1))
            write_reached(task.trial_directory, "accuracy", epochs)
            result = epoch_result(epoch, value, first_cut=task.first_cut)
            if epoch < EPOCHS and not ray.get(task.relay.report.remote(task.number, result)):
                return False
        return True

    def request_stop(self) -> None:
        """Save nothing."""

    def stop(self) -> None:
        """End at once."""


@pytest.mark.release
def test_a_bad_trial_stops_and_failed_ones_are_named_and_continued_by_the_same_call(
    tmp_path, ray_session, lines, monkeypatch
):
    search, options = (
        make_search(tmp_path, space="weights"),
        SearchOptions(search="random", scheduler="asha", samples=4),
    )
    worker = FakeWorker(0.9, TaskError("out of memory"), 0.2, TaskError("no response", "storage"))
    configs = []
    start = TrialCallback.on_trial_start

    def record(self, *, trial, **_):
        configs.append(trial.config)
        start(self, trial=trial)

    monkeypatch.setattr(TrialCallback, "on_trial_start", record)
    trials = run_search(search, options, workers=[worker])
    assert configs == [{"number": trial.number, **trial.trial_config.to_json()} for trial in trials]
    assert sum(line.endswith("; best so far: trial 0, 0.900") for line in lines) == 4
    table = pq.read_table(tmp_path / "trials.parquet").to_pydict()
    assert table["state"] == ["finished", "failed", "stopped", "failed"]
    assert (table["epochs"], table["failure"]) == ([EPOCHS, 0, 5, 0], ["", "error", "", "storage"])
    assert worker.kept[1:] == [True, False]  # When the next trial began, the stopped one had no checkpoint any more.
    assert any(line.startswith("[2/4] trial 1 failed: out of memory (weight.rgb ") for line in lines)
    assert search_notes(trials, 4)[0].startswith("Failed: 2 of 4 trials, which could not win (trial 1: out of memory)")
    with pytest.raises(JobError, match="trial 3 is interrupted: no response"):
        require_storage(trials)
    diverged = [replace(trials[0], state="failed"), *trials[1:]]
    assert best_so_far(diverged) == trials[2]
    assert "stopped early" in search_notes(diverged, 4)[1]

    trials = run_search(search, options, workers=[FakeWorker(None, 0.95, None, 0.3)])
    assert [trial.state for trial in trials] == ["finished", "finished", "stopped", "stopped"]
    assert search_notes(trials, 4) == []
    assert not list(tmp_path.glob("ray-*"))


@pytest.mark.release
def test_an_optuna_search_of_0_3_0_that_has_repeated_a_point_ends(tmp_path, ray_session):
    search = make_search(tmp_path, space="tests.support.search_lab:two_points")
    first, second = random_points(search.draw_trial, seed=0, count=9)
    for number in range(2):
        directory = trial_directory(search.out, number)
        begin_trial(directory, number=number, point=first.point, trial_config=first.output, seed=0)
        end_trial(directory, "finished")
    options = SearchOptions(search="optuna", scheduler="none", samples=9)
    trials = run_search(search, options, workers=[FakeWorker(None, None, 0.5)])
    assert [(trial.state, trial.point) for trial in trials[2:]] == [("finished", second.point)]


def test_a_search_whose_trials_have_all_ended_starts_nothing(tmp_path, monkeypatch):
    search = make_search(tmp_path)
    for number, sample in enumerate(random_points(search.draw_trial, seed=0, count=2)):
        directory = trial_directory(search.out, number)
        begin_trial(directory, number=number, point=sample.point, trial_config=sample.output, seed=0)
        end_trial(directory, "finished")
    monkeypatch.setattr(ray, "remote", None)
    options = SearchOptions(search="random", scheduler="asha", samples=2, max_concurrent=1)
    trials = run_search(search, options)
    assert trials == load_trials(str(tmp_path))
    assert pq.read_table(tmp_path / "trials.parquet")["trial"].to_pylist() == [0, 1]


@pytest.mark.parametrize(("ending", "is_kept"), [("failed", True), ("stopped", False)])
def test_a_failed_trial_keeps_its_checkpoint_and_a_stopped_one_does_not(tmp_path, ending, is_kept):
    search = make_search(tmp_path)
    (sample,) = random_points(search.draw_trial, seed=0, count=1)
    directory = trial_directory(search.out, 0)
    begin_trial(directory, number=0, point=sample.point, trial_config=sample.output, seed=0)
    end_trial(directory, ending)
    state = Path(directory, "run", "state")
    state.mkdir(parents=True)
    assert [trial.state for trial in collect_trials(search.out)] == [ending]
    assert state.exists() == is_kept


def test_the_number_of_parallel_trials_follows_from_the_cluster():
    two_workers = ComputeConfig(workers=2, cpus_per_worker=2.0)
    assert max_parallel_trials([{"CPU": 8.0}, {"CPU": 3.0}], two_workers, None)[0] == 2
    count, explanation = max_parallel_trials([{"CPU": 2.0}], two_workers, 4)
    assert count == 4
    assert explanation == (
        "4 trials side by side: the cluster has room for 1 workers of 2 CPU, and a trial has 2 (as asked for)"
    )
    assert max_parallel_trials([{"CPU": 0.0}], two_workers, None)[0] == 1, "an autoscaler adds its nodes"


@pytest.mark.parametrize(
    ("workers", "asked", "driver_gb", "count"),
    [(2, None, 7.0, 7), (2, None, 0.5, 1), (2, None, 64.0, 24), (2, 12, 7.0, 12), (1, None, 7.0, 46)],
)
def test_the_default_number_of_parallel_trials_fits_the_memory_of_the_head(workers, asked, driver_gb, count):
    nodes = [{"CPU": 16.0}] * 3
    found, why = max_parallel_trials(nodes, ComputeConfig(workers=workers), asked, driver_bytes=int(driver_gb * 1e9))
    assert found == count
    assert ("on the driver's node" in why) == (count not in (12, 24))


def test_parallel_trials_obey_parallel_runs_and_memory():
    plan = Plan(data="", config=CONFIG, memory_bytes=3_000_000_000, clips_bytes=1_000_000_000, runs=())
    nodes = [{"CPU": 8.0, "memory": 8e9}]
    count, why = max_parallel_trials(nodes, ComputeConfig(), None, plan)
    assert (count, "each worker needs about 3.0 GB" in why) == (2, True)
    assert max_parallel_trials(nodes, ComputeConfig(), None, replace(plan, memory_bytes=500_000_000))[0] == 8
    assert max_parallel_trials(nodes, ComputeConfig(parallel_runs=1), None, plan)[0] == 1
    assert max_parallel_trials(nodes, ComputeConfig(parallel_runs=1), 5, plan)[0] == 5


@pytest.mark.parametrize("code", [{}, {"my:Encoder": "5f"}])
def test_a_repaired_trial_does_not_build_on_runs_of_its_former_code(tmp_path, code):
    (sample,) = random_points(make_search(tmp_path).draw_trial, seed=0, count=1)
    directory = trial_directory(str(tmp_path), 0)
    begin_trial(directory, number=0, point=sample.point, trial_config=sample.output, seed=0, code=code)
    (tmp_path / "shared").mkdir()
    discard_trial(load_trials(str(tmp_path))[0], shared=f"{tmp_path}/shared")
    assert (load_trials(str(tmp_path)), (tmp_path / "shared").exists()) == ([], not code)


def test_the_final_runs_of_release_0_3_0_are_found_unless_there_were_several_winners(tmp_path):
    write_json(f"{tmp_path}/best.json", {"method": "offline", "about": {"trial": 0}})
    for run in ("found-1/offline", "found-1/naive", "online-10-5-2/online", "equal-3/equal"):
        for file in ("config", "result"):
            write_json(f"{tmp_path}/final/{run}-s1/{file}.json", {"method": run.split("/")[1]})
    assert final_runs(str(tmp_path), None)["found"] == [f"{tmp_path}/final/found-1/offline-s1"]
    (tmp_path / "final/found-4").mkdir()
    assert final_runs(str(tmp_path), None) == {}


def test_tune_gets_only_the_settings_that_a_trial_will_keep(tmp_path):
    search = make_search(tmp_path, starts_from_recipe=True)
    options = SearchOptions(search="random", scheduler="asha", samples=8)
    points = draw_points(search, options)
    configs = [tune_config(search, options, number, sample) for number, sample in enumerate(points)]
    rates = [config["settings"].get("optim.learning_rate") for config in configs]
    assert rates == [0.05, 0.05, 0.1, 0.025, 0.2, None, None, None]
    assert (configs[6]["number"], configs[6]["method"]) == (6, "online")
    assert configs[6]["settings"]["blend.encoder_rates"] == "weighted"
    begun = replace(points[6].output, settings={"optim.learning_rate": 0.2})
    begin_trial(trial_directory(search.out, 6), number=6, point={}, trial_config=begun, seed=0)
    assert tune_config(search, options, 6, points[6])["settings"] == {"optim.learning_rate": 0.2}


@pytest.mark.parametrize(("final_seeds", "later"), [((), 0), ((1,), 2 * (36 + 9) + 9 + 36 + 36 + 9)])
def test_the_work_left_is_that_of_the_whole_search(tmp_path, final_seeds, later):
    """A run costs 9 branch epochs, and 36 with the probes of its three branches. Two trials race with two seeds.

    The final comparison has the winner, the recipe's and the paper's schedule, and equal weights.
    """
    seeds = {"final_seeds": final_seeds, "race_seeds": (1000, 1001) if final_seeds else ()}
    search = make_search(tmp_path, space="schedules", starts_from_recipe=True, scales_paper_schedule=False, **seeds)
    points = search.points_near_recipe(3)
    steps = []
    progress = SearchProgress(search=search, drawn=points, samples=3, step=lambda *step: steps.append(step))
    ended = {
        number: Trial(
            number=number,
            point={},
            trial_config=points[number].output,
            seed=0,
            state="finished",
            reached=(TrialEpoch(epoch=9, super_epoch=1, value=score, branch_epochs=cost, seconds=1.0),),
        )
        for number, (score, cost) in enumerate([(0.5, 36.0), (0.6, 9.0)])
    }
    progress.epochs[2] = 3
    progress.show(ended)
    assert steps == [(36 + 9 + 12, 36 + 9 + 36 + later, "2 of 3 trials have ended")]


@pytest.mark.parametrize(("trials_end_together", "total"), [(False, None), (True, 36 + 9 + 36)])
def test_no_time_left_is_shown_until_a_trial_has_ended(tmp_path, trials_end_together, total):
    seeds = {"final_seeds": (), "race_seeds": ()}
    search = make_search(tmp_path, space="schedules", starts_from_recipe=True, scales_paper_schedule=False, **seeds)
    points = search.points_near_recipe(3)
    steps = []
    progress = SearchProgress(
        search=search,
        drawn=points,
        samples=3,
        step=lambda *step: steps.append(step),
        trials_end_together=trials_end_together,
    )
    progress.epochs[0] = 3
    progress.show({})
    progress.show({1: Trial(number=1, point={}, trial_config=points[1].output, seed=0, state="failed", reached=())})
    assert steps[0] == (12, total, "0 of 3 trials have ended")
    assert (steps[1][1] is None) == (total is None)
