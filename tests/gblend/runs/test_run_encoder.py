"""`embed` with a run as its encoder."""

from pathlib import Path

import numpy as np
import pytest
import torch

import gblend as gb
from benchmarks.shared.media import write_two_classes, write_video
from gblend.data.batches import read_batch
from gblend.data.inputs import to_inputs
from gblend.data.run_data import load_run_data
from gblend.jobs.cli import main
from gblend.networks.model import BlendModel
from gblend.schemas import RgbSpec

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

CONFIG = gb.recipes.demo().with_settings(
    {"epochs": 2, "input.frames": 2, "input.mel_frames": 20, "model.fusion": "mid", "blend.refit_epochs": 0}
)
NAMES = {"rgb": "look", "flow": "move", "logmel": "hear"}


def write_bright(path, *, frames, audio_s):
    rng = np.random.default_rng(0)
    samples = 0.3 * np.sin(np.arange(audio_s * 16_000) * 2 * np.pi * 3 / 16) + rng.normal(0, 0.02, audio_s * 16_000)
    write_video(path, rng.integers(128, 256, (frames, 32, 32, 3), np.uint8), samples, fps=8, rate_hz=16_000)


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    write_two_classes((root := tmp_path_factory.mktemp("run-encoder")) / "videos")
    write_bright(root / "videos/test/bright/uneven.mp4", frames=5, audio_s=1)  # Its frames place the window of audio.
    data = gb.preprocess(
        gb.Manifest.from_folder(root / "videos"), out=root / "data", rgb=RgbSpec(fps=8.0, short_side_px=32)
    )
    run = gb.fit(data, CONFIG, out=root / "run")
    for modality, name in NAMES.items():
        data.embed(run, modality=modality, name=name)
    return root


def embedded(root, name):
    clips = load_run_data(f"{root}/data", CONFIG.with_settings({"modalities": [name]})).splits["test"]
    return np.stack([clips.read(number, (name,)).columns[name] for number in range(len(clips))])


def test_embeddings_are_what_the_heads_of_the_loaded_network_read(root):
    model = next(each for each in gb.load_network(f"{root}/run").modules() if isinstance(each, BlendModel))
    data = load_run_data(f"{root}/data", CONFIG.with_settings({"modalities": [*NAMES]}))
    with torch.no_grad():
        features = dict(model.read(to_inputs(read_batch(data.splits["test"], (range(9), None)).arrays, data.spec)))
    for modality, name in NAMES.items():
        np.testing.assert_allclose(embedded(root, name), features[modality], rtol=1e-4, atol=1e-4)


@pytest.mark.parametrize("names", [["hear"], [*NAMES.values()]])
def test_a_model_on_them_predicts_files_as_their_stored_clips(names, root, tmp_path):
    config = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 10, "modalities": names})
    write_bright(tmp_path / "long.mp4", frames=32, audio_s=4)
    with gb.fit(root / "data", config, out=tmp_path / "run") as run:
        *predictions, long = run.predict([*sorted(root.glob("videos/test/*/*")), tmp_path / "long.mp4"])
        loss_nats = run.evaluate(views=1, compute=gb.ComputeConfig(in_process=True)).to_json()["heads"][
            "fused" if len(names) > 1 else "hear"
        ]["loss_nats"]
    assert [each.label for each in predictions] == [Path(each.file).parent.name for each in predictions]
    assert -np.log([each.probability for each in predictions]).mean() == pytest.approx(loss_nats, rel=1e-3, abs=1e-5)
    assert long.label == "bright"


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("--name new", "rgb or flow or logmel"),
        ("--name new --modality rgb --layers 1", "layers"),
        ("--name look --modality flow", "--on-change redo"),
    ],
)
def test_wrong_flags_are_one_line(flags, error, root, capsys):
    assert main(f"embed --data {root}/data --encoder {root}/run {flags}".split()) == 1
    assert error in capsys.readouterr().err.splitlines()[-1]


@pytest.mark.release
def test_ray_data_gives_the_same_embeddings(root, ray_session, lines):
    gb.Dataset(root / "data").embed(root / "run", modality="logmel", name="again")
    assert any("Ray Data" in line for line in lines)
    np.testing.assert_allclose(embedded(root, "again"), embedded(root, "hear"), rtol=1e-4, atol=1e-4)
