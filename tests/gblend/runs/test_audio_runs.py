"""Runs whose audio branch is a small wav2vec 2.0 with random weights, from a folder that is deleted afterwards."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from transformers import Wav2Vec2Model

import gblend
from gblend.config import ComputeConfig, EncodersConfig
from gblend.data.choose_window import Views
from gblend.data.run_data import load_run_data
from gblend.jobs.cli import main
from gblend.methods import RunSpec
from gblend.runs.evaluation import evaluate, open_evaluation
from gblend.runs.runner import Runner
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.schemas.run import OUTPUTS_FILE
from tests.support.audio_models import write_wav2vec2
from tests.support.interrupted_runs import assert_same_run, stop_repeatedly
from tests.support.noisy_dataset import ACTION, CONFIG, train_on
from tests.support.tone_dataset import write_tones
from tests.support.trained_runs import parameters

pytestmark = pytest.mark.slow


FEATURES = FeatureSpec(modalities=("rgb", "waveform"), rgb=RgbSpec(fps=10.0, short_side_px=16))


@pytest.fixture(scope="module")
def made(tmp_path_factory) -> tuple[str, Path]:
    """Return a dataset whose classes differ in their tone, and its videos. In every split, clip 1 has no audio."""
    silent = [f"{split}-1" for split in ("train", "val", "test")]
    return write_tones(tmp_path_factory.mktemp("tones"), FEATURES, train=16, silent=silent)


@pytest.fixture(scope="module")
def data(made) -> str:
    return made[0]


@pytest.fixture
def folder(tmp_path):
    return write_wav2vec2(tmp_path / "model")


def config_with(folder, **settings):
    encoders = EncodersConfig(waveform=f"transformers:{folder}", **settings)
    config = replace(CONFIG, epochs=1, modalities=("rgb", "waveform"))
    return replace(config, model=replace(config.model, encoders=encoders))


@pytest.mark.release
def test_a_stopped_run_continues_with_the_same_bits(data, folder, tmp_path):
    config = config_with(folder, trained="all")

    def run(name: str) -> None:
        compute = ComputeConfig(checkpoint_every=1)
        runner = Runner(data=load_run_data(data, config), config=config, data_path=data, compute=compute)
        runner.run(RunSpec(method="online", seed=0), str(tmp_path / name))

    run("whole")
    assert stop_repeatedly(lambda: run("stopped"), others=False)
    assert_same_run(tmp_path / "stopped", tmp_path / "whole")


@pytest.mark.parametrize("method", ["uni:waveform", "dropout", "ogm-ge", "uncertainty", "mmpareto", "online"])
def test_every_method_trains_the_last_block_alone(data, folder, tmp_path, method):
    train_on(data, tmp_path / "run", method, config_with(folder))
    trained, prefix = parameters(tmp_path / "run"), "encoders.waveform.network.model."
    original = Wav2Vec2Model.from_pretrained(folder).state_dict()
    changed = {
        name
        for name, values in original.items()
        if prefix + name in trained and not values.equal(trained[prefix + name])
    }
    assert changed
    assert all(name.startswith("encoder.layers.0.") for name in changed)


def test_audio_of_another_rate_is_refused(data, tmp_path):
    folder = write_wav2vec2(tmp_path / "model", sampling_rate=8000)
    with pytest.raises(ValueError, match=r"model\.encoders\.waveform reads audio of 8000 Hz, the dataset has 16000 Hz"):
        train_on(data, tmp_path / "run", "equal", config_with(folder))


@pytest.mark.parametrize("method", ["equal", "naive", "uni:rgb", "uni:waveform"])
def test_a_finished_run_opens_without_the_files_of_its_encoder(data, folder, tmp_path, method):
    run = train_on(data, tmp_path / "run", method, config_with(folder))
    shutil.rmtree(folder)
    network = gblend.load_network(run)
    assert network.modalities == ((method[4:],) if ":" in method else ("rgb", "waveform"))
    clips = network.open_clips(data)
    batch = next(iter(torch.utils.data.DataLoader(clips, len(clips))))
    with torch.inference_mode():
        predictions = network(batch["inputs"], batch["present"])
    stored = gblend.load_outputs(f"{run}/{OUTPUTS_FILE}")["test"]
    for head, log_probs, counted in zip(stored.heads, stored.log_probs, stored.counted, strict=True):
        assert counted.tolist() == [head != "waveform" or i != 1 for i in range(4)]
        np.testing.assert_allclose(predictions[head][counted], np.exp(log_probs[counted]), atol=1e-5)


def test_a_file_is_predicted_like_its_clip_in_the_dataset(made, folder, tmp_path, capsys):
    data, videos = made
    run = train_on(data, tmp_path / "run", "equal", config_with(folder))
    shutil.rmtree(folder)
    assert main(["predict", "--run", run, "--clips", "1", *(str(videos / f"test-{i}.mkv") for i in range(4))]) == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert lines[1]["missing"]["waveform"] == "no audio"
    stored = gblend.load_outputs(f"{run}/{OUTPUTS_FILE}")["test"]
    for clip, line in enumerate(lines):
        for head, log_probs, counted in zip(stored.heads, stored.log_probs, stored.counted, strict=True):
            assert (head in line["predictions"]) == counted[clip]
            if counted[clip]:
                by_class = {best["class"]: best["probability"] for best in line["predictions"][head]}
                expected = np.exp(log_probs[clip])
                np.testing.assert_allclose([by_class[name] for name in ACTION.classes], expected, rtol=1e-3)


@pytest.mark.release
def test_a_run_of_the_command_line_is_evaluated(data, folder, tmp_path, capsys):
    out = str(tmp_path / "run")
    size = ["--input.frames", "4", "--input.crop-px", "16", "--input.scale-px", "None", "--epochs", "1"]
    train = ["train", "small-cpu", "--data", data, "--out", out, "--method", "equal", "--modalities", "rgb", "waveform"]
    assert main([*train, *size]) == 1
    assert "waveform has no built-in model; name one with --model.encoders.waveform" in capsys.readouterr().err
    assert main([*train, *size, "--model.encoders.waveform", f"transformers:{folder}"]) == 0
    shutil.rmtree(folder)
    scores = evaluate(*open_evaluation(out, data, "test", Views(windows_in_time=2)))
    assert {"rgb", "waveform", "fused"} <= scores.heads.keys()
