"""With precise BatchNorm, a model has the statistics of its present parameters on its training clips."""

from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F

from tests.support.cases import seeds
from tests.support.plain_blending import TOLERANCE, NormalizedEncoder, draw_problem, train_on_workers
from tests.support.tiny import tiny_config
from tests.support.trained_runs import assert_same_parameters, estimates_of, history_of, parameters, train_run

ON = {"precise_bn_iters": 2}


def draw_run(seed, **settings):
    """One batch has all clips, so its statistics are those of the training split."""
    data, config = draw_problem(seed)
    encoders = dict.fromkeys(data.modalities, f"{NormalizedEncoder.__module__}:NormalizedEncoder")
    return data, config.with_settings(
        {"epochs": 2, "micro_batches": 1, "model.encoders.other": encoders} | ON | settings
    )


def assert_present_statistics(directory, data):
    stored = parameters(directory)
    for name in data.modalities:
        layer = f"encoders.{name}.network"
        inputs = data.train.inputs[name][data.train.present[name]]
        expected = torch.var_mean(F.linear(inputs, stored[f"{layer}.weight"], stored[f"{layer}.bias"]).tanh(), dim=0)
        statistics = (stored[f"{layer}.norm.running_var"], stored[f"{layer}.norm.running_mean"])
        torch.testing.assert_close(statistics, expected, rtol=0, atol=TOLERANCE)
        assert not stored[f"{layer}.frozen.running_mean"].any()


@pytest.mark.parametrize("seed", seeds(4))
def test_a_kept_model_has_the_statistics_of_the_training_clips_with_each_modality(seed, tmp_path):
    data, config = draw_run(seed, patience=seed % 2)
    train_run(tmp_path, "equal", config=config, data=data)
    assert_present_statistics(tmp_path, data)


@pytest.mark.slow
def test_two_synchronized_workers_have_them_too(tmp_path):
    runs = [("online", *draw_run(seed, batch_norm="sync")) for seed in seeds(3)]
    train_on_workers(runs, tmp_path, workers=2)
    for number, (_, data, _) in enumerate(runs):
        assert_present_statistics(tmp_path / str(number), data)


@pytest.mark.parametrize("seed", seeds(2))
def test_a_probe_is_measured_like_the_run_of_its_branch(seed, tmp_path):
    data, config = draw_run(seed, untrained_start="measured")  # Otherwise some heads start from guessing.
    branch = data.modalities[0]
    train_run(tmp_path / "online", "online", config=config, data=data)
    train_run(tmp_path / "alone", f"uni:{branch}", config=config, data=data)
    estimate = estimates_of(tmp_path / "online")[0]
    first, _, last = (record.heldout[estimate.heads[0]].loss_nats for record in history_of(tmp_path / "alone"))
    assert estimate.generalization[0] == pytest.approx(first - last, abs=TOLERANCE)


def test_neither_the_steps_nor_the_untrained_model_change(tmp_path):
    before = torch.get_rng_state()
    train_run(tmp_path / "on", "equal", config=tiny_config(**ON))
    assert torch.equal(torch.get_rng_state(), before)
    train_run(tmp_path / "off", "equal")
    assert history_of(tmp_path / "on")[0] == history_of(tmp_path / "off")[0]
    off = parameters(tmp_path / "off")
    changed = {name.rpartition(".")[2] for name, x in parameters(tmp_path / "on").items() if not x.equal(off[name])}
    assert changed == {"running_mean", "running_var", "num_batches_tracked"}


@pytest.mark.guarantee("probes")
def test_probes_leave_the_run_untouched(tmp_path):
    config = tiny_config(epochs=2, **ON)
    train_run(tmp_path / "online", "online", config=config)
    (estimate,) = estimates_of(tmp_path / "online")
    given = replace(config, blend=replace(config.blend, fixed_weights=estimate.weights))
    train_run(tmp_path / "fixed", "fixed", config=given)
    assert_same_parameters(tmp_path / "online", tmp_path / "fixed")


def encoder_without_momentum(channels):
    encoder = NormalizedEncoder(channels)
    encoder.norm.momentum = 0.0
    return encoder


def test_a_momentum_of_0_freezes_the_statistics(tmp_path):
    data, config = draw_run(0)
    encoders = dict.fromkeys(data.modalities, f"{__name__}:encoder_without_momentum")
    train_run(tmp_path, "equal", config=config.with_settings({"model.encoders.other": encoders}), data=data)
    for name in data.modalities:
        assert not parameters(tmp_path)[f"encoders.{name}.network.norm.running_mean"].any()
