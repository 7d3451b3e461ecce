"""Searches with Ray Tune whose trials report given objectives instead of training."""

import math
from dataclasses import replace
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest
import ray

from gblend.config import ComputeConfig
from gblend.process.durations import Report
from gblend.runs.plan import Plan
from gblend.search import run_search as module
from gblend.search.run_search import max_parallel_trials, run_search
from gblend.search.sampling import random_point, random_points
from gblend.search.search_config import SearchOptions
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import begin_trial, end_trial, load_trials, trial_directory, write_reached
from gblend.search.trial_results import TrialEpoch
from gblend.search.trial_task import epoch_result
from tests.support.tiny_search import CONFIG, make_search

EPOCHS = 9


class FakeWorker:
    """Gives every epoch of trial n objective n. None: the second epoch fails. Trains nothing."""

    def __init__(self, *objectives: float | None, failure: str = "out of memory") -> None:
        self.objectives, self.failure = objectives, failure

    def start(self) -> None:
        """Start at once."""

    def run(self, task: Any, report: Report) -> bool:
        objective, epochs = self.objectives[task.number], list[TrialEpoch]()
        for epoch in range(1, EPOCHS + 1):
            if objective is None and epoch == 2:
                raise RuntimeError(self.failure)
            value = 0.99 if objective is None else objective
            epochs.append(TrialEpoch(epoch=epoch, super_epoch=1, value=value, branch_epochs=float(epoch), seconds=0.1))
            write_reached(task.directory, "accuracy", epochs)
            if epoch < EPOCHS and not ray.get(task.relay.report.remote(task.number, epoch_result(epochs[-1]))):
                return False
        return True

    def request_stop(self) -> None:
        """Save nothing."""

    def stop(self) -> None:
        """End at once."""


@pytest.mark.slow
def test_asha_stops_a_bad_trial_and_a_failed_trial_does_not_end_the_search(tmp_path, ray_session, lines):
    options = SearchOptions(search="random", scheduler="asha", samples=3, max_concurrent=1)
    workers = [FakeWorker(0.9, None, 0.2)]
    trials = run_search(make_search(tmp_path), options, workers=workers)
    assert [trial.state for trial in trials] == ["finished", "failed", "stopped"]
    assert [trial.last.epoch for trial in trials] == [EPOCHS, 1, 1]
    assert trials[1].reason == "out of memory"
    assert pq.read_table(tmp_path / "trials.parquet")["state"].to_pylist() == ["finished", "failed", "stopped"]
    assert any("trial 1 failed after 1 epochs" in line and "out of memory" in line for line in lines)
    assert not list(tmp_path.glob("ray-*"))


@pytest.mark.slow
def test_a_trial_whose_store_was_away_is_continued_by_the_same_command(tmp_path, ray_session, lines):
    search, options = (
        make_search(tmp_path),
        SearchOptions(search="random", scheduler="none", samples=2, max_concurrent=1),
    )
    away = "reading failed: s3://b/data cannot be used, 4 attempts failed: EndpointConnectionError"
    with pytest.raises(RuntimeError, match="1 of 2 trials have not ended; run the same command again to continue them"):
        run_search(search, options, workers=[FakeWorker(None, 0.5, failure=away)])
    assert any(line.startswith("trial 0 is interrupted: reading failed: s3://b/data") for line in lines)
    trials = run_search(search, options, workers=[FakeWorker(0.9, None)])
    assert [(trial.state, trial.objective) for trial in trials] == [("finished", 0.9), ("finished", 0.5)]


@pytest.mark.slow
def test_optuna_continues_a_search_whose_first_trial_was_interrupted(tmp_path, ray_session):
    pytest.importorskip("optuna")
    search = make_search(tmp_path)
    first = random_point(search.draw_trial, seed=0, number=7)
    begin_trial(trial_directory(search.out, 0), number=0, point=first.point, trial_config=first.output, seed=0)
    options = SearchOptions(search="optuna", scheduler="none", samples=2, max_concurrent=1)
    trials = run_search(search, options, workers=[FakeWorker(0.9, 0.8)])
    assert [(trial.state, trial.last.epoch) for trial in trials] == [("finished", EPOCHS)] * 2
    assert trials[0].point == first.point != trials[1].point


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


