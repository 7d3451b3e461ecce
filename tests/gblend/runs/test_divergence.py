"""A run whose parameters are no longer finite ends soon, and keeps what it had."""

import math
import os
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

import gblend as gb
from gblend.runs.saver import RunSaver
from gblend.runs.step_log import read_steps
from tests.support.feature_tables import noisy_vectors, write_features
from tests.support.tiny import tiny_config
from tests.support.trackers import curves_at, use_trackers
from tests.support.trained_runs import history_of, parameters, train_run

CONFIG = gb.recipes.features().with_settings(
    {
        "epochs": 9,
        "min_epoch_steps": 24,
        "batch_size": 20,
        "model.tensor_width": 16,
        "optim.schedule": "constant",
        "optim.learning_rate": 0.01,
    }
)
TOO_FAST = {"optim.name": "sgd", "optim.learning_rate": 1e9}
HERE = gb.ComputeConfig(in_process=True, log_every=5)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("data"), {name: noisy_vectors(8, seed=ord(name)) for name in "ab"})


class Spoil(gb.StepHook):
    """Makes the loss of step 50 NaN, the second one of the third epoch."""

    def __init__(self, head):
        self.head = head

    def after_forward(self, forward):
        is_due = (forward.step.epoch, forward.step.number) == (2, 1)
        return math.nan * forward.logits[self.head].mean() if is_due else 0.0


@dataclass(frozen=True)
class Spoiled(gb.Method):
    head: str = "fused"

    def build_model(self, joint):
        joint.detached = self.head != "fused"  # Otherwise NaN reaches all encoders through the fused head.
        return joint

    def step_hooks(self, model, config, runs):
        return [Spoil(self.head)]


def test_a_run_ends_within_a_record_of_its_divergence_and_keeps_its_last_checkpoint(data, tmp_path, caplog):
    for _ in range(2):
        with pytest.raises(gb.InputError, match=r"not numbers after epoch 3; lower --optim.learning-rate"):
            gb.fit(data, CONFIG, method=Spoiled, out=tmp_path / "run", compute=HERE)
        assert 50 <= read_steps(f"{tmp_path}/run")[-1].step <= 55
    assert "last_finite.pt" in caplog.text
    assert "check the labels" not in caplog.text
    gb.fit(data, CONFIG.with_settings({"epochs": 2}), method=Spoiled, out=tmp_path / "short", compute=HERE)
    kept = torch.load(tmp_path / "run/last_finite.pt", weights_only=True)
    torch.testing.assert_close(kept, dict(parameters(tmp_path / "short")), rtol=0, atol=0)


@contextmanager
def spoiled_step(number, *, tensors=None):
    """One optimizer step leaves NaN in some parameters, as a fault of a GPU may. Yields a list of all steps."""
    steps = []

    def spoil(optimizer, *_):
        steps.append(optimizer)
        for parameter in [each for group in optimizer.param_groups for each in group["params"]][:tensors]:
            parameter.data.mul_(math.nan if len(steps) == number else 1)

    with register_optimizer_step_post_hook(spoil):
        yield steps


@pytest.mark.parametrize(("settings", "tensors"), [({}, None), ({}, 1), ({"patience": 5}, None)])
@pytest.mark.slow
def test_after_a_passing_fault_the_same_call_gives_the_undisturbed_run(settings, tensors, data, tmp_path):
    """With one spoiled tensor, the run saves once more before the fused head has spread NaN to all branches."""
    fit = partial(
        gb.fit, data, CONFIG.with_settings({"epochs": 4, **settings}), compute=replace(HERE, checkpoint_every=7)
    )
    with spoiled_step(55, tensors=tensors), suppress(gb.InputError):
        fit(out=tmp_path / "run")
    assert history_of(tmp_path / "run")[-1].epoch == 3
    with spoiled_step(None) as steps:
        fit(out=tmp_path / "run")
    fit(out=tmp_path / "whole")
    assert len(steps) == 2 * 24
    torch.testing.assert_close(parameters(tmp_path / "run"), parameters(tmp_path / "whole"), rtol=0, atol=0)
    assert history_of(tmp_path / "run") == history_of(tmp_path / "whole")
    assert {*os.listdir(tmp_path / "run")} == {*os.listdir(tmp_path / "whole")}


def last_points(tracker, run):
    """Return the last value that a tracker got at every position of a curve, and the last final scores."""
    curves = curves_at(tracker, run)
    return {
        name: dict(points[-1:] if name.startswith("final/") else points)
        for name, points in curves.items()
        if not name.endswith(("_per_s", "_fraction"))
    }


@pytest.mark.release
@pytest.mark.parametrize(("method", "step"), [("equal", 30), ("equal", 55), ("ensemble", 30)])
def test_after_a_passing_fault_the_trackers_get_the_undisturbed_curves(method, step, data, tmp_path, monkeypatch):
    use_trackers(monkeypatch, tmp_path)
    compute = replace(HERE, log=("tensorboard", "mlflow", "wandb"), log_every=6)
    fit = partial(gb.fit, data, CONFIG.with_settings({"epochs": 3}), method=method, compute=compute)
    with spoiled_step(step), suppress(gb.InputError):
        fit(out=tmp_path / "run")
    again, whole = fit(out=tmp_path / "run"), fit(out=tmp_path / "whole")
    for tracker in compute.log:
        assert last_points(tracker, again.path) == last_points(tracker, whole.path), tracker


