"""The dry run of a long job on GPUs tries compiling, and a real one names it. No test here needs a compiler."""

import json
import logging
import os
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from gblend.networks.resnet import Trunk
from gblend.process.durations import Rate
from gblend.workers.compile_hint import CompileHint, may_gain_by_compiling
from tests.support.noisy_dataset import CONFIG as NOISY_CONFIG, write_noisy

HERE = gb.ComputeConfig(in_process=True)
CONFIG = NOISY_CONFIG.with_settings({"modalities": ("rgb", "logmel"), "epochs": 1000, "blend.refit_epochs": 0})
STEPS = 3 * 1000
"""Of the real run: 18 of the 24 training clips are not held out, and a batch has 6."""
COMPILE_S = 100.0


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_noisy(tmp_path_factory.mktemp("compiled") / "data")


@pytest.fixture
def as_on_a_gpu(monkeypatch):
    def may_gain(plans, compute):
        return may_gain_by_compiling(plans, replace(compute, gpus_per_worker=1.0))

    monkeypatch.setattr("gblend.dry_run.job.may_gain_by_compiling", may_gain)
    monkeypatch.setattr("gblend.workers.train_runs.may_gain_by_compiling", may_gain)


@pytest.fixture
def compiler(monkeypatch, as_on_a_gpu):
    """Replace the compiler and the clocks: an eager trunk takes 10 s in a step, and a compiled one ``step_s``."""
    state = SimpleNamespace(now_s=0.0, step_s=5.0, factor=1.0, known=set())
    forward = Trunk.forward

    def eager(trunk, x):
        state.now_s += 10.0 * torch.is_grad_enabled()
        return forward(trunk, x)

    def compiled(trunk, x):
        state.now_s += state.step_s if x.ndim in state.known else COMPILE_S
        state.known.add(x.ndim)
        return state.factor * forward(trunk, x)

    monkeypatch.setattr(Trunk, "forward", eager)
    monkeypatch.setattr("gblend.networks.compiling._compiled_trunk", lambda: compiled)
    clock = SimpleNamespace(perf_counter=lambda: state.now_s, monotonic=lambda: state.now_s)
    for module in ("training.step_trace", "dry_run.hardware"):
        monkeypatch.setattr(f"gblend.{module}.time", clock)
    return state


def dry_run(data, out, compute=HERE, config=CONFIG):
    return gb.fit(data, config, method="uni:rgb", out=out, compute=compute, dry_run=True)


@pytest.mark.slow
@pytest.mark.parametrize(("step_s", "is_advised"), [(5.0, True), (9.5, False), (12.0, False)])
def test_the_flag_is_advised_if_it_saves_a_tenth(data, tmp_path, compiler, step_s, is_advised):
    compiler.step_s = step_s
    estimate = dry_run(data, tmp_path)
    assert estimate.methods[0].seconds == pytest.approx(10.0 * STEPS, rel=0.01)
    assert estimate.compiled.seconds - estimate.seconds == pytest.approx((step_s - 10.0) * STEPS + COMPILE_S, rel=1e-3)
    assert (estimate.compiled.windows_per_s, estimate.compiled.compile_s) == pytest.approx((6 / step_s, COMPILE_S))
    assert estimate.to_json()["compiled"]["is_advised"] == ("add --compile inductor" in str(estimate)) == is_advised
    assert f"{6 / step_s:.1f} windows/s in place of 0.6" in str(estimate)
    assert not [*tmp_path.iterdir()]


@pytest.mark.slow
@pytest.mark.parametrize(("factor", "cause"), [(-20.0, "in the first step, the loss of rgb is"), (torch.nan, "is nan")])
def test_a_wrong_loss_costs_one_line(data, tmp_path, compiler, factor, cause):
    compiler.factor = factor
    estimate = dry_run(data, tmp_path)
    assert estimate.compiled is None
    assert cause in str(estimate).splitlines()[-1]
    assert "--compile" not in str(estimate)


