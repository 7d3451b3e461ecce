"""A run that is stopped at any moment and resumed gives the same bits as an uninterrupted run."""

import json
import multiprocessing
import os
import shutil
import signal
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
import torch

from gblend.config import BlendConfig, ComputeConfig, OptimConfig, TrainConfig
from gblend.data.run_data import RunData
from gblend.methods import RunSpec, needed_runs
from gblend.runs import checkpoints, runner
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.runner import Runner
from gblend.storage.documents import read_json
from tests.support.interrupted_runs import SAVED, assert_same_run, stop_before, stop_repeatedly, stop_when
from tests.support.tiny import EVENT, TASK, VERB, tiny_config, tiny_data

pytestmark = pytest.mark.slow

MODALITIES = ("rgb", "logmel")

BLEND = BlendConfig(first_epochs=2, next_epochs=1, refit_epochs=1)
OVERSHOOTING = OptimConfig(learning_rate=0.5, schedule="constant")
"""With this optimizer, the second of three epochs is the best."""

CASES: dict[str, dict[str, Any]] = {
    "uni:rgb": {},
    "naive": {},
    "early-stop": {"optim": OVERSHOOTING},
    "pretrain": {},
    "ogm-ge": {},
    "umt": {"micro_batches": 2},
    "pretrain+equal": {},
    "mmpareto": {"micro_batches": 2},
    "detached": {},
    "i2m2": {},
    "equal": {"optim": OptimConfig(name="adamw", learning_rate=0.02)},
    "equal, with modality dropout": {"modality_dropout": 0.5},
    "equal, with patience": {"patience": 1, "predict_by": "stack"},
    "uncertainty": {},
    "tracked, two tasks": {"blend": replace(BLEND, smoothing=0.5)},
    "offline": {},
    "online": {"blend": replace(BLEND, probe_end="best-v"), "precise_bn_iters": 1},
    "online, one probe after another": {
        "blend": replace(BLEND, probes="sequential"),
        "optim": OptimConfig(learning_rate=0.05, clip_norm=0.5),
        "micro_batches": 2,
    },
    "uni:rgb, in bf16": {"precision": "bf16"},
}
"""Settings of runs whose saved states hold different things. A name starts with the method."""


def config_of(case: str, **changes: Any) -> TrainConfig:
    return tiny_config(**{"blend": BLEND, **CASES.get(case, {}), **changes})


def spec_of(case: str) -> RunSpec:
    return RunSpec(method=case.partition(",")[0], seed=0)


def data_of(case: str) -> RunData:
    """Return clips for three steps per epoch, and two per epoch of probes. The second of two tasks is multi-label."""
    tasks = (VERB, EVENT) if "two tasks" in case else (TASK,)
    data = replace(tiny_data(train=18, heldout=6, tasks=tasks), modalities=MODALITIES, probe_part=list(range(12)))
    if "patience" in case:  # Models get worse on wrong labels.
        data.splits["val"].labelled_as("", [(label + 1) % 3 for label in data.splits["val"].labels.tolist()])
    return data


def train_run(case: str, directory: Path, *, needed=None, every: int = 1, lines: list[str] | None = None, **changes):
    """Train or resume a run that is saved after ``every`` steps."""
    return Runner(
        data=data_of(case),
        config=config_of(case, **changes),
        data_path="memory",
        compute=ComputeConfig(checkpoint_every=every),
        say=[].append if lines is None else lines.append,
    ).run(spec_of(case), str(directory), needed)


@dataclass(frozen=True, kw_only=True)
class UninterruptedRuns:
    """Runs to compare with, trained when they are first needed."""

    root: Path
    moments: dict[str, list[str]] = field(default_factory=dict)
    """Moments at which each of them could have been stopped."""

    def run(self, case: str) -> Path:
        directory = self.root / case
        if not directory.exists():
            needed = self.needed(case)
            with stop_when(lambda _: False) as self.moments[case]:
                train_run(case, directory, needed=needed)
        return directory

    def needed(self, case: str) -> dict[str, str]:
        needed = needed_runs(spec_of(case), MODALITIES, config_of(case))
        return {head: str(self.run(spec.method)) for head, spec in needed.items()}


@pytest.fixture(scope="module")
def uninterrupted(tmp_path_factory) -> UninterruptedRuns:
    return UninterruptedRuns(root=tmp_path_factory.mktemp("uninterrupted"))


