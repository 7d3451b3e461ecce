"""Every point of a run is logged once, also if the run is stopped and resumed or a service fails."""

import inspect
import os
import threading
from contextlib import closing, nullcontext
from pathlib import Path

import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

import gblend as gb
from gblend.config import ComputeConfig
from gblend.methods import RunSpec
from gblend.runs.finished_runs import read_run
from gblend.runs.runner import Runner
from gblend.runs.step_log import read_steps
from gblend.runs.tracking import loggers
from gblend.runs.tracking.curves import curve_points
from gblend.runs.tracking.loggers import RunLog, open_group, open_log, require_packages
from tests.support.interrupted_runs import stop_before
from tests.support.synthetic import estimate, history, step_line
from tests.support.tiny import tiny_config, tiny_data
from tests.support.tiny_search import CONFIG, write_data
from tests.support.trackers import Curves, FakeWandb, FakeWandbRun, curves_at, use_trackers
from tests.support.trained_runs import estimates_of, history_of

HEADS = ("rgb", "logmel", "fused")
EQUAL = dict.fromkeys(HEADS, 1 / 3)
SETTINGS = {"epochs": 2, "optim": {"name": "adamw"}}


def records() -> list:
    """Return the records of an online run with an estimate before the first epoch and one after it."""
    epochs = history(HEADS, EQUAL, epochs=2)
    estimates = [estimate(HEADS, (0.1, 0.2, 0.3), (1.0, 0.5, 0.2), (0.6, 0.3, 0.1), epoch=epoch) for epoch in (0, 1)]
    return [epochs[0], estimates[0], epochs[1], estimates[1], epochs[2]]


def test_curves_are_named_after_the_heads():
    untrained, first_estimate, first_epoch = records()[:3]
    points = curve_points(first_epoch)
    assert points["heldout/fused/loss_nats"] == first_epoch.heldout["fused"].loss_nats
    assert points["train/rgb/accuracy"] == first_epoch.train["rgb"].value
    assert points["loss_weight/logmel"] == EQUAL["logmel"]
    assert points["learning_rate"] == first_epoch.learning_rate
    assert not any(name.startswith("loss_weight") for name in curve_points(untrained))
    assert curve_points(first_estimate)["estimate/weights/rgb"] == 0.6
    assert curve_points(first_estimate)["estimate/ogr/fused"] == pytest.approx(0.3 / 0.2)


def test_values_that_are_not_finite_are_not_logged():
    record = estimate(HEADS, (0.0, 0.2, 0.3), (0.0, 0.5, 0.2), (0.6, 0.3, 0.1))
    assert "estimate/ogr/rgb" not in curve_points(record)


def test_tensorboard_has_every_point_of_a_resumed_run_once(tmp_path):
    def train_run() -> None:
        runner = Runner(
            data=tiny_data(),
            config=tiny_config().with_settings({"blend.fused_floor": 0.2}),  # A head of weight 0 has no curve of steps.
            data_path="memory",
            compute=ComputeConfig(log=("tensorboard",), log_every=2),
        )
        runner.run(RunSpec(method="online", seed=0), str(tmp_path))

    stop_before(train_run, "epochs: measure the run", times=2)
    train_run()
    events = EventAccumulator(str(tmp_path / "tensorboard")).Reload()
    expected: dict[str, dict[int, float]] = {}
    for record in (*history_of(tmp_path), *estimates_of(tmp_path)):
        for name, value in curve_points(record).items():
            expected.setdefault(name, {})[record.epoch] = pytest.approx(value, rel=1e-6)
    result = read_run(str(tmp_path)).result
    expected |= {name: {3: pytest.approx(value, rel=1e-6)} for name, value in curve_points(result).items()}
    assert expected["final/test/accuracy"] == {3: result.primary_score("test").value}
    assert expected["final/val/rgb/loss_nats"] == {3: result.scores["val"]["rgb"].loss_nats}
    for record in read_steps(str(tmp_path)):
        for name, value in curve_points(record).items():
            expected.setdefault(name, {})[record.step] = pytest.approx(value, rel=1e-6)
    assert {"steps/loss/fused", "steps/gradient_norm/rgb", "probe_steps/clips_per_s"} < expected.keys()
    assert len(expected["heldout/fused/loss_nats"]) == 4
    assert len(expected["estimate/weights/flow"]) == 2
    assert set(events.Tags()["scalars"]) == set(expected)
    for name, values in expected.items():
        scalars = events.Scalars(name)
        assert [event.step for event in scalars] == sorted(values)
        assert {event.step: event.value for event in scalars} == values


