"""Every point of a run is logged once, also if the run is stopped and resumed or a service fails."""

import inspect
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

import gblend as gb
from gblend.config import ComputeConfig
from gblend.methods import RunSpec
from gblend.runs import loggers
from gblend.runs.finished_runs import read_run
from gblend.runs.loggers import RECORD_CURVE, STEP_CURVE, RunLog, curve_points, open_group, open_log, require_packages
from gblend.runs.runner import Runner
from gblend.runs.step_log import read_steps
from tests.support.interrupted_runs import stop_before
from tests.support.synthetic import estimate, history, step_line
from tests.support.tiny import tiny_config, tiny_data
from tests.support.tiny_search import CONFIG, write_data
from tests.support.trained_runs import estimates_of, history_of

HEADS = ("rgb", "logmel", "fused")
EQUAL = dict.fromkeys(HEADS, 1 / 3)
COUNTERS = (RECORD_CURVE, STEP_CURVE, "epoch")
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
            config=tiny_config(),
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
    assert expected["final/test/accuracy"] == {3: result.scores["test"]["fused"].value}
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


class FakeMLflow:
    """The functions of mlflow-skinny 3.17 that gblend uses, with their signatures."""

    def __init__(self) -> None:
        self.runs: dict[str, SimpleNamespace] = {}
        self.active: str | None = None
        self.down = False

    def start_run(
        self,
        run_id: str | None = None,
        experiment_id: str | None = None,
        run_name: str | None = None,
        nested: bool = False,
        parent_run_id: str | None = None,
        tags: dict[str, Any] | None = None,
        description: str | None = None,
        log_system_metrics: bool | None = None,
    ) -> SimpleNamespace:
        assert self.active is None, "Run with UUID ... is already active"
        self.active = run_id or f"id{len(self.runs)}"
        self.runs.setdefault(self.active, SimpleNamespace(name=run_name, params={}, metrics=[], status="RUNNING"))
        return SimpleNamespace(info=SimpleNamespace(run_id=self.active))

    def end_run(self, status: str = "FINISHED") -> None:
        if self.active is not None:
            self.runs[self.active].status = status
            self.active = None

    def log_params(self, params, synchronous: bool | None = None, run_id: str | None = None) -> None:
        assert self.active is not None
        self.runs[self.active].params |= params

    def log_metrics(
        self,
        metrics: dict[str, float],
        step: int | None = None,
        synchronous: bool | None = None,
        run_id: str | None = None,
        timestamp: int | None = None,
        model_id: str | None = None,
        dataset: Any = None,
    ) -> None:
        if self.down:
            raise ConnectionError("no response\nfrom the server")
        assert self.active is not None
        self.runs[self.active].metrics += [(name, step, value) for name, value in metrics.items()]

    def MlflowClient(self) -> "FakeMLflow":  # noqa: N802
        return self

    def get_metric_history(self, run_id: str, key: str) -> list[SimpleNamespace]:
        return [SimpleNamespace(step=s, value=v) for name, s, v in self.runs[run_id].metrics if name == key]

    def points(self) -> list[tuple[str, int, float]]:
        (run,) = self.runs.values()
        return [point for point in run.metrics if point[0] not in COUNTERS]


class FakeWandb:
    """The functions of wandb 0.31 that gblend uses, with their signatures."""

    def __init__(self) -> None:
        self.rows: dict[str, list[dict]] = {}
        self.axes: dict[str, str] = {}
        self.configs: dict[str, Any] = {}
        self.groups: list[str | None] = []

    def init(self, *, id=None, name=None, config=None, group=None, resume=None, reinit=None) -> "FakeWandbRun":
        self.groups.append(group)
        self.configs[id] = config
        return FakeWandbRun(self.rows.setdefault(id, []), self.axes)

    def points(self) -> list[tuple[str, int, float]]:
        (rows,) = self.rows.values()
        return [
            (name, row[self.axes[name]], value) for row in rows for name, value in row.items() if name not in COUNTERS
        ]


class FakeWandbRun:
    """A run at the service: one row per step. Steps can only increase."""

    def __init__(self, rows: list[dict], axes: dict[str, str]) -> None:
        self.rows, self.axes = rows, axes
        self.summary = {name: value for row in rows for name, value in row.items()}

    @property
    def step(self) -> int:
        return len(self.rows)

    def define_metric(self, name, step_metric=None, step_sync=None, hidden=None, summary=None, overwrite=None) -> None:
        self.axes[name] = step_metric

    def log(self, data: dict[str, Any], step: int | None = None, commit: bool | None = None) -> None:
        assert (step, commit) == (None, True)
        self.rows.append(data)

    def finish(self, exit_code: int | None = None) -> None:
        self.rows = []


@pytest.fixture(params=["mlflow", "wandb"])
def service(request, monkeypatch):
    fake = {"mlflow": FakeMLflow, "wandb": FakeWandb}[request.param]()
    monkeypatch.setitem(sys.modules, request.param, fake)
    return request.param, fake


def make_log(directory: Path, name: str) -> RunLog:
    return open_log((name,), str(directory), run="online-s0", settings=SETTINGS)


def expected_points() -> list[tuple[str, int, float]]:
    return [(name, record.epoch, value) for record in records() for name, value in curve_points(record).items()]


def test_service_gets_every_record_once_although_a_resumed_run_logs_all_again(service, tmp_path):
    name, fake = service
    first = make_log(tmp_path, name)
    for record in records()[:3]:
        first.write(record)
    second = make_log(tmp_path, name)
    second.write(*records())
    second.close()
    assert fake.points() == expected_points()


