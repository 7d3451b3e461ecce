"""``blend.track_since`` and ``blend.encoder_rates``, and their name ``probe-free``."""

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.config.settings import setting_of, to_flags
from gblend.jobs.cli import main
from gblend.networks.make_model import make_model
from gblend.schedule import encoder_rate_factors
from tests.support.interrupted_runs import assert_same_run, stop_repeatedly
from tests.support.tiny import tiny_config, tiny_data
from tests.support.trained_runs import (
    assert_same_parameters,
    estimates_of,
    history_of,
    parameters,
    start_on_v,
    train_run,
)

WEIGHTED = {"blend.encoder_rates": "weighted"}
BOTH = {"blend.first_epochs": 1, "blend.next_epochs": 1, "blend.track_since": "start", **WEIGHTED}


def test_g_is_taken_since_the_start(tmp_path):
    train_run(tmp_path, "tracked", config=tiny_config(epochs=4).with_settings(BOTH))
    losses = [record.heldout["rgb"].loss_nats for record in history_of(tmp_path)]
    losses[0] = start_on_v(history_of(tmp_path)[0], "rgb")
    gains = [record.generalization[record.heads.index("rgb")] for record in estimates_of(tmp_path)]
    assert gains == pytest.approx([losses[0] - loss for loss in losses[1:4]])


@pytest.mark.parametrize("optimizer", ["sgd", "adamw"])
def test_the_step_of_an_encoder_shrinks_with_its_weight_and_that_of_a_head_does_not(tmp_path, optimizer):
    data, settings = tiny_data(), {"optim.name": optimizer, "blend.fixed_weights": (0.4, 0.1, 0.0, 0.5)}
    one_step = tiny_config(epochs=1, batch_size=len(data.train)).with_settings(settings)
    train_run(tmp_path / "plain", "fixed", config=one_step)
    train_run(tmp_path / "weighted", "fixed", config=one_step.with_settings(WEIGHTED))
    plain, weighted = parameters(tmp_path / "plain"), parameters(tmp_path / "weighted")
    factors = dict(zip(data.modalities, (1.0, 0.25, 0.02), strict=True))
    for name, start in make_model(data.modalities, data.classes, one_step.model, seed=0).named_parameters():
        factor = factors[name.split(".")[1]] if name.startswith("encoders.") else 1.0
        # Parameters of size 1 are rounded by 1e-7 in each operation.
        torch.testing.assert_close(weighted[name] - start, factor * (plain[name] - start), atol=1e-6, rtol=0)
    assert not all(torch.allclose(plain[name], weighted[name]) for name in plain)


def test_the_weights_of_all_tasks_count():
    weights = {"verb/rgb": 0.5, "verb/flow": 0.0, "noun/rgb": 0.25, "noun/flow": 0.375, "noun/fused": 0.375}
    assert encoder_rate_factors(weights, ["rgb", "flow"]) == {"rgb": 1.0, "flow": 0.5}


@pytest.mark.slow
def test_a_stopped_probe_free_run_resumes_to_the_bits_of_tracked_with_the_four_settings(tmp_path):
    config = tiny_config(epochs=3).with_settings({**BOTH, "optim.name": "adamw"})
    train_run(tmp_path / "whole", "tracked", config=config)
    plain = tiny_config(epochs=3).with_settings({"optim.name": "adamw"})
    train_run(tmp_path / "named", "probe-free", config=plain)
    stop_repeatedly(lambda: train_run(tmp_path / "stopped", "probe-free", config=plain), others=False)
    assert_same_run(tmp_path / "stopped", tmp_path / "named")
    assert_same_parameters(tmp_path / "stopped", tmp_path / "whole")


@pytest.mark.slow
@pytest.mark.in_process
def test_the_fused_head_gains_where_one_modality_can_only_be_memorized(tmp_path):
    rng, labels = np.random.default_rng(0), np.arange(1200) % 4
    features = {"signal": 2.5 * np.eye(4)[labels] + rng.normal(size=(1200, 4)), "noise": rng.normal(size=(1200, 256))}
    splits = ["train"] * 200 + ["val"] * 300 + ["test"] * 700
    data = gb.Dataset.from_arrays(features, labels, splits=splits, out=tmp_path / "data")
    config = gb.recipes.features().with_settings({"min_epoch_steps": 0, "model.tensor_width": 32, "epochs": 30})
    equal = gb.fit(data, config, method="equal", out=tmp_path / "equal")
    tracked = gb.fit(data, config.with_settings(BOTH), method="tracked", out=tmp_path / "tracked")
    assert tracked.scores["test"] > max(0.8, equal.scores["test"] + 0.1)


SHORT = {"epochs": 5, "min_epoch_steps": 0}


@pytest.fixture(scope="module")
def vectors(tmp_path_factory):
    labels = np.arange(120) % 2
    features = dict(zip("ab", np.random.default_rng(0).normal(6 * np.eye(2)[labels], size=(2, 120, 2)), strict=True))
    return gb.Dataset.from_arrays(features, labels, out=tmp_path_factory.mktemp("vectors")).path


def four_settings(run):
    assert run.scores["test"] > 0.9
    return {name: setting_of(run.config, name) for name in BOTH}


@pytest.mark.in_process
def test_probe_free_changes_no_method_that_joins_its_comparison(vectors, tmp_path):
    config = gb.recipes.features().with_settings(SHORT)
    gb.compare(vectors, config, methods=["probe-free"], seeds=[0], out=tmp_path)
    named, plain, _ = gb.compare(vectors, config, methods=["probe-free", "tracked"], seeds=[0], out=tmp_path).runs
    assert four_settings(named) == BOTH
    assert list(four_settings(plain).values()) == [4, 3, "super-epoch", "equal"]


@pytest.mark.in_process
@pytest.mark.parametrize(("name", "value"), list(zip(BOTH, [4, 2, "super-epoch", "equal"], strict=True)))
def test_a_flag_overrides_a_setting_of_probe_free_and_the_run_repeats_it(vectors, tmp_path, capsys, name, value):
    flags = ["--method", "probe-free", *to_flags(SHORT | {name: value})]
    assert main(["train", "features", "--data", vectors, "--out", str(tmp_path / "run"), *flags]) == 0
    assert "no effect" not in "".join(capsys.readouterr())
    assert four_settings(gb.fit(vectors, tmp_path / "run", out=tmp_path / "again")) == BOTH | {name: value}
    assert_same_parameters(tmp_path / "run", tmp_path / "again")


def test_a_trial_spells_probe_free_out_and_may_change_its_settings():
    drawn = {"blend.next_epochs": 2}
    trial = gb.TrialConfig(method="probe-free", settings=drawn)
    assert (trial.method, trial.settings) == ("tracked", BOTH | drawn)