SERVICES = pytest.mark.parametrize("name", [pytest.param("mlflow", marks=pytest.mark.slow), "wandb"])


@pytest.fixture
def wandb(monkeypatch, tmp_path) -> FakeWandb:
    return use_trackers(monkeypatch, tmp_path)


@pytest.fixture
def mlflow(wandb):
    return pytest.importorskip("mlflow")


def make_log(directory: Path, name: str) -> RunLog:
    return open_log((name,), str(directory), run="online-s0", settings=SETTINGS)


def expected_curves() -> Curves:
    curves: Curves = {}
    for record in records():
        for name, value in curve_points(record).items():
            curves.setdefault(name, []).append((record.epoch, value))
    return curves


@SERVICES
def test_service_gets_every_record_and_step_once_although_a_resumed_run_logs_all_again(name, wandb, tmp_path):
    for count in (2, 5):
        log = make_log(tmp_path, name)
        log.steps = [step_line(step=50 * number) for number in range(1, count)]
        log.write(*records()[:count])
    curves = curves_at(name, tmp_path)
    assert [step for step, _ in curves["steps/loss/fused"]] == [50, 100, 150, 200]
    assert {name: points for name, points in curves.items() if not name.startswith("steps/")} == expected_curves()


def test_wandb_gets_the_settings_of_the_run(wandb, tmp_path):
    make_log(tmp_path, "wandb").write(records()[0])
    assert list(wandb.configs.values()) == [SETTINGS]


def test_record_that_a_service_refuses_is_reported_and_sent_later(wandb, tmp_path, lines):
    log = make_log(tmp_path, "wandb")
    for at, record in enumerate(records()):
        wandb.is_down = at in (1, 2)
        log.write(record)
    log.close()
    assert curves_at("wandb", tmp_path) == expected_curves()
    assert lines == [
        f"log wandb lacks {count} records, which are kept for later: no response from the server" for count in (1, 2)
    ]
    assert wandb.active == []


def test_service_that_cannot_be_opened_is_reported_and_gets_all_records_later(wandb, tmp_path, lines):
    log = make_log(tmp_path, "wandb")
    for at, record in enumerate(records()):
        wandb.is_down = at == 0
        log.write(record)
    log.close()
    assert curves_at("wandb", tmp_path) == expected_curves()
    assert lines == ["log wandb cannot be opened, which is tried again later: no response from the server"]


def test_service_that_never_responds_raises_no_error(wandb, tmp_path, lines):
    wandb.is_down = True
    log = make_log(tmp_path, "wandb")
    log.write(records()[0])
    log.close()
    assert lines == ["log wandb cannot be opened, which is tried again later: no response from the server"] * 2


def test_the_callers_run_at_wandb_stays_active_and_gets_no_record(wandb, tmp_path):
    callers = wandb.init(id="mine")
    with closing(make_log(tmp_path, "wandb")) as log:
        log.write(*records())
    assert (wandb.active, callers.rows) == ([callers], [])


@pytest.mark.slow
@pytest.mark.parametrize("is_active", [True, False], ids=["active", "MLFLOW_RUN_ID"])
def test_the_callers_run_at_mlflow_stays_as_it_is_and_is_the_parent_of_a_group(
    is_active, mlflow, tmp_path, monkeypatch
):
    client = mlflow.MlflowClient()
    callers = client.create_run("0", run_name="mine").info.run_id
    monkeypatch.setenv("MLFLOW_RUN_ID", callers)
    with mlflow.start_run() if is_active else nullcontext():
        before = client.get_run(callers).to_dictionary()
        open_group(["mlflow"], f"{tmp_path}/group")
        log = open_log(["mlflow"], str(tmp_path), run="child", settings=SETTINGS, group=f"{tmp_path}/group")
        log.write(*records())
        log.close()
        assert client.get_run(callers).to_dictionary() == before
        assert (mlflow.active_run().info.run_id if is_active else os.environ["MLFLOW_RUN_ID"]) == callers
    runs = {run.info.run_name: run for run in client.search_runs(["0"])}
    parents = [runs[name].data.tags["mlflow.parentRunId"] for name in ("group", "child")]
    assert parents == [callers, runs["group"].info.run_id]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["MLFLOW_EXPERIMENT_NAME", "MLFLOW_EXPERIMENT_ID"])
