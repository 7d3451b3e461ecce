"""Runs that several trials build on: they are trained once, before the trials."""

import math
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import pytest

from gblend.data.run_data import load_run_data, without_test
from gblend.methods import RunSpec
from gblend.runs.runner import Runner
from gblend.runs.trainer import Trainer
from gblend.schemas.run import HeadScore
from gblend.search.search_config import Search
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import read_reached, trial_directory
from gblend.search.trial_task import TrialEvaluator, TrialTask, add_trial, shared_config, shared_runs_id
from gblend.workers.run_queue import RunQueue
from gblend.workers.worker import WorkerProcess
from tests.support.interrupted_runs import StoppedError
from tests.support.tiny_search import COMPUTE, CONFIG, make_search, write_data

REUSE = TrialConfig(method="online", settings={"blend.reuse": "offline"})


@pytest.fixture
def search(tmp_path) -> Search:
    return make_search(tmp_path / "out", data=write_data(tmp_path / "data"))


def add(queue: RunQueue, search: Search, trial: TrialConfig, *, number: int) -> list[str]:
    """Add a trial, and return the titles of the new tasks."""
    before = len(queue.tasks)
    add_trial(queue, search, trial, number=number, pause_epoch=None, relay=None)
    return [task.title for task in queue.tasks[before:]]


def test_trials_wait_for_the_runs_that_they_build_on_which_are_trained_once(search):
    queue = RunQueue()
    shared = ["uni:rgb seed 0", "uni:logmel seed 0", "naive seed 0"]
    assert add(queue, search, REUSE, number=0) == [*shared, "trial 0"]
    assert add(queue, search, REUSE, number=1) == ["trial 1"]
    other = replace(REUSE, settings={**REUSE.settings, "blend.probe_fraction": 0.5})
    assert add(queue, search, other, number=2) == [*shared, "trial 2"]
    assert {queue.take() for _ in range(6)} == {0, 1, 2, 5, 6, 7}
    for index in (0, 1, 2):
        queue.finish(index)
    assert {queue.take(), queue.take()} == {3, 4}


def test_after_a_failure_the_next_trial_trains_them_again(search):
    queue = RunQueue()
    add(queue, search, REUSE, number=0)
    index = queue.take()
    assert index is not None
    title = queue.tasks[index].title
    assert queue.fail(index, "out of memory") == [index, 3]
    assert queue.failures == {index: "out of memory", 3: f"needs {title}"}
    assert add(queue, search, REUSE, number=1) == [title, "trial 1"]


@pytest.mark.parametrize(
    ("loss_nats", "count", "reason"),
    [(math.nan, 9, "no head has finite losses"), (0.5, 9, "no clip of val has a class"), (math.nan, 0, "has a label")],
)
def test_a_trial_without_an_objective_says_why(tmp_path, loss_nats, count, reason):
    score = HeadScore(loss_nats=loss_nats, metrics={"mAP": math.nan}, count=count)
    trainer: Any = SimpleNamespace(score_main_predictor=lambda _split: score)
    trainer.train_state = SimpleNamespace(epoch=1, has_diverged=False)
    trainer.data = SimpleNamespace(splits={"val": ()})
    task: Any = SimpleNamespace(trial_directory=str(tmp_path))
    with pytest.raises(RuntimeError, match=f"after epoch 1, the mAP is not a number: .*{reason}"):
        TrialEvaluator(task=task)(trainer)


def test_shared_runs_depend_only_on_settings_that_they_read(tmp_path):
    search = make_search(tmp_path)

    def runs_id(**blend) -> str:
        return shared_runs_id(shared_config(replace(CONFIG, blend=replace(CONFIG.blend, **blend))), search)

    assert runs_id(first_epochs=2, shrinkage=0.5, smoothing=0.3, probe_end="best-v", reuse="offline") == runs_id()
    assert runs_id(probe_fraction=0.5) != runs_id()
    assert runs_id(holdout_seed=1) != runs_id()
    faster = replace(CONFIG, optim=replace(CONFIG.optim, learning_rate=0.1))
    assert shared_runs_id(shared_config(faster), search) != runs_id()
    assert shared_runs_id(shared_config(CONFIG), replace(search, seed=1)) != runs_id()


@pytest.mark.slow
def test_trials_have_their_number_and_objective_in_mlflow_also_after_a_pause(search, tmp_path, monkeypatch):
    monkeypatch.setenv("MLFLOW_TRACKING_URI", (tmp_path / "mlruns").as_uri())
    for name in ("MLFLOW_ALLOW_FILE_STORE", "MLFLOW_DISABLE_TELEMETRY"):
        monkeypatch.setenv(name, "true")
    client = pytest.importorskip("mlflow").MlflowClient()
    monkeypatch.setattr("gblend.search.trial_task.ray", MagicMock())  # Tune lets every trial go on.
    queue, process = RunQueue(), WorkerProcess.alone(replace(search.compute, log=("mlflow",)), sharers=1)
    for number, pause_epoch in ((0, 1), (1, 1), (0, 2)):
        add_trial(queue, search, TrialConfig(method="equal"), number=number, pause_epoch=pause_epoch, relay=MagicMock())
        queue.tasks[-1].work(process)
    curves = {
        run.info.run_name: [(each.step, each.value) for each in client.get_metric_history(run.info.run_id, "objective")]
        for run in client.search_runs(["0"])
    }
    first, second = ((each.epoch, each.value) for each in read_reached(trial_directory(search.out, 0)))
    assert curves == {"trial 0: equal-s0": [first, second], "trial 1: equal-s0": [first]}


def test_a_trial_that_resumes_after_probes_does_not_count_them_for_the_epoch_before(tmp_path, monkeypatch):
    data, run, directory = write_data(tmp_path / "data"), RunSpec(method="online", seed=0), str(tmp_path / "trial")
    task = TrialTask(
        number=0,
        data=data,
        config=CONFIG,
        run=run,
        trial_directory=directory,
        first_cut=1,
        needed={},
        pause_epoch=1,
        relay=None,
    )
    task.work(process := WorkerProcess.alone(COMPUTE, sharers=1))

    def stop(*_):
        raise StoppedError

    monkeypatch.setattr(Trainer, "_train_super_epoch", stop)
    with pytest.raises(StoppedError):  # It has saved the probes for the second epoch.
        Runner(data=without_test(load_run_data(data, CONFIG), data), config=CONFIG, data_path=data).run(
            run, task.directory
        )
    task.work(process)
    assert [each.branch_epochs for each in read_reached(directory)] == [3 + 1]
