"""Runs whose model contains a pre-trained encoder. It has random weights, and comes from a folder that is deleted."""

import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import onnxruntime
import pytest
import timm
import torch
from timm.models import save_for_hf

import gblend
from gblend.config import BlendConfig, ComputeConfig, EncodersConfig
from gblend.jobs.cli import main
from gblend.methods import RunSpec
from gblend.networks.backbones import from_timm
from gblend.networks.backbones.encoder import PretrainedEncoder
from gblend.networks.make_model import make_model
from gblend.runs.runner import Runner
from gblend.runs.trained_network import load_trained
from gblend.training.loop import EpochRange, make_optimizer, train
from tests.support.interrupted_runs import assert_same_files, assert_same_run, stop_repeatedly
from tests.support.local_probes import LocalProbes
from tests.support.noisy_dataset import CONFIG, train_on, write_noisy
from tests.support.tiny import tiny_config, tiny_data
from tests.support.trained_runs import parameters, train_run

pytestmark = pytest.mark.slow

MODALITIES = ("rgb", "logmel")


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> str:
    torch.manual_seed(0)
    path = tmp_path_factory.mktemp("model")
    network = timm.create_model("test_resnet", pretrained=False, num_classes=5)
    save_for_hf(network, str(path), model_config={"architecture": "test_resnet"}, safe_serialization=True)
    return str(path)


def config_with(folder: str, config=None, **settings):
    config = config or tiny_config(epochs=2, blend=BlendConfig(first_epochs=1, next_epochs=1, refit_epochs=1))
    encoders = EncodersConfig(rgb=f"timm:{folder}", size_px=16, **settings)
    return replace(config, model=replace(config.model, encoders=encoders))


def data():
    return replace(tiny_data(train=18, heldout=6), modalities=MODALITIES)


@pytest.mark.parametrize("method", ["uni:rgb", "ogm-ge", "uncertainty", "online"])
def test_frozen_parameters_and_statistics_stay_as_they_were(folder, tmp_path, method):
    train_run(tmp_path, method, config=config_with(folder), data=data())
    trained = parameters(tmp_path)
    original = timm.create_model(f"local-dir:{folder}", pretrained=True, num_classes=0).state_dict()
    changed = {
        name for name, values in original.items() if not torch.equal(trained[f"encoders.rgb.network.{name}"], values)
    }
    assert changed
    assert all(name.startswith("layer4.0.") for name in changed)


def test_pretrain_takes_the_encoders_that_were_trained_alone(folder, tmp_path):
    config = config_with(folder)
    needed = {name: str(tmp_path / name) for name in MODALITIES}
    for name, directory in needed.items():
        train_run(Path(directory), f"uni:{name}", config=config, data=data())
    one_slow_epoch = replace(config, epochs=1, optim=replace(config.optim, learning_rate=1e-9))
    train_run(tmp_path / "pretrain", "pretrain", config=one_slow_epoch, needed=needed, data=data())
    alone, together = parameters(tmp_path / "rgb"), parameters(tmp_path / "pretrain")
    name = "encoders.rgb.network.layer4.0.conv1.weight"
    torch.testing.assert_close(together[name], alone[name], rtol=0, atol=1e-7)


def test_probes_on_other_workers_give_the_same_bits_and_load_no_weights(folder, tmp_path, monkeypatch):
    load, loaded = from_timm._with_weights, []
    monkeypatch.setattr(from_timm, "_with_weights", lambda *names: loaded.append(names) or load(*names))
    for probes in ("shared", "spread"):
        config = config_with(folder)
        config = replace(config, blend=replace(config.blend, probes=probes))
        runner = Runner(
            data=data(), config=config, data_path="memory", elsewhere=LocalProbes(data=data()), say=[].append
        )
        runner.run(RunSpec(method="online", seed=0), str(tmp_path / probes))
    assert len(loaded) == 2
    assert_same_files(tmp_path / "spread", tmp_path / "shared", but=("config.json",))


