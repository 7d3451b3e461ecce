"""What public weights expect is logged, and stays with the run that starts from them. Earlier work keeps its eps."""

import json
import shutil

import pytest
import torch
from torch import nn

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.config.versions import settings_to_hash
from gblend.data.inputs import to_inputs
from gblend.recipes import ChangedRecipe, paper_r3d50
from gblend.schemas import FeatureSpec, RgbSpec
from tests.support.public_networks import FAMILIES, FrameMean
from tests.support.shards import gradient_clip, write_dataset

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

EPS = "model.visual_batch_norm_eps"
MMACTION, VMZ = FAMILIES["MMAction2 ir-CSN"], FAMILIES["VMZ ir-CSN"]
FRAMES = torch.randint(0, 256, (3, 4, 36, 36, 3), dtype=torch.uint8, generator=torch.Generator().manual_seed(0))
FROZEN = {
    "epochs": 1,
    "batch_size": 6,
    "input.frames": 2,
    "input.crop_px": 16,
    "input.scale_px": 16,
    "input.jitter_px": (),
    "input.mel_frames": 8,
    "model.audio_depth": None,
    "model.audio_width": 4,
    "model.fused_hidden": 4,
    "model.encoders.trained": "none",
    "optim.warmup_epochs": 0.0,
    "optim.milestones": (),
    "optim.schedule": "cosine",
    "blend.holdout_share": 0.25,
    "modalities": ("rgb", "logmel"),
}


def recipe(changes):
    return ChangedRecipe(recipe=paper_r3d50(), changes=FROZEN | changes)


def features(model: nn.Module) -> torch.Tensor:
    with torch.no_grad():
        return model.encoders["rgb"].eval()(to_inputs({"rgb": FRAMES}, FeatureSpec())["rgb"])


def eps_of(module: nn.Module) -> set[float]:
    return {layer.eps for layer in module.modules() if isinstance(layer, nn.BatchNorm2d | nn.BatchNorm3d)}


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    clips = {
        split: [gradient_clip(f"{split}{at}", seed=at, label=at % 3) for at in range(12)] for split in ("train", "test")
    }
    return write_dataset(tmp_path_factory.mktemp("weights") / "data", clips, spec=FeatureSpec(rgb=RgbSpec(fps=15.0)))


@pytest.fixture(scope="module")
def started(data, tmp_path_factory):
    """A frozen run from a file of MMAction2 that is gone, its settings, and the features of the file's network."""
    root = tmp_path_factory.mktemp("started")
    torch.manual_seed(0)
    expected, settings = MMACTION.publish(root / "csn.pth", FRAMES), MMACTION.model_settings(root / "csn.pth")
    run = gb.fit(data, recipe(settings), method="naive", out=root / "run")
    (root / "csn.pth").unlink()
    return run, settings, expected


@pytest.mark.guarantee("stored-models")
def test_a_run_gives_the_features_of_its_weights_without_their_file(started, data):
    run, settings, expected = started
    network = gb.load_network(run.path).network
    assert (features(network) - expected).norm() < 1e-3 * expected.norm()
    assert (eps_of(network.encoders["rgb"]), eps_of(network.encoders["logmel"])) == ({1e-3}, {1e-5})
    assert gb.fit(data, recipe(settings), method="naive", out=run.path).path == run.path


@pytest.mark.release
def test_an_exported_model_keeps_them(started, tmp_path):
    started[0].export_onnx(tmp_path / "model.onnx")  # It compares the outputs with those of PyTorch.
    assert b"renormalization" in (tmp_path / "model.onnx").read_bytes()


@pytest.mark.parametrize("setting", ["init", "model.visual_weights"])
def test_a_run_hands_them_on(started, data, tmp_path, setting):
    run, settings, expected = started
    start = {"init": run.path} if setting == "init" else settings | {setting: run.path}
    gb.fit(data, recipe(start), method="naive", out=tmp_path)
    assert (features(gb.load_network(tmp_path).network) - expected).norm() < 1e-3 * expected.norm()


def test_a_file_replaces_the_trunk_of_a_source_run_with_its_eps_and_normalization(started, data, tmp_path):
    family = FAMILIES["PyTorchVideo CSN"]
    expected, settings = family.publish(tmp_path / "csn.pth", FRAMES), family.model_settings(tmp_path / "csn.pth")
    run = gb.fit(data, recipe(settings), method="naive", init=started[0], out=tmp_path / "run")
    assert (features(gb.load_network(run.path).network) - expected).norm() < 1e-3 * expected.norm()


