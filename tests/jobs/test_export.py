"""`gblend export`: other tools read what it writes, each with its own library alone."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import onnxruntime
import pytest
import torch
import torch.nn.functional as F
from torch.utils.data import DataLoader

import gblend
from gblend.config import EncodersConfig
from gblend.inference.export.onnx_export import average_pool
from gblend.jobs.cli import main
from gblend.schemas import TensorSpec
from tests.gblend.data.test_tensor_column import SHAPE, tensor_of
from tests.support.noisy_dataset import ACTION, CONFIG, EVENT, train_on, write_noisy
from tests.support.paths import ROOT
from tests.support.shards import write_column

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    return write_noisy(tmp_path_factory.mktemp("noisy"))


def export_network(run: str, out: Path) -> onnxruntime.InferenceSession:
    assert main(["export", "onnx", "--run", run, "--out", str(out)]) == 0
    return onnxruntime.InferenceSession(out.read_bytes())


def assert_predictions_of_the_module(session: onnxruntime.InferenceSession, run: str, data: str) -> None:
    """Compare all outputs in batches of several sizes, also where a clip lacks a modality."""
    network = gblend.load_network(run)
    clips, names = network.open_clips(data), [output.name for output in session.get_outputs()]
    for batch in (batch for size in (1, 3, 7) for batch in DataLoader(clips, size)):
        arrays = {name: values.numpy() for name, values in batch["inputs"].items()}
        masks = {f"has_{name}": values.numpy() for name, values in batch["present"].items()}
        predictions = dict(zip(names, session.run(names, arrays | masks), strict=True))
        with torch.inference_mode():
            expected = network(batch["inputs"], batch["present"])
        assert list(predictions) == [f"probabilities/{name}" for name in expected]
        for name, values in expected.items():
            np.testing.assert_allclose(predictions[f"probabilities/{name}"], values, atol=1e-5)


@pytest.mark.parametrize("cells", [(1, 1, 1), (1, 4, 4), (3, 2, 9), (5, 7, 8)])
def test_pooling_in_onnx_gives_the_means_of_pytorch(cells):
    x = torch.rand(2, 3, 5, 7, 8, generator=torch.Generator().manual_seed(0))
    torch.testing.assert_close(average_pool(x, cells), F.adaptive_avg_pool3d(x, cells))


@pytest.mark.release
@pytest.mark.parametrize(
    "changes",
    [
        {"fusion": "mid", "mid_stages": 1, "visual_layers": (1, 1), "audio_layers": (1, 1)},
        {
            "fusion": "nl-gate",
            "visual_grid": 3,
            "encoders": EncodersConfig(logmel="tests.gblend.networks.test_compiling:Small"),
        },
    ],
    ids=["mid", "grid and own encoder"],
)
def test_other_layers_can_be_exported(changes, data, tmp_path):
    run = train_on(data, tmp_path / "run", "naive", replace(CONFIG, epochs=1, model=replace(CONFIG.model, **changes)))
    assert_predictions_of_the_module(export_network(run, tmp_path / "network.onnx"), run, data)


@pytest.mark.release
def test_a_network_of_tokens_with_several_tasks_and_an_own_modality_can_be_exported(tmp_path, capsys):
    data = write_noisy(tmp_path / "data", tasks=(ACTION, EVENT))
    poses = {f"{split}{i}": tensor_of(f"{split}{i}") for split in ("train", "val", "test") for i in range(24) if i != 3}
    spec = TensorSpec(shape=SHAPE, mean=(10.0, 9.0, 0.0), sd=(5.0, 5.0, 2.0), sha256="x")
    write_column(Path(data), "pose", spec, poses)
    model = replace(CONFIG.model, fusion="tokens")
    config = replace(CONFIG, epochs=1, modalities=("rgb", "pose"), model=model)
    run = train_on(data, tmp_path / "run", "equal", config)
    session = export_network(run, tmp_path / "network.onnx")
    assert_predictions_of_the_module(session, run, data)
    main_outputs = json.loads(session.get_modelmeta().custom_metadata_map["predict_by"])
    assert main_outputs == {"action": "probabilities/action/stack", "event": "probabilities/event/stack"}
    assert set(main_outputs.values()) <= {output.name for output in session.get_outputs()}
    printed = capsys.readouterr().out
    assert "main output of event: probabilities/event/stack\n" in printed
    assert printed.splitlines()[-1] == str(tmp_path / "network.onnx")
    described = {key: json.loads(text) for key, text in session.get_modelmeta().custom_metadata_map.items()}
    assert set(described["inputs"]) == {each.name for each in session.get_inputs()}
    assert described["features"]["rgb"]["rgb"]["fps"] == 10.0
    assert described["window"]["crop_px"] == 8
    stored = (tmp_path / "network.onnx").read_bytes()
    assert not any(str(folder).encode() in stored for folder in (ROOT, tmp_path, Path(torch.__file__).parent))


def test_a_missing_package_is_one_line(data, tmp_path, capsys, monkeypatch):
    run = train_on(data, tmp_path / "run", "uni:logmel", replace(CONFIG, epochs=1))
    monkeypatch.setitem(__import__("sys").modules, "onnxscript", None)
    assert main(["export", "onnx", "--run", run, "--out", str(tmp_path / "x.onnx")]) == 1
    assert capsys.readouterr().err.strip().endswith('pip install "gblend[onnx]"')
    assert not (tmp_path / "x.onnx").exists()