QUICK_CASES = ("ogm-ge", "online")
"""One draws from the random generators at every step, and the other has probes."""


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(case, marks=pytest.mark.guarantee("resume") if case in QUICK_CASES else pytest.mark.release)
        for case in CASES
    ],
)
def test_run_gives_the_same_bits_after_stops_at_every_kind_of_moment(tmp_path, uninterrupted, case):
    whole, needed = uninterrupted.run(case), uninterrupted.needed(case)
    stops = stop_repeatedly(lambda: train_run(case, tmp_path / "stopped", needed=needed))
    assert set(stops) >= {moment for moment in uninterrupted.moments[case] if not moment.endswith(SAVED)}
    assert_same_run(tmp_path / "stopped", whole)


def test_the_losses_of_an_epoch_are_saved_once(tmp_path, monkeypatch):
    saved, save_state = [], checkpoints.save_state

    def save(state, path):
        saved.extend((path, key) for key in state if key.endswith("heldout.loss_nats"))
        return save_state(state, path)

    monkeypatch.setattr(checkpoints, "save_state", save)
    train_run("naive", tmp_path)
    assert [Path(path).name for path, _ in saved] == [f"{epoch:06d}.pt" for epoch in range(1 + config_of("").epochs)]


def test_early_stopping_keeps_an_epoch_that_checkpoints_must_hold(uninterrupted):
    """Otherwise the test above would not cover it."""
    assert read_json(str(uninterrupted.run("early-stop") / "result.json"))["kept_epoch"] == 2
    result = read_json(str(uninterrupted.run("equal, with patience") / "result.json"))
    assert (result["kept_epoch"], result["epochs"]) == (1, 2)


def train_and_die(directory: Path) -> None:
    """Kill this process in the third step of the three probes, which have two steps per epoch."""

    def kill_during_probes(moments: list[str]) -> None:
        if moments.count("weights: step") == 8:
            os.kill(os.getpid(), signal.SIGKILL)

    torch.set_num_threads(1)
    with stop_when(kill_during_probes):
        train_run("online", directory, every=2)


def test_run_resumes_after_its_process_is_killed_during_probes(tmp_path, uninterrupted):
    process = multiprocessing.get_context("forkserver").Process(target=train_and_die, args=(tmp_path / "run",))
    process.start()
    process.join()
    assert process.exitcode == -signal.SIGKILL
    lines: list[str] = []
    train_run("online", tmp_path / "run", every=2, lines=lines)
    assert lines[0] == "online seed 0 was stopped and goes on: 0 of 3 epochs, probes 1 of 2 epochs"
    assert_same_run(tmp_path / "run", uninterrupted.run("online"))


@pytest.mark.parametrize(
    ("every", "progress"),
    [(0, "1 of 3 epochs"), (2, "1 of 3 epochs and 2 steps"), (3, "1 of 3 epochs"), (4, "1 of 3 epochs")],
)
def test_checkpoint_every_limits_the_number_of_lost_steps(tmp_path, every, progress):
    """An epoch has three steps and ends with a save. The run stops before the sixth step."""
    stop_before(lambda: train_run("equal", tmp_path / "run", every=every), "epochs: step", times=6)
    lines: list[str] = []
    train_run("equal", tmp_path / "run", lines=lines)
    assert lines == [f"equal seed 0 was stopped and goes on: {progress}"]


def test_checkpoint_every_does_not_change_the_result(tmp_path, uninterrupted):
    train_run("online", tmp_path / "seldom", every=0)
    assert_same_run(tmp_path / "seldom", uninterrupted.run("online"))


@pytest.fixture(scope="module")
def stopped_run(tmp_path_factory) -> Path:
    """A run that was stopped in the second epoch, with two checkpoints."""
    directory = tmp_path_factory.mktemp("stopped") / "run"
    stop_before(lambda: train_run("equal", directory), "epochs: step", times=6)
    return directory


@pytest.fixture
def stopped(stopped_run, tmp_path) -> Path:
    return Path(shutil.copytree(stopped_run, tmp_path / "run"))


def test_stopped_run_has_written_its_history(stopped, uninterrupted):
    whole = (uninterrupted.run("equal") / "history.jsonl").read_text()
    written = (stopped / "history.jsonl").read_text()
    assert whole.startswith(written)
    assert 0 < len(written.splitlines()) < len(whole.splitlines())


def test_half_written_files_of_a_killed_process_are_gone_when_the_run_has_finished(stopped, uninterrupted):
    (stopped / ".tmp-0123456789ab-history.jsonl").write_bytes(b'{"epoch')
    train_run("equal", stopped)
    assert_same_run(stopped, uninterrupted.run("equal"))