@pytest.mark.parametrize(
    ("name", "suggested"),
    [
        ("VMZ R(2+1)D-152", ["max"]),
        ("VMZ R(2+1)D-152 with use_pool1", []),
        ("PyTorchVideo CSN", ["none"]),
        ("PyTorchVideo create_csn", []),
    ],
)
def test_a_pooling_that_the_file_cannot_tell_gets_a_note_unless_a_flag_sets_it(name, suggested, data, tmp_path, lines):
    FAMILIES[name].publish(file := tmp_path / "weights.pth", FRAMES)
    config = resolve_config(recipe(FAMILIES[name].model_settings(file)), data=data, out=f"{tmp_path}/run")
    gb.make_model(("rgb",), 2, config.model, seed=0)
    taken, *notes, windows = lines
    assert f"gets the settings of {name.split()[0]}" in taken
    assert [note.partition("add --model.visual-pooling ")[2] for note in notes] == suggested
    assert f"read 32 frames of {112 if 'VMZ' in name else 224} px" in windows


def test_a_checkpoint_without_its_run_gets_a_note_on_eps(started, data, tmp_path, lines):
    run, settings, _ = started
    copy = {"model.visual_weights": shutil.copy(f"{run.path}/checkpoint.pt", tmp_path)}
    assert resolve_config(recipe(settings | copy), data=data, out=f"{tmp_path}/run").model.visual_eps == 1e-5
    (note,) = lines
    assert note.endswith("add --model.visual-batch-norm-eps 0.001")


def test_flow_is_not_normalized_as_frames(started):
    run, settings, _ = started
    model = paper_r3d50().with_settings(FROZEN | settings | {"model.visual_weights": run.path}).model
    encoders = gb.make_model(("rgb", "flow"), 2, model, seed=0).encoders
    assert [encoder.stem[0].renormalization is None for encoder in encoders.values()] == [False, True]


def test_the_log_has_what_is_taken_and_the_windows_that_differ(data, tmp_path, lines, monkeypatch):
    monkeypatch.setattr("gblend.api.settings.resolve.check_features", lambda *_: None)  # The frames are small.
    MMACTION.publish(file := tmp_path / "csn.pth", FRAMES)
    settings = MMACTION.model_settings(file)
    resolve_config(recipe(settings), data=data, out=f"{tmp_path}/run")
    taken, windows = lines
    assert "MMAction2: --model.visual-batch-norm-eps 0.001, RGB normalized with mean 123.675 116.28 103.53" in taken
    assert "32 frames of 224 px at 15 frames/s, and this run reads 2 of 16 px at 15 frames/s" in windows
    published = {"input.frames": 32, "input.crop_px": 224, "input.scale_px": 256}
    resolve_config(recipe(settings | published), data=data, out=f"{tmp_path}/run")
    assert lines[2:] == [taken]


def test_image_weights_get_a_note_on_their_normalization(tmp_path, lines):
    torch.save(FrameMean().state_dict(), file := tmp_path / "resnet.pth")
    model = paper_r3d50().with_settings(FROZEN | FAMILIES["MMAction2 TSN"].model_settings(file)).model
    gb.make_model(("rgb",), 2, model, seed=0)
    (note,) = lines
    assert "expect ImageNet's mean and standard deviation" in note


def test_work_of_a_release_without_the_setting_keeps_its_eps(data, tmp_path, lines):
    VMZ.publish(file := tmp_path / "csn.pth", FRAMES)
    settings, old, new = VMZ.model_settings(file), tmp_path / "old", f"{tmp_path}/new"
    gb.fit(data, recipe(settings | {EPS: None}), method="naive", out=old)
    assert sum("needs --model.visual-batch-norm-eps 0.001" in line for line in lines) == 1
    stored = json.loads((old / "config.json").read_text())
    del stored["model"]["visual_batch_norm_eps"]
    (old / "config.json").write_text(json.dumps(stored))

    assert eps_of(gb.load_network(old)) == {1e-5}
    begun = resolve_config(recipe(settings), data=data, out=str(old))
    assert "visual_batch_norm_eps" not in settings_to_hash(begun)["model"]
    for source in (str(old), recipe({"init": str(old)}), recipe(settings | {"model.visual_weights": str(old)})):
        assert resolve_config(source, data=data, out=new).model.visual_eps == 1e-5
    assert resolve_config(recipe(settings), data=data, out=new).model.visual_eps == 1e-3
    with pytest.raises(gb.InputError, match=r"visual_batch_norm_eps: None there, 0\.001 now"):
        gb.fit(data, recipe(settings | {EPS: 1e-3}), method="naive", out=old)


@pytest.mark.parametrize("eps", [0.0, -1e-3, float("inf"), float("nan")])
def test_eps_is_positive(eps):
    with pytest.raises(gb.InputError, match="visual_batch_norm_eps must be positive"):
        gb.ModelConfig(visual_batch_norm_eps=eps)