def test_service_gets_every_step_once_among_the_records_of_a_resumed_run(service, tmp_path):
    name, fake = service
    for count in (2, 5):
        log = make_log(tmp_path, name)
        log.steps = [step_line(step=50 * number) for number in range(1, count)]
        log.write(*records()[:count])
    assert [step for curve, step, _ in fake.points() if curve == "steps/loss/fused"] == [50, 100, 150, 200]
    assert [point for point in fake.points() if not point[0].startswith("steps/")] == expected_points()


def test_service_gets_the_settings_of_the_run(service, tmp_path):
    name, fake = service
    make_log(tmp_path, name).write(records()[0])
    if name == "mlflow":
        assert fake.runs["id0"].params == {"epochs": 2, "optim.name": "adamw"}
    else:
        assert list(fake.configs.values()) == [SETTINGS]


def test_record_that_a_service_refuses_is_reported_and_sent_later(monkeypatch, tmp_path, lines):
    fake = FakeMLflow()
    monkeypatch.setitem(sys.modules, "mlflow", fake)
    log = make_log(tmp_path, "mlflow")
    for at, record in enumerate(records()):
        fake.down = at in (1, 2)
        log.write(record)
    log.close()
    assert fake.points() == expected_points()
    assert lines == [
        f"log mlflow lacks {count} records, which are kept for later: no response from the server" for count in (1, 2)
    ]
    assert fake.runs["id0"].status == "FINISHED"


def test_service_that_cannot_be_opened_is_reported_and_gets_all_records_later(service, tmp_path, monkeypatch, lines):
    name, fake = service
    opens = "start_run" if name == "mlflow" else "init"
    with monkeypatch.context() as down:
        down.setattr(fake, opens, raise_no_response)
        log = make_log(tmp_path, name)
        log.write(records()[0])
    assert lines == [f"log {name} cannot be opened, which is tried again later: no response"]
    log.write(*records()[1:])
    log.close()
    assert fake.points() == expected_points()
    assert len(lines) == 1


def test_service_that_never_responses_raises_no_error(service, tmp_path, monkeypatch, lines):
    name, fake = service
    monkeypatch.setattr(fake, "start_run" if name == "mlflow" else "init", raise_no_response)
    log = make_log(tmp_path, name)
    log.write(records()[0])
    log.close()
    assert lines == [f"log {name} cannot be opened, which is tried again later: no response"] * 2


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
    points = [
        (name, metric.step, metric.value)
        for name in run.data.metrics
        if name != RECORD_CURVE
        for metric in client.get_metric_history(run.info.run_id, name)
    ]
    assert sorted(points) == sorted(expected_points())


@pytest.mark.slow
def test_the_runs_of_a_comparison_have_one_parent_in_mlflow_and_can_be_sorted_by_their_scores(tmp_path, monkeypatch):
    mlflow = pytest.importorskip("mlflow")
    monkeypatch.setenv("MLFLOW_TRACKING_URI", f"sqlite:///{tmp_path}/mlflow.db")
    data, compute = write_data(tmp_path / "data"), ComputeConfig(log=("mlflow",), in_process=True)
    for method in ("equal", "ensemble"):
        done = gb.compare(data, CONFIG, out=tmp_path / "mine", methods=["equal", method], seeds=[0], compute=compute)
    runs = {run.info.run_name: run for run in mlflow.MlflowClient().search_runs(["0"])}
    parent = runs.pop("mine")
    assert {run.data.tags["mlflow.parentRunId"] for run in runs.values()} == {parent.info.run_id}
    assert {run.data.params["method"]: run.data.metrics["final/test/accuracy"] for run in runs.values()} == {
        run.method: run.scores["test"] for run in done.runs
    }


def test_each_directory_is_one_group_at_wandb_also_after_a_restart(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "wandb", fake := FakeWandb())
    for number, group in enumerate([f"{tmp_path}/a/search", f"{tmp_path}/a/search", f"{tmp_path}/b/search"]):
        open_group(["wandb"], group)
        open_log(["wandb"], f"{group}/{number}", run="trial", settings=SETTINGS, group=group).write(records()[0])
    assert fake.groups[0] == fake.groups[1] != fake.groups[2]
    assert fake.groups[0].startswith("search-")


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


def raise_no_response(*_, **__):
    raise ConnectionError("no response")


def arguments_of(function) -> set[str]:
    return set(inspect.signature(function).parameters) - {"self"}


@pytest.mark.parametrize("name", ["mlflow", "wandb"])
def test_fakes_have_the_signatures_of_the_real_packages(name):
    real = pytest.importorskip(name)
    if name == "mlflow":
        pairs = [
            (getattr(real, function), getattr(FakeMLflow, function))
            for function in ("start_run", "end_run", "log_params")
        ]
        pairs += [(real.log_metrics, FakeMLflow.log_metrics)]
        pairs += [(real.MlflowClient.get_metric_history, FakeMLflow.get_metric_history)]
    else:
        pairs = [
            (getattr(real.Run, function), getattr(FakeWandbRun, function))
            for function in ("log", "define_metric", "finish")
        ]
        assert arguments_of(FakeWandb.init) < arguments_of(real.init)
        assert isinstance(real.Run.step, property)
    for real_function, fake_function in pairs:
        assert arguments_of(real_function) == arguments_of(fake_function)


def test_missing_package_is_named_with_the_command_that_installs_it(monkeypatch):
    monkeypatch.setattr(loggers.importlib.util, "find_spec", lambda name: None)
    with pytest.raises(ValueError, match=r"log wandb needs the package wandb, .*'gblend\[wandb\]' on all"):
        require_packages(["wandb"])