@pytest.mark.release
def test_a_stopped_run_continues_with_the_same_bits(folder, tmp_path):
    def run(name: str) -> None:
        compute = ComputeConfig(checkpoint_every=1)
        runner = Runner(data=data(), config=config_with(folder), data_path="memory", compute=compute)
        runner.run(RunSpec(method="online", seed=0), str(tmp_path / name))

    run("whole")
    assert stop_repeatedly(lambda: run("stopped"), others=False)
    assert_same_run(tmp_path / "stopped", tmp_path / "whole")


@pytest.mark.parametrize(
    "method", [pytest.param("equal", marks=pytest.mark.guarantee("stored-models")), "uni:rgb", "uni:logmel"]
)
def test_a_finished_run_opens_without_the_files_of_its_encoder(folder, tmp_path, method):
    moved = shutil.copytree(folder, tmp_path / "model")
    noisy = write_noisy(tmp_path / "noisy")
    run = train_on(noisy, tmp_path / "run", method, config_with(str(moved), replace(CONFIG, epochs=1)))
    shutil.rmtree(moved)
    model = load_trained(run).model
    stored = parameters(tmp_path / "run")
    assert all(torch.equal(values, stored[name]) for name, values in model.state_dict().items())
    assert any(isinstance(encoder, PretrainedEncoder) for encoder in model.encoders.values()) == (
        method != "uni:logmel"
    )


@pytest.mark.release
def test_the_network_can_be_exported_as_onnx(folder, tmp_path):
    noisy = write_noisy(tmp_path / "noisy")
    run = train_on(noisy, tmp_path / "run", "uni:rgb", config_with(folder, replace(CONFIG, epochs=1)))
    assert main(["export", "onnx", "--run", run, "--out", str(tmp_path / "network.onnx")]) == 0
    session, network = onnxruntime.InferenceSession(tmp_path / "network.onnx"), gblend.load_network(run)
    for inputs in (next(iter(torch.utils.data.DataLoader(network.open_clips(noisy), size))) for size in (1, 3)):
        arrays = {name: values.numpy() for name, values in inputs["inputs"].items()}
        masks = {f"has_{name}": values.numpy() for name, values in inputs["present"].items()}
        with torch.inference_mode():
            expected = network(inputs["inputs"], inputs["present"])
        for ours, theirs in zip(expected.values(), session.run(None, arrays | masks), strict=True):
            np.testing.assert_allclose(ours, theirs, atol=1e-5)


def test_trained_parts_have_a_learning_rate_of_their_own(folder):
    config = config_with(folder, learning_rate_factor=0.25)
    network = make_model(MODALITIES, 3, config.model, seed=0)
    optimizer = make_optimizer(network, config)
    weights = dict.fromkeys(network.head_names, 1.0)
    one_epoch = EpochRange(start_epoch=0, epochs=1)
    train(network, data(), config, weights=weights, position=one_epoch, seed=0, optimizer=optimizer)
    rest, encoder = optimizer.param_groups
    assert encoder["lr"] == 0.25 * rest["lr"] > 0
    names = {parameter: name for name, parameter in network.named_parameters()}
    assert all(names[parameter].startswith("encoders.rgb.network.layer4.0.") for parameter in encoder["params"])
    assert len(rest["params"]) + len(encoder["params"]) == sum(p.requires_grad for p in network.parameters())
    frozen = config_with(folder, trained="none")
    assert len(make_optimizer(make_model(MODALITIES, 3, frozen.model, seed=0), frozen).param_groups) == 1


@pytest.mark.parametrize(
    ("encoders", "message"),
    [
        (EncodersConfig(trained="all"), r"model\.encoders\.trained is for pre-trained encoders, and the run has none"),
        (EncodersConfig(flow="timm:resnet18"), r"has a model for flow, and the run's modalities are rgb, logmel"),
    ],
)
def test_settings_without_an_encoder_are_refused(encoders, message):
    config = tiny_config()
    with pytest.raises(ValueError, match=message):
        make_model(MODALITIES, 3, replace(config.model, encoders=encoders), seed=0)
