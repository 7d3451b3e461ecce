"""What a run records of its steps, and that this changes nothing."""

import statistics
import time
from collections import defaultdict
from types import SimpleNamespace

import fsspec
import pytest
import torch
import torch.nn.functional as F
from fsspec.implementations.memory import MemoryFileSystem
from torch.optim.optimizer import register_optimizer_step_post_hook

import gblend as gb
from gblend.jobs.cli import main
from gblend.runs.step_log import StepLog, read_steps
from gblend.runs.tracking.loggers import RunLog
from tests.support.feature_tables import noisy_vectors, write_features
from tests.support.interrupted_runs import assert_same_run, stop_before
from tests.support.synthetic import step_line

CONFIG = gb.recipes.features().with_settings(
    {"epochs": 3, "min_epoch_steps": 0, "batch_size": 20, "model.tensor_width": 16}
)
"""Six steps in an epoch."""


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("data"), {name: noisy_vectors(8, seed=ord(name)) for name in "ab"})


def fit(data, out, config=CONFIG, method="equal", **compute):
    gb.fit(data, config, method=method, out=out, compute=gb.ComputeConfig(in_process=True, **compute))
    return read_steps(str(out))


SEEN = defaultdict(list)


class Watch(gb.StepHook):
    def after_forward(self, forward):
        SEEN["loss"].append(F.cross_entropy(forward.logits["b"], forward.label).item())
        SEEN["rate"].append(forward.step.optimizer.param_groups[0]["lr"])

    def after_backward(self, model, batch, noise):
        SEEN["norm"].append(torch.cat([each.grad.flatten() for each in model.encoders["a"].parameters()]).norm().item())


class Watched(gb.Method):
    def step_hooks(self, model, config, runs):
        SEEN.clear()
        return [Watch()]


def test_a_record_has_the_losses_and_the_unclipped_gradients_that_a_hook_sees(data, tmp_path):
    config = CONFIG.with_settings({"micro_batches": 2, "optim.clip_norm": 0.01})
    records = fit(data, tmp_path, config, Watched, log_every=4)
    assert [record.step for record in records] == [4, 8, 12, 16, 18]
    for start, record in zip(range(0, 18, 4), records, strict=True):
        assert record.loss["b"] == pytest.approx(statistics.mean(SEEN["loss"][2 * start : 2 * record.step]), rel=1e-4)
        assert record.gradient_norm["a"] == pytest.approx(SEEN["norm"][record.step - 1], rel=1e-4)
        assert record.learning_rate == SEEN["rate"][2 * record.step - 1]
    assert records[-1].loss["fused"] < records[0].loss["fused"]


def test_logging_changes_no_bit_and_a_resumed_run_has_every_step_once(data, tmp_path, monkeypatch, lines):
    monkeypatch.setattr("gblend.runs.progress.LINE_EVERY_S", 0.0)
    fit(data, tmp_path / "rarely", method="online", log_every=1000)
    stop_before(lambda: fit(data, tmp_path / "always", method="online", log_every=1), "epochs: step", times=10)
    records = fit(data, tmp_path / "always", method="online", log_every=1)
    assert_same_run(tmp_path / "always", tmp_path / "rarely")
    assert [(record.step, record.stage) for record in records] == [*enumerate(["probes"] * 18 + ["epochs"] * 18, 1)]
    assert all(seconds > 0 for seconds in records[-1].seconds.values())
    assert any(f"fused loss {records[-1].loss['fused']:.3g}, " in line and "clips/s" in line for line in lines)


@pytest.mark.parametrize(("latency_s", "is_waiting"), [(0.0, False), (1000.0, True)])
@pytest.mark.slow
def test_the_waiting_for_a_slow_store_is_seen(latency_s, is_waiting, data, tmp_path, monkeypatch):
    """Requests and optimizer steps advance the clock, so the speed of the machine plays no part."""
    url, delays_s, cat_file = f"memory:/{tmp_path}/data", [], MemoryFileSystem.cat_file
    fsspec.filesystem("memory").put(data.path, url, recursive=True)
    monkeypatch.setattr(
        MemoryFileSystem, "cat_file", lambda *given, **named: delays_s.append(latency_s) or cat_file(*given, **named)
    )
    monkeypatch.setattr(
        "gblend.training.step_trace.time", SimpleNamespace(perf_counter=lambda: time.perf_counter() + sum(delays_s))
    )
    config = CONFIG.with_settings({"batch_size": 120})  # One batch, so nothing is read ahead.
    with register_optimizer_step_post_hook(lambda *_: delays_s.append(100.0)):
        (record,) = fit(url, tmp_path / "run", config, memory_gib=0, cache_gib=1e-5, cache_dir=str(tmp_path / "cache"))
    assert record.waiting_fraction > 0.9 if is_waiting else record.waiting_fraction < 0.1


@pytest.mark.parametrize(
    ("fractions", "gpu_memory_bytes", "warnings"),
    [([0.3] * 12, 2**30, 1), ([0.9, 0.1, 0.1, 0.1] * 3, 2**30, 0), ([0.9] * 12, None, 0)],
    ids=["idle GPU", "starts of epochs", "CPU"],
)
def test_only_a_gpu_that_keeps_waiting_gets_advice_once(fractions, gpu_memory_bytes, warnings, tmp_path, lines):
    compute = gb.ComputeConfig(loader_processes=3)
    log = StepLog(str(tmp_path), steps=0, trackers=RunLog(open_service={}), compute=compute, title="run")
    for fraction in fractions:
        log.add(step_line(waiting_fraction=fraction, gpu_memory_bytes=gpu_memory_bytes))
    assert ["30 % of the time" in line and "--loader-processes 6" in line for line in lines] == [True] * warnings


@pytest.mark.release
def test_the_report_has_the_steps_of_a_run_before_and_after_its_end(data, tmp_path):
    def page(directory):
        assert main(["report", str(directory), "--out", str(tmp_path / "page.html")]) == 0
        return (tmp_path / "page.html").read_text()

    run = tmp_path / "runs/<b>"
    stop_before(lambda: fit(data, run, log_every=2), "epochs: step", times=10)
    assert all("Steps of &lt;b&gt; (unfinished)" in page(directory) for directory in (run, tmp_path))
    fit(data, tmp_path / "runs/naive-s0", method="naive")
    assert "Steps of &lt;b&gt; (unfinished)" in page(tmp_path)
    (run / "steps.jsonl").write_text('{"step": 2, "sta')
    fit(data, run, log_every=2)
    finished = page(run)
    assert all(text in finished for text in ("gradient norm by step", "Where the time goes", "Steps of &lt;b&gt;<"))
