"""The predicted cost of a run, in branch epochs and in time, is its actual cost."""

from dataclasses import replace
from itertools import pairwise

import pytest

from gblend.config import BlendConfig
from gblend.methods import RunSpec
from gblend.process.durations import LINE_EVERY_S, duration_text
from gblend.runs import runner
from gblend.runs.progress import ProgressReporter, branch_epochs
from gblend.runs.runner import Runner
from gblend.storage.documents import read_json, read_lines
from tests.support.interrupted_runs import stop_before
from tests.support.tiny import tiny_config, tiny_data

BLEND = BlendConfig(first_epochs=2, next_epochs=1, refit_epochs=1)
STEP_S = 29.0
"""Seconds per step of the whole model. A log line is due after two of them."""

OF_A_RUN = 3 * 3
"""Steps of three epochs of 18 clips."""


def lines_of(
    directory, monkeypatch, method: str = "online", step=None, **blend
) -> tuple[list[tuple[float, str]], float]:
    """Return the log lines of a run, each with the number of steps finished by then, and the total number of steps.

    The clock moves only with the steps, which take `STEP_S` each.
    """
    done, lines = [0.0], []

    class Steady(ProgressReporter):
        def count_step(self, status) -> None:
            done[0] += status.step_cost
            super().count_step(status)

    monkeypatch.setattr(runner, "ProgressReporter", lambda **given: Steady(**given, clock=lambda: STEP_S * done[0]))
    data = replace(tiny_data(train=18), modalities=("rgb", "logmel"), probe_part=list(range(12)))
    run = Runner(
        data=data,
        config=tiny_config(blend=replace(BLEND, **blend)),
        data_path="memory",
        say=lambda line: lines.append((done[0], line)),
        step=None if step is None else lambda share, where: step(done[0], share, where),
    )
    run.run(RunSpec(method=method, seed=0), str(directory))
    return lines, done[0]


def assert_right(lines: list[tuple[float, str]], total: float) -> None:
    """Check that every line, except those before the second step, predicts the time that the rest of the run took."""
    reports = [(done, line) for done, line in lines if line.endswith("left")]
    assert len(reports) > 3
    for done, line in reports:
        assert line.endswith(f", about {duration_text(STEP_S * (total - done))} left"), (done, line)


@pytest.mark.slow
@pytest.mark.parametrize("probes", ["shared", "sequential"])
def test_the_time_left_is_the_time_of_the_remaining_steps(tmp_path, monkeypatch, probes):
    lines, total = lines_of(tmp_path, monkeypatch, probes=probes)
    assert total == pytest.approx(OF_A_RUN + 2 * 3 * 2 + 3 / 3)  # two steps an epoch of probes, three of the refit
    assert_right(lines, total)


@pytest.mark.parametrize("probes", ["shared", "sequential"])
def test_a_progress_bar_gets_the_finished_share_instead_of_log_lines(tmp_path, monkeypatch, probes):
    updates: list[tuple[float, float, str]] = []
    lines, total = lines_of(tmp_path, monkeypatch, step=lambda *step: updates.append(step), probes=probes)
    assert not [line for _, line in lines if line.endswith("left")]
    assert [share for _, share, _ in updates] == pytest.approx([done / total for done, _, _ in updates])
    assert len(updates) > OF_A_RUN
    assert updates[-1][1] == pytest.approx(1.0)
    assert updates[-1][2].startswith("online seed 0: 3 of 3 epochs, new fused head")


@pytest.mark.parametrize(
    ("first", "reuse", "epochs"), [(1, "none", 2), (1, "offline", 2), (3, "none", 3), (3, "offline", 0)]
)
def test_branch_epochs_count_stale_probes(first, reuse, epochs):
    """The run has super-epochs of 1, 1 and 1 epochs, of which the last starts no probes, or a single one of 3."""
    blend = BlendConfig(first_epochs=first, next_epochs=1, staleness=1, reuse=reuse)
    assert branch_epochs("online", tiny_config(blend=blend), modalities=2) == 3 + 3 * epochs


def test_the_time_left_is_right_with_stale_probes(tmp_path, monkeypatch):
    lines, total = lines_of(tmp_path, monkeypatch, first_epochs=1, staleness=1)
    assert total == pytest.approx(OF_A_RUN + 2 * 2 * 2 + 3 / 3)
    assert_right(lines, total)
    assert read_json(str(tmp_path / "result.json"))["branch_epochs"] == pytest.approx(3 + 3 * 2 * 12 / 18)


def test_log_lines_about_the_progress_come_now_and_then(tmp_path, monkeypatch):
    lines, _ = lines_of(tmp_path, monkeypatch, method="equal")
    times = [done for done, line in lines]
    assert times[0] == 2
    assert all(STEP_S * (b - a) >= LINE_EVERY_S for a, b in pairwise(times))
    assert lines[1][1] == "equal seed 0: 1 of 3 epochs and 1 step (3 an epoch), about 3 min left"


def test_the_cost_of_probes_is_logged_before_they_start(tmp_path, monkeypatch):
    lines, _ = lines_of(tmp_path, monkeypatch)
    announced = [(done, line) for done, line in lines if "for weights" in line]
    # Three branches on two thirds of the clips: before the first step, and after four steps of probes and six.
    first = "epochs 1 to 2 for weights: 3 branches, 4 branch epochs"
    second = "epoch 3 for weights: 3 branches, 2 branch epochs, about 116 s"
    assert announced == [
        (0.0, f"online seed 0: probes {first}"),
        (14.0, f"online seed 0: probes {second}"),
    ]


def test_the_log_has_the_loss_weights_that_each_super_epoch_was_trained_with(tmp_path, monkeypatch):
    lines, _ = lines_of(tmp_path, monkeypatch)
    history = read_lines(str(tmp_path / "history.jsonl"))
    text = "online seed 0: loss weights of {}: rgb {rgb:.2f}, logmel {logmel:.2f}, fused {fused:.2f}"
    assert [line for _, line in lines if "loss weights of" in line] == [
        text.format("epochs 1 to 2", **history[1]["weights"]),
        text.format("epoch 3", **history[3]["weights"]),
    ]


def test_a_resumed_run_counts_only_its_remaining_steps(tmp_path, monkeypatch):
    stop_before(lambda: lines_of(tmp_path, monkeypatch), "epochs: step", times=4)
    lines, total = lines_of(tmp_path, monkeypatch)
    assert total == pytest.approx(6 + 2 * 2 + 1)  # two epochs, the probes of one and the refit
    assert "goes on: 1 of 3 epochs" in lines[0][1]
    assert_right(lines, total)
