"""The recipe ``pretrained``. tests/jobs/test_submit_own_videos.py runs its guide."""

import json
import re
import shlex
from dataclasses import asdict

import numpy as np
import onnxruntime
import pytest
import torch
import transformers

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.config.settings import to_flags
from gblend.data.empty_inputs import MEASURED_CLIPS
from gblend.inference.export.onnx_export import MASK_PREFIX, OUTPUT_PREFIX
from gblend.jobs.cli import main
from gblend.networks.backbones.backbone import ImageFormat
from gblend.networks.backbones.from_transformers import config_to_json
from gblend.networks.make_model import make_model
from gblend.runs.memory_count import count_memory
from tests.gblend.test_preprocess_recipe import PRETRAINED
from tests.support.default_encoders import write_class_folders, write_encoders
from tests.support.gpu_memory import A10G
from tests.support.trained_runs import estimates_of, parameters

pytestmark = pytest.mark.slow

RECIPE = gb.recipes.pretrained()


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("pretrained")
    videos = write_class_folders(root / "videos", range(6))
    assert main(shlex.split(f"manifest folder --videos {videos} --out {root}/clips.parquet --val 0.2 --test 0.2")) == 0
    assert main([*preprocess(root, "data"), "--recipe", "pretrained"]) == 0
    return root


@pytest.fixture(scope="module")
def encoders(root):
    return write_encoders(root)


def preprocess(root, name):
    return shlex.split(f"preprocess --manifest {root}/clips.parquet --videos {root}/videos --out {root}/{name}")


def train(data, out, *flags):
    return main(["train", "pretrained", "--data", str(data), "--out", str(out), "--in-process", *flags])


@pytest.mark.parametrize(
    ("flags", "stored"),
    [
        ("--modalities rgb logmel --rgb.short-side-px 224", "rgb of 224 px, logmel"),
        ("--modalities rgb waveform", "rgb of 128 px, waveform"),
    ],
)
def test_a_dataset_with_other_features_gets_the_flags_of_the_recipe(root, tmp_path, capsys, flags, stored):
    assert main([*preprocess(root, tmp_path.name), *flags.split()]) == 0
    capsys.readouterr()
    assert train(root / tmp_path.name, tmp_path / "run") == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert f"reads rgb of 224 px, waveform, and {root / tmp_path.name} has {stored};" in line
    assert shlex.split(re.findall("`gblend (.*)`", line)[0])[7:] == PRETRAINED.split()
    assert not (tmp_path / "run").exists()


def test_too_few_stored_frames_get_the_command_as_a_note(root, tmp_path, caplog):
    flags = "--modalities rgb waveform --rgb.short-side-px 224 --rgb.max-frames 32"
    assert main([*preprocess(root, "few"), *flags.split()]) == 0
    for name in ("data", "few"):
        resolve_config(RECIPE, data=str(root / name), out=str(tmp_path))
    (note,) = [line for line in caplog.messages if "--rgb.min-frames 16" in line]
    assert f"{root / 'few'} has only 4 frames of a short clip" in note


def test_a_value_of_the_recipe_that_has_no_effect_is_refused_as_a_flag(root, tmp_path, capsys):
    assert train(root / "data", tmp_path, "--model.encoders.trained", "all", "--model.encoders.last-blocks", "2") == 1
    assert "has no effect with" in capsys.readouterr().err


def test_a_modality_that_is_left_out_needs_no_encoder(root, encoders, tmp_path):
    flags = ["--modalities", "rgb", "--model.encoders.rgb", encoders["model.encoders.rgb"]]
    for _ in range(2):  # The second command finds the finished run.
        assert train(root / "data", tmp_path, *flags, "--model.encoders.trained", "none") == 0
    run = gb.load_run(tmp_path)
    assert (run.method, run.config.model.encoders.waveform, run.scores["test"]) == ("uni:rgb", None, 1.0)


@pytest.fixture(scope="module")
def tracked(root, encoders):
    assert train(root / "data", root / "tracked", *to_flags(encoders), "--method", "tracked") == 0
    return root / "tracked"


@pytest.mark.release
def test_the_onnx_file_takes_any_batch_of_waveforms(tracked, tmp_path):
    assert main(shlex.split(f"export onnx --run {tracked} --out {tmp_path}/model.onnx")) == 0
    session, rng = onnxruntime.InferenceSession(tmp_path / "model.onnx"), np.random.default_rng(0)
    inputs = {
        "rgb": rng.integers(256, size=(3, 8, 3, 224, 224), dtype=np.uint8),
        "waveform": rng.uniform(-0.1, 0.1, size=(3, 160_000)).astype(np.float32),
    }
    masks = {f"{MASK_PREFIX}{name}": np.ones(3, dtype=bool) for name in inputs}
    (exported,) = session.run([f"{OUTPUT_PREFIX}waveform"], inputs | masks)
    with torch.no_grad():
        expected = gb.load_network(tracked)(inputs)
    np.testing.assert_allclose(exported, expected["waveform"], atol=1e-2)


def test_tracked_estimates_after_every_epoch_and_trains_only_the_last_two_blocks(tracked, encoders):
    assert len(estimates_of(tracked)) == 2
    assert gb.load_run(tracked).scores["test"] == 1.0
    start = make_model(RECIPE.modalities, 3, RECIPE.with_settings(encoders).model, seed=0).state_dict()
    changed = [name for name, values in parameters(tracked).items() if not torch.equal(values, start[name])]
    for modality in RECIPE.modalities:
        blocks = re.findall(rf"encoders\.{modality}\.\S*layers?\.(\d)\.", " ".join(changed))
        assert set(blocks) == {"1", "2"}
    assert not [name for name in changed if "embeddings" in name]


def default_architectures():
    """Return the extra states of the default encoders. The defaults of transformers are those of both base models."""
    half = (0.5, 0.5, 0.5)
    image = ImageFormat(height_px=224, width_px=224, short_side_px=None, interpolation="bilinear", mean=half, sd=half)
    described = {
        "rgb": {"config": config_to_json(transformers.SiglipConfig()), "format": asdict(image)},
        "waveform": {
            "config": config_to_json(transformers.ASTConfig()),
            "extractor": json.loads(transformers.ASTFeatureExtractor().to_json_string()),
        },
    }
    return {name: torch.tensor([*json.dumps(each).encode()], dtype=torch.uint8) for name, each in described.items()}


def test_the_default_encoders_fit_two_gpus_of_24_gb_without_micro_batches():
    """On the meta device, the count cannot fall back to computing values, which would take the driver's memory."""
    architectures = default_architectures()
    shapes = {"rgb": (3, 8, 224, 224), "waveform": (1, 160_000)}
    with torch.device("meta"):
        model = make_model(RECIPE.modalities, 400, RECIPE.model, seed=0, architectures=architectures)
        inputs = {name: torch.empty(MEASURED_CLIPS, *shape) for name, shape in shapes.items()}
    millions = [round(sum(each.numel() for each in encoder.parameters()) / 1e6) for encoder in model.encoders.values()]
    assert millions == [93, 86]
    memory, clips = count_memory(model, inputs, RECIPE), RECIPE.batch_size // 2 + 1
    for precision in ("bf16", "fp32"):
        peak = memory.peak_bytes(clips=clips, micro_batches=1, precision=precision, gpu_bytes=A10G.memory_bytes)
        assert peak < A10G.memory_bytes
