"""Slow saves become rarer by default, which changes no result."""

import gc
import os
import signal
import weakref

import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from gblend.process import termination
from gblend.report.commands import compute_flags
from gblend.runs.checkpoints import CheckpointManager, saved_position
from tests.support.counting_clock import counting_clock, write_data
from tests.support.gloo_workers import run_on_workers
from tests.support.interrupted_runs import SAVED, after_update, assert_same_run, stop_before
from tests.support.trained_runs import history_of

pytestmark = pytest.mark.slow

SMALL = {"epochs": 1, "batch_size": 8, "model.tensor_width": 8, "min_epoch_steps": 0}
INTERVAL_S = 200 * 8 * 3
"""200 steps of one encoder."""


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_data(tmp_path_factory.mktemp("data"), 100)


@pytest.fixture
def clock():
    with counting_clock() as counting:
        counting.save_s = lambda _: 1e6
        yield counting


def train(data, out, method, settings, **options):
    config = gb.recipes.features().with_settings(SMALL | settings)
    runner = gb.Runner(data=gb.load_run_data(data, config), config=config, data_path=data, **options)
    return runner.run(gb.RunSpec(method=method, seed=0), str(out))


@pytest.mark.parametrize(
    ("flags", "save_s", "steps", "line"),
    [
        ("", 1.0, [200, 400], None),
        ("", 1.5 * INTERVAL_S / 19, [400], "a failure can cost about"),
        ("--checkpoint-every 200", INTERVAL_S / 10, [200, 400], None),
        ("--checkpoint-every 200", INTERVAL_S / 3, [200, 400], "% of the time with --checkpoint-every 200"),
    ],
)
def test_only_slow_saves_at_the_default_interval_become_rarer(
    data, tmp_path, clock, capsys, flags, save_s, steps, line
):
    clock.save_s = lambda _: save_s
    command = f"train features --data {data} --out {tmp_path} --method uni:a --in-process --batch-size 8"
    assert main(f"{command} --epochs 1 --min-epoch-steps 410 {flags}".split()) == 0
    assert [save.run for save in clock.saves] == [[0, 0], *([0, step] for step in steps), [1, 0]]
    printed = "".join(capsys.readouterr())
    assert printed.count("--checkpoint-every") == bool(line)
    assert (line or "") in printed


@pytest.mark.parametrize(
    ("method", "every", "advice"),
    [
        ("uni:a", 1000, None),
        ("uni:a", 0, None),
        ("uni:a", 2, "raise it, leave it out, or use faster storage"),
        ("online", 1000, "leave it out, or use faster storage"),
    ],
)
def test_the_warning_advises_only_what_avoids_a_save(data, tmp_path, clock, caplog, method, every, advice):
    """Epochs have 8 steps. Only those of probes may go unsaved, and only without the flag."""
    train(data, tmp_path, method, PROBES, compute=gb.ComputeConfig(checkpoint_every=every))
    warnings = [line.partition("; ")[2] for line in caplog.messages if "--checkpoint-every" in line]
    assert warnings == ([advice] if advice else [])


def test_an_explicit_default_reaches_printed_commands():
    computes = [gb.ComputeConfig(), gb.ComputeConfig(checkpoint_every=200)]
    assert [*map(compute_flags, computes)] == [[], ["--checkpoint-every", "200"]]


PROBES = {"epochs": 4, "blend.first_epochs": 4, "blend.holdout_share": 0.2}


@pytest.mark.parametrize(("compute", "epochs"), [({}, [1]), ({"checkpoint_every": 200}, [1, 2, 3])])
def test_epochs_of_probes_may_go_unsaved_but_not_those_of_the_run(data, tmp_path, clock, compute, epochs):
    train(data, tmp_path, "online", PROBES, compute=gb.ComputeConfig(**compute))
    assert [save.probes[0] for save in clock.saves if save.probes] == epochs
    assert [save.run[0] for save in clock.saves if not save.probes] == [0, 1, 2, 3, 4]


def test_a_request_to_stop_is_saved_at_once(data, tmp_path, clock, monkeypatch):
    monkeypatch.setattr(termination, "_requested_s", None)
    with after_update(3, lambda _: termination.request_stop())[0], pytest.raises(termination.RunStoppedError):
        train(data, tmp_path, "uni:a", {})
    assert clock.saves[-1].run == [0, 3]


def test_divergence_is_found_as_early_as_with_quick_saves(data, tmp_path, clock):
    hook, updates = after_update(210, lambda optimizer: optimizer.param_groups[0]["params"][0].data.fill_(torch.nan))
    with hook:
        train(data, tmp_path, "uni:a", {"min_epoch_steps": 900}, compute=gb.ComputeConfig(log_every=10_000))
    assert (len(updates), len(clock.saves)) == (400, 1)


def train_until_killed(data, out, kill_after):
    """Only the clock of worker 0 sees slow saves."""
    with counting_clock() as clock, after_update(kill_after, lambda _: os.kill(os.getpid(), signal.SIGKILL))[0]:
        clock.save_s = lambda _: 1e6 * (out.name == "slow")
        train(data, out, "online", PROBES)


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.release)])
def test_a_run_that_is_killed_between_rare_saves_ends_with_the_same_bits(data, tmp_path, workers):
    def run(name, kill_after=None):
        return run_on_workers(workers, train_until_killed, data, tmp_path / name, kill_after)

    assert run("quick") == {0}
    assert -signal.SIGKILL in run("slow", kill_after=3 * 22)  # Three probes, and 7 or 8 steps in an epoch.
    assert "probes 1 of 4 epochs" in saved_position(f"{tmp_path}/slow/state")
    assert run("slow") == {0}
    assert_same_run(tmp_path / "slow", tmp_path / "quick")
    first, *_, last = history_of(tmp_path / "slow")
    assert all(last.train[head].loss_nats < first.train[head].loss_nats for head, w in last.weights.items() if w)


def test_a_resumed_run_frees_its_checkpoint(data, tmp_path, monkeypatch):
    stop_before(lambda: train(data, tmp_path, "online", PROBES), f"weights: {SAVED}")
    newest = CheckpointManager.newest
    loaded = []
    alive = []

    def load(self):
        state = newest(self)
        loaded.extend(
            weakref.ref(each) for name in state if name.endswith("parameters") for each in state[name].values()
        )
        return state

    def count(_):
        gc.collect()
        alive.append(sum(each() is not None for each in loaded))

    monkeypatch.setattr(CheckpointManager, "newest", load)
    train(data, tmp_path, "online", PROBES, after_epoch=count)
    assert (len(loaded) > 0, alive) == (True, [0] * 4)