def test_a_diverged_model_that_was_used_early_is_not_taken_for_that_of_the_next_attempt(data, tmp_path):
    """After one spoiled tensor, the run saves once more, at the end of the second epoch."""
    fit = partial(gb.fit, data, CONFIG.with_settings({"epochs": 3}), out=tmp_path, compute=HERE)
    used, save = [], RunSaver.save

    def save_and_use(saver, run):
        save(saver, run)
        if run.train_state.epoch in (1, 2):
            model = parameters(Path(gb.load_run(tmp_path, unfinished=True).path))
            used.append(all(values.isfinite().all() for values in model.values()))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RunSaver, "save", save_and_use)
        with spoiled_step(48, tensors=1), pytest.raises(gb.InputError, match="the same command continues"):
            fit()
        first = (tmp_path / "epochs/1/result.json").stat().st_mtime_ns
        fit()
    assert used == [True, False, True]
    assert (tmp_path / "epochs/1/result.json").stat().st_mtime_ns == first


@pytest.mark.slow
def test_an_ensemble_follows_its_recovered_run(data, tmp_path, lines):
    compare = partial(
        gb.compare, data, CONFIG.with_settings({"epochs": 2}), methods=["ensemble"], seeds=[0], compute=HERE
    )
    with spoiled_step(30):
        compare(out=tmp_path / "out")
    assert any("uni:a seed 0: it has diverged" in line for line in lines)
    again, whole = ([run.scores for run in compare(out=tmp_path / name).runs] for name in ("out", "whole"))
    assert again == whole


def test_with_patience_it_keeps_its_best_epoch(data, tmp_path):
    config = CONFIG.with_settings({"patience": 5, "blend.refit_epochs": 1})
    assert gb.fit(data, config, method=Spoiled, out=tmp_path, compute=HERE).scores["test"] > 0.6
    assert history_of(tmp_path)[-1].epoch == 3


def test_a_run_with_one_finite_branch_continues(data, tmp_path):
    gb.fit(data, CONFIG, method=Spoiled("a"), out=tmp_path, compute=HERE)
    last = history_of(tmp_path)[-1]
    assert (last.epoch, math.isnan(last.heldout["a"].loss_nats), last.heldout["b"].value > 0.6) == (9, True, True)


def test_a_comparison_continues_with_its_other_runs_and_probes_end_too(data, tmp_path):
    methods = ["online(optim.name='sgd',learning_rate=1e9)", "equal"]
    diverged, equal, _ = gb.compare(data, CONFIG, methods=methods, seeds=[0], out=tmp_path, compute=HERE).runs
    assert read_steps(diverged.path)[-1].step <= 20
    assert equal.scores["test"] > 0.6


@pytest.mark.release
def test_two_workers_end_together(data, tmp_path, ray_session):
    with pytest.raises(gb.InputError, match="not numbers after epoch 1"):
        gb.fit(data, CONFIG.with_settings(TOO_FAST), out=tmp_path, compute=gb.ComputeConfig(workers=2, log_every=5))
    assert read_steps(str(tmp_path))[-1].step <= 10
    assert all(
        values.isfinite().all() for values in torch.load(tmp_path / "last_finite.pt", weights_only=True).values()
    )


@pytest.mark.parametrize("rate", [1e3, 1e5])
def test_the_kept_checkpoint_has_finite_statistics_of_batch_norm(rate, tmp_path):
    config = tiny_config(epochs=9).with_settings({"optim.learning_rate": rate, "optim.schedule": "constant"})
    train_run(tmp_path, "equal", config=config)
    assert all(
        values.isfinite().all() for values in torch.load(tmp_path / "last_finite.pt", weights_only=True).values()
    )


def two_rates(draw, config, heads):
    return gb.TrialConfig(method="equal", settings=TOO_FAST if draw.choice("diverges", (0, 1)) else {})


@pytest.mark.release
def test_a_search_names_the_cause_and_continues_with_its_other_trials(data, tmp_path, ray_session, lines, capsys):
    config, compute = CONFIG.with_settings({"epochs": 2}), gb.ComputeConfig(workers=2)
    gb.tune(data, config, out=tmp_path, space=two_rates, num_samples=2, final_seeds=[1], compute=compute)
    assert not any("new worker" in line for line in lines)
    assert "Last result" not in capsys.readouterr().out
    assert any("failed" in line and "diverged in epoch 1, with optim.learning_rate 1e+09" in line for line in lines)
    assert gb.load_run(tmp_path).scores["test"] > 0.6


@pytest.mark.guarantee("own-files")
def test_files_of_the_user_outlast_a_recovery_and_the_end_of_the_run(data, tmp_path):
    fit = partial(gb.fit, data, CONFIG.with_settings({"epochs": 2}), out=tmp_path, compute=HERE)
    with spoiled_step(30), pytest.raises(gb.InputError, match="the same command continues"):
        fit()
    (tmp_path / "evaluation").mkdir()
    own = {tmp_path / folder / "notes.json" for folder in ("state", "state/finite", "evaluation")}
    for file in (*own, tmp_path / "evaluation/test-10xcentre.json"):
        file.touch()
    assert fit().scores["test"] > 0.6
    assert {*tmp_path.glob("*/**/*.*")} == own