def test_mlflow_takes_its_usual_variables(way, mlflow, tmp_path, monkeypatch):
    client = mlflow.MlflowClient()
    monkeypatch.setenv(way, "lab" if way.endswith("NAME") else client.create_experiment("lab"))
    monkeypatch.setenv("MLFLOW_ENABLE_SYSTEM_METRICS_LOGGING", "true")
    for name in ("first", "second"):
        with closing(make_log(tmp_path / name, "mlflow")) as log:
            log.write(records()[0])
            assert "SystemMetricsMonitor" in [thread.name for thread in threading.enumerate()]
    assert "SystemMetricsMonitor" not in [thread.name for thread in threading.enumerate()]
    assert len(client.search_runs([client.get_experiment_by_name("lab").experiment_id])) == 2


@pytest.mark.slow
def test_mlflow_itself_keeps_every_point_once_in_its_default_store(tmp_path, monkeypatch, lines):
    mlflow = pytest.importorskip("mlflow")
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MLFLOW_TRACKING_URI", raising=False)
    make_log(tmp_path, "mlflow").write(*records()[:3])
    resumed = make_log(tmp_path, "mlflow")
    resumed.write(*records())
    resumed.close()
    assert lines == []
    client = mlflow.MlflowClient()
    (run,) = client.search_runs(["0"])
    assert (run.info.status, run.data.params) == ("FINISHED", {"epochs": "2", "optim.name": "adamw"})
    assert curves_at("mlflow", tmp_path) == expected_curves()


@pytest.mark.slow
def test_the_runs_of_a_comparison_have_one_parent_in_mlflow_and_can_be_sorted_by_their_scores(mlflow, tmp_path):
    data, compute = write_data(tmp_path / "data"), ComputeConfig(log=("mlflow",), in_process=True)
    for method in ("equal", "ensemble"):
        done = gb.compare(data, CONFIG, out=tmp_path / "mine", methods=["equal", method], seeds=[0], compute=compute)
    runs = {run.info.run_name: run for run in mlflow.MlflowClient().search_runs(["0"])}
    parent = runs.pop("mine")
    assert {run.data.tags["mlflow.parentRunId"] for run in runs.values()} == {parent.info.run_id}
    assert {run.data.params["method"]: run.data.metrics["final/test/accuracy"] for run in runs.values()} == {
        run.method: run.scores["test"] for run in done.runs
    }


def test_each_directory_is_one_group_at_wandb_also_after_a_restart(wandb, tmp_path):
    for number, group in enumerate([f"{tmp_path}/a/search", f"{tmp_path}/a/search", f"{tmp_path}/b/search"]):
        open_group(["wandb"], group)
        open_log(["wandb"], f"{group}/{number}", run="trial", settings=SETTINGS, group=group).write(records()[0])
    assert wandb.groups[0] == wandb.groups[1] != wandb.groups[2]
    assert wandb.groups[0].startswith("search-")


def test_slow_failures_pause_a_service(tmp_path, monkeypatch):
    now, asked = [0.0], []

    def hangs(*_, **__):
        asked.append(now[0])
        now[0] += 60.0
        raise ConnectionError("no response")

    monkeypatch.setattr(loggers.time, "monotonic", lambda: now[0])
    log = RunLog(open_service={"wandb": hangs})
    for record in records():
        log.write(record)
        now[0] += 200.0
    log.close()
    assert asked == [0.0, 660.0, 1120.0]


def arguments_of(function) -> set[str]:
    return set(inspect.signature(function).parameters) - {"self"}


def test_the_stand_in_has_the_signatures_of_wandb():
    real = pytest.importorskip("wandb")
    for function in ("log", "define_metric", "finish"):
        assert arguments_of(getattr(real.Run, function)) == arguments_of(getattr(FakeWandbRun, function))
    assert arguments_of(FakeWandb.init) < arguments_of(real.init)
    assert isinstance(real.Run.step, property)
    assert real.Settings(reinit="create_new").reinit == "create_new"


def test_missing_package_is_named_with_the_command_that_installs_it(monkeypatch):
    monkeypatch.setattr(loggers.importlib.util, "find_spec", lambda name: None)
    with pytest.raises(ValueError, match=r"log wandb needs the package wandb, .*'gblend\[wandb\]' on all"):
        require_packages(["wandb"])