def test_a_search_is_not_finished_if_some_trials_have_not_begun(tmp_path):
    with pytest.raises(RuntimeError, match="3 of 3 trials have not ended; run the same command again to continue them"):
        module._finish_search(make_search(tmp_path), 3)


@pytest.mark.parametrize(
    ("algorithm", "message"), [("random", "is not trial 0 of this search"), ("optuna", "another space")]
)
def test_trials_of_another_search_are_refused(tmp_path, algorithm, message):
    search = make_search(tmp_path)
    point = {"method": "online"} if algorithm == "optuna" else random_point(search.draw_trial, seed=5, number=3).point
    trial_config = TrialConfig(method="online", settings={})
    begin_trial(trial_directory(str(tmp_path), 0), number=0, point=point, trial_config=trial_config, seed=0)
    options = SearchOptions(search=algorithm, scheduler="none", samples=2, max_concurrent=1)
    with pytest.raises(ValueError, match=message):
        run_search(search, options)


def test_a_search_continues_on_a_processor_whose_last_digits_differ(tmp_path):
    search = make_search(tmp_path)
    samples = random_points(search.draw_trial, seed=search.seed, count=4)
    for number, sample in enumerate(samples):
        real = {name for name, domain in sample.domains.items() if domain.kind == "real"}
        point = {name: math.nextafter(value, 0) if name in real else value for name, value in sample.point.items()}
        directory = trial_directory(search.out, number)
        begin_trial(directory, number=number, point=point, trial_config=search.at(point).output, seed=0)
    begun = load_trials(search.out)
    options = SearchOptions(search="random", scheduler="none", samples=4, max_concurrent=1)
    points, _ = module.choose_points(search, options, begun)
    assert [sample.point for sample in points] == [trial.point for trial in begun] != [s.point for s in samples]


@pytest.mark.parametrize(("ending", "is_kept"), [("failed", True), ("stopped", False)])
def test_a_failed_trial_keeps_its_checkpoint_and_a_stopped_one_does_not(tmp_path, ending, is_kept):
    search = make_search(tmp_path)
    (sample,) = random_points(search.draw_trial, seed=0, count=1)
    directory = trial_directory(search.out, 0)
    begin_trial(directory, number=0, point=sample.point, trial_config=sample.output, seed=0)
    end_trial(directory, ending)
    state = Path(directory, "run", "state")
    state.mkdir(parents=True)
    assert [trial.state for trial in module._finish_search(search, 1)] == [ending]
    assert state.exists() == is_kept


def test_the_number_of_parallel_trials_follows_from_the_cluster():
    two_workers = ComputeConfig(workers=2, cpus_per_worker=2.0)
    assert max_parallel_trials([{"CPU": 8.0}, {"CPU": 3.0}], two_workers, None)[0] == 2
    count, explanation = max_parallel_trials([{"CPU": 2.0}], two_workers, 4)
    assert count == 4
    assert explanation == (
        "4 trials side by side: the cluster has room for 1 workers of 2 CPU, and a trial has 2 (as asked for)"
    )
    with pytest.raises(ValueError, match="not one trial can run; use fewer --workers, or --max-concurrent"):
        max_parallel_trials([{"CPU": 2.0}], two_workers, None)


def test_parallel_trials_obey_parallel_runs_and_memory():
    plan = Plan(data="", config=CONFIG, memory_bytes=3_000_000_000, clips_bytes=1_000_000_000, runs=())
    nodes = [{"CPU": 8.0, "memory": 8e9}]
    count, why = max_parallel_trials(nodes, ComputeConfig(), None, plan)
    assert (count, "each worker needs about 3.0 GB" in why) == (2, True)
    assert max_parallel_trials(nodes, ComputeConfig(), None, replace(plan, memory_bytes=500_000_000))[0] == 8
    assert max_parallel_trials(nodes, ComputeConfig(parallel_runs=1), None, plan)[0] == 1
    assert max_parallel_trials(nodes, ComputeConfig(parallel_runs=1), 5, plan)[0] == 5