def checkpoints_of(run: Path) -> list[Path]:
    return sorted(run.glob("state/[0-9]*"))


def cut_short(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-100])


def test_damaged_checkpoint_is_reported_and_the_older_one_is_used(stopped, uninterrupted):
    newest = checkpoints_of(stopped)[-1]
    cut_short(newest / "shared.pt")
    lines: list[str] = []
    train_run("equal", stopped, lines=lines)
    assert lines[0].startswith(f"{newest} is not used: shared.pt has ")
    assert lines[1:] == ["equal seed 0 was stopped and goes on: 1 of 3 epochs and 1 step"]
    assert_same_run(stopped, uninterrupted.run("equal"))


def test_run_without_a_usable_checkpoint_starts_from_the_beginning_and_says_so(stopped, uninterrupted):
    for checkpoint in checkpoints_of(stopped):
        cut_short(checkpoint / "worker-0.pt")
    lines: list[str] = []
    train_run("equal", stopped, lines=lines)
    assert lines[2:] == [f"{stopped}/state holds no state that can be used: the run starts anew"]
    assert_same_run(stopped, uninterrupted.run("equal"))


def test_stopped_run_is_refused_with_other_settings(stopped):
    with pytest.raises(ValueError, match=r"an unfinished run with other settings \(epochs: 3 there, 4 now\); choose"):
        train_run("equal", stopped, epochs=4)
    assert len(checkpoints_of(stopped)) == 2


def test_stopped_run_resumes_with_another_main_predictor(stopped):
    lines: list[str] = []
    assert train_run("equal", stopped, lines=lines, predict_by="stack").predict_by == "stack"
    assert lines == ["equal seed 0 was stopped and goes on: 1 of 3 epochs and 2 steps"]


def test_run_of_an_earlier_version_without_some_settings_resumes(tmp_path, monkeypatch):
    """Its ``config.json`` lacks two settings, and so does the digest of the settings in its checkpoints."""
    directory = tmp_path / "run"
    with monkeypatch.context() as earlier_version:
        run_settings = runner.run_settings

        def fewer_settings(*given):
            settings = run_settings(*given)
            del settings["micro_batches"], settings["optim"]["clip_norm"]
            return settings

        earlier_version.setattr(runner, "run_settings", fewer_settings)
        stop_before(lambda: train_run("equal", directory), "epochs: step", times=6)
    assert "micro_batches" not in read_json(str(directory / "config.json"))
    lines: list[str] = []
    for _ in range(2):
        stop_before(lambda: train_run("equal", directory, lines=lines), "epochs: step", times=2)
    progress = ("1 of 3 epochs and 2 steps", "2 of 3 epochs")
    assert lines == [f"equal seed 0 was stopped and goes on: {text}" for text in progress]


def test_checkpoints_with_other_settings_are_not_used_even_without_config_json(stopped):
    (stopped / "config.json").unlink()
    lines: list[str] = []
    train_run("equal", stopped, epochs=4, lines=lines)
    assert [line.partition(": ")[2] for line in lines[:2]] == ["it was made with other settings"] * 2
    assert read_json(str(stopped / "result.json"))["epochs"] == 4


def test_result_counts_the_time_before_the_stop(stopped, monkeypatch):
    newest = CheckpointManager.newest

    def an_hour_later(self):
        state = newest(self)
        return state | {"records": json.dumps({**json.loads(state["records"]), "seconds": 3600.0})}

    monkeypatch.setattr(CheckpointManager, "newest", an_hour_later)
    train_run("equal", stopped)
    assert read_json(str(stopped / "result.json"))["seconds"] > 3600.0


def test_finished_run_has_no_checkpoints(stopped):
    train_run("equal", stopped)
    assert not (stopped / "state").exists()


def test_checkpoints_beside_a_result_are_deleted_when_the_run_is_read_back(stopped):
    stop_before(lambda: train_run("equal", stopped), "scores: delete checkpoints", times=2)
    assert (stopped / "result.json").exists()
    assert checkpoints_of(stopped)
    train_run("equal", stopped)
    assert not (stopped / "state").exists()


def test_checkpoint_every_has_a_default_and_must_not_be_negative():
    assert ComputeConfig().checkpoint_every is None
    with pytest.raises(ValueError, match="checkpoint_every must be at least 0, got -1"):
        ComputeConfig(checkpoint_every=-1)