@pytest.mark.release
def test_so_does_a_crash_of_the_worker(data, tmp_path, monkeypatch, as_on_a_gpu, lines):
    script = tmp_path / "g++"
    script.write_text("#!/bin/sh\nkill -SEGV $PPID\n")
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")  # A running fork server has read CXX already.
    monkeypatch.setenv("TORCHINDUCTOR_CACHE_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr("gblend.dry_run.job.LONG_JOB_S", 0.0)
    estimate = dry_run(data, tmp_path / "run", gb.ComputeConfig())
    assert (estimate.compiled, len(estimate.methods)) == (None, 1)
    assert "compiling: its process ended by SIGSEGV" in str(estimate).splitlines()[-1]
    assert sum("compiling the encoders" in line for line in lines) == 1


@pytest.mark.slow
def test_the_time_to_compile_counts_once_and_for_no_method(data, tmp_path, compiler):
    compute = replace(HERE, compile="inductor")
    config = CONFIG.with_settings({"missing": "drop", "epochs": 10})
    methods = ["uni:rgb", "uni:logmel", "naive"]
    estimate = gb.compare(data, config, methods=methods, seeds=[0, 1], out=tmp_path, compute=compute, dry_run=True)
    assert [row.seconds for row in estimate.methods] == pytest.approx(
        [300.0, 300.0, 600.0], rel=0.05
    )  # Batches differ by a clip.
    assert estimate.seconds == pytest.approx(sum(row.seconds for row in estimate.methods) + 2 * COMPILE_S, rel=0.03)
    assert estimate.compiled is None


@pytest.mark.parametrize(
    ("compute", "settings"),
    [
        (replace(HERE, keep=("compile",)), {}),
        (HERE, {"epochs": 200}),
        (HERE, {"batch_norm": "sync"}),
        (HERE, {"model.encoders.logmel": "tests.gblend.networks.test_compiling:Small"}),
    ],
    ids=["kept", "short", "synchronized", "custom"],
)
def test_other_jobs_are_not_tried_compiled(data, tmp_path, compiler, compute, settings):
    estimate = dry_run(data, tmp_path, compute, CONFIG.with_settings(settings))
    assert (estimate.compiled, compiler.known) == (None, set())


def test_nor_is_a_job_on_cpus(data, tmp_path, compiler, monkeypatch):
    monkeypatch.setattr("gblend.dry_run.job.may_gain_by_compiling", may_gain_by_compiling)
    assert (dry_run(data, tmp_path).compiled, compiler.known) == (None, set())


def test_nor_a_command_that_names_the_default(data, tmp_path, compiler, capsys):
    (tmp_path / "config.json").write_text(json.dumps(CONFIG.to_json()))
    command = f"train {tmp_path}/config.json --data {data} --out {tmp_path}/run --in-process --dry-run --compile=none"
    assert main(command.split()) == 0
    assert "Compil" not in capsys.readouterr().out
    assert not compiler.known


@pytest.mark.parametrize(("total_s", "first_share", "count"), [(8000, 0.0, 1), (6000, 0.0, 0), (8000, 0.5, 0)])
def test_a_real_job_with_over_two_hours_left_names_the_dry_run_once(total_s, first_share, count, caplog):
    now = SimpleNamespace(s=0.0)
    hint = CompileHint(is_wanted=True, rate=Rate(clock=lambda: now.s, skips_start=True))
    with caplog.at_level(logging.INFO, "gblend"):
        hint.update(0.0)
        for second in range(1, 1000):
            now.s = second + min(second, 5) + 600.0  # The workers start slowly, and so do the steps.
            hint.update(first_share + second / total_s)
    assert sum("--dry-run" in message for message in caplog.messages) == count


@pytest.mark.parametrize("compute", [HERE, pytest.param(gb.ComputeConfig(), marks=pytest.mark.release)])
def test_training_follows_its_progress_for_that(data, tmp_path, monkeypatch, as_on_a_gpu, lines, compute):
    for name in ("LONG_JOB_S", "MIN_OBSERVED_S"):
        monkeypatch.setattr(f"gblend.workers.compile_hint.{name}", 0.0)
    config = CONFIG.with_settings({"epochs": 4 if compute.in_process else 200})
    gb.fit(data, config, method="uni:logmel", out=tmp_path, compute=compute)
    assert sum("--dry-run" in line for line in lines) == 1
