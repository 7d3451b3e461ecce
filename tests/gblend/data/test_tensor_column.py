"""Custom tensors as a modality: reading, presence, standardization and training."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from gblend.config import EncodersConfig, ModelConfig
from gblend.data.batches import measuring_loader
from gblend.data.clip_index import read_index, resolve_modalities
from gblend.data.dataset_summary import summarize_dataset
from gblend.data.inputs import custom_input, to_inputs
from gblend.data.run_data import load_run_data
from gblend.data.shard_reader import ClipReader
from gblend.inspection.inventory import take_inventory
from gblend.methods import RunSpec
from gblend.networks.make_model import make_model
from gblend.networks.tensor_encoders import TensorEncoder
from gblend.runs.runner import Runner
from gblend.schemas import FeatureSpec, LogmelSpec, RgbSpec, TensorSpec
from gblend.schemas.tensor import is_custom_name
from gblend.storage.dataset_files import read_dataset_info
from tests.support.shards import gradient_clip, write_column, write_dataset
from tests.support.tiny import tiny_config

SPEC = FeatureSpec(modalities=("rgb", "logmel"), rgb=RgbSpec(fps=10.0, fixed_size_px=(16, 16)), logmel=LogmelSpec())
SHAPE = (4, 3)
MISSING = ("train3", "val1")


def tensor_of(name: str, seed: int = 0, shape: tuple[int, ...] = SHAPE) -> np.ndarray:
    """Return a random tensor that encodes the class of the clip. Nothing else in the clip does."""
    rng = np.random.default_rng([seed, *name.encode()])
    label = int(name.lstrip("trainvles")) % 3
    return (10 + rng.normal(size=shape) + 5 * np.eye(3)[label]).astype(np.float32)


def with_column(root: Path, *, name="pose", missing=MISSING, seed=0, shape=SHAPE) -> str:
    """Write a dataset of small clips with a custom column as documented, with pyarrow alone."""
    members = {
        split: [gradient_clip(f"{split}{i}", length=4, height=16, width=16, seed=i, label=i % 3) for i in range(count)]
        for split, count in {"train": 30, "val": 6, "test": 6}.items()
    }
    write_dataset(root, members, spec=SPEC, per_shard=16)
    spec = TensorSpec(shape=shape, mean=(10.0, 9.0, 0.0), sd=(5.0, 5.0, 2.0), sha256=f"{seed}")
    ids = [clip.name for clips in members.values() for clip in clips if clip.name not in missing]
    write_column(root, name, spec, {clip_id: tensor_of(clip_id, seed, shape) for clip_id in ids})
    return str(root)


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    return with_column(tmp_path_factory.mktemp("column") / "data")


def run_config(**changed):
    return replace(tiny_config(), **{"modalities": ("rgb", "pose"), "missing": "drop", **changed})


def test_the_reader_gives_every_tensor_as_it_was_written(data):
    info = read_dataset_info(data)
    index = read_index(data, info, "train", ("pose",))
    reader = ClipReader(data, info, ("pose",))
    for at, clip_id in enumerate(index.clip_ids):
        clip = reader.read(index.shards[at], int(index.rows[at]))
        assert clip.has("pose") == index.present["pose"][at] == (clip_id not in MISSING)
        if clip.has("pose"):
            np.testing.assert_array_equal(clip.columns["pose"], tensor_of(clip_id))


def test_custom_modalities_come_after_the_known_ones(data):
    info = read_dataset_info(data)
    assert resolve_modalities(info, ()) == ("rgb", "logmel", "pose")
    assert resolve_modalities(info, ("pose", "rgb")) == ("rgb", "pose")


@pytest.mark.parametrize(
    ("wanted", "hint"), [("flow", "preprocess --modalities flow"), ("touch", "column --name touch")]
)
def test_the_error_for_a_missing_modality_says_how_to_add_it(data, wanted, hint):
    with pytest.raises(ValueError, match=rf"no modality '{wanted}'; it holds rgb, logmel, pose; add .*{hint}"):
        resolve_modalities(read_dataset_info(data), ("rgb", wanted))


def test_the_network_gets_standardised_channels_first(data):
    loaded = load_run_data(data, run_config())
    assert loaded.shapes == {"pose": (3, 4)}
    batch = next(measuring_loader(loaded.splits["test"], range(6), batch_size=6, rank=0, world=1))
    inputs = to_inputs(batch.arrays, loaded.spec)["pose"]
    training = np.concatenate(
        [tensor_of(clip) for clip in (*loaded.train.index.clip_ids, *loaded.heldout_ids)], dtype=float
    )
    for at, position in enumerate(batch.position.tolist()):
        expected = (tensor_of(f"test{position}") - training.mean(axis=0)) / training.std(axis=0)
        np.testing.assert_allclose(inputs[at], expected.T, rtol=1e-5, atol=1e-6)


def test_clips_without_the_tensor_are_left_out_or_masked_by_the_policy(data):
    dropped = load_run_data(data, run_config())
    assert dropped.excluded == {"train": 1, "val": 1, "test": 0}
    kept = load_run_data(data, run_config(missing="zero"))
    assert kept.excluded == {"train": 0, "val": 0, "test": 0}
    batch = next(measuring_loader(kept.splits["val"], range(6), batch_size=6, rank=0, world=1))
    assert batch.present["pose"].tolist() == [f"val{i}" not in MISSING for i in range(6)]
    assert not batch.arrays["pose"][1].any()


def test_the_fingerprint_depends_on_the_tensors_that_a_run_reads(data, tmp_path):
    other = with_column(tmp_path / "other", seed=1)
    pose = [load_run_data(path, run_config()).fingerprint for path in (data, other)]
    without = [load_run_data(path, run_config(modalities=("rgb", "logmel"))).fingerprint for path in (data, other)]
    assert pose[0] != pose[1]
    assert without[0] == without[1]


def test_a_file_with_other_values_than_the_document_says_is_refused(tmp_path):
    path = with_column(tmp_path / "data")
    document = json.loads((tmp_path / "data/dataset.json").read_text())
    document["columns"]["pose"]["sha256"] = "other"
    (tmp_path / "data/dataset.json").write_text(json.dumps(document))
    with pytest.raises(ValueError, match=r"pose\.arrow holds other values than dataset\.json says; add them again"):
        load_run_data(path, run_config())


def test_a_run_learns_from_the_tensor(data, tmp_path):
    config = run_config(epochs=10, missing="zero")
    loaded = load_run_data(data, config)
    runner = Runner(data=loaded, config=config, data_path=data)
    result = runner.run(RunSpec(method="equal", seed=0), str(tmp_path / "run"))
    assert tuple(result.heads) == ("rgb", "pose", "fused")
    assert result.scores["test"]["pose"].value == 1.0
    assert result.scores["test"]["pose"].count == 6
    assert result.scores["val"]["pose"].count == 5  # one lacks it
    state = torch.load(tmp_path / "run/checkpoint.pt", weights_only=True)
    assert "encoders.pose.layers.0.weight" in str(state)


def trained_accuracy(shape, signal):
    """Return the accuracy of a model with one modality after a few steps on tensors that encode the class."""
    torch.manual_seed(0)
    encoder = TensorEncoder(shape)
    network = torch.nn.Sequential(encoder, torch.nn.Linear(encoder.output_dim, 3))
    label = torch.arange(96) % 3
    values = signal(label) + 0.3 * torch.randn(96, *shape)
    optimizer = torch.optim.AdamW(network.parameters(), lr=1e-2)
    for _ in range(30):
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(network(values), label).backward()
        optimizer.step()
    network.eval()
    return float((network(values).argmax(dim=1) == label).float().mean())


def test_the_encoder_learns_from_a_vector():
    assert trained_accuracy((6,), lambda label: torch.eye(3)[label].repeat(1, 2)) > 0.95


def test_the_encoder_learns_from_the_order_in_time():
    """The class is whether a channel rises, falls or stays. The mean over time is the same."""
    slope = torch.tensor([-1.0, 0.0, 1.0])
    rise = torch.linspace(-1, 1, 12)
    assert trained_accuracy((2, 12), lambda label: (slope[label][:, None, None] * rise).repeat(1, 2, 1)) > 0.95


@pytest.mark.parametrize("shape", [(6,), (2, 12), (2, 1)])
def test_a_single_clip_in_a_batch_gives_the_same_features_as_among_others(shape):
    """If few clips have the tensor, a worker's share of a batch may contain only one of them."""
    torch.manual_seed(0)
    encoder = TensorEncoder(shape).train()
    clips = torch.randn(5, *shape)
    alone = torch.cat([encoder(clip[None]) for clip in clips])
    torch.testing.assert_close(alone, encoder(clips))
    alone.sum().backward()
    assert all(values.grad is not None and values.grad.isfinite().all() for values in encoder.parameters())


def test_the_encoder_learns_from_the_size_of_a_single_number():
    """The numbers of the three classes have the same sign. A normalized layer without bias would make them equal."""
    assert trained_accuracy((1,), lambda label: 2 * label[:, None] + 1.0) > 0.9


def test_a_tensor_with_more_axes_needs_a_custom_network():
    with pytest.raises(ValueError, match=r"tensors of map have 3 axes.*; set your own with --model"):
        make_model(("rgb", "map"), 3, ModelConfig(), seed=0, shapes={"map": (2, 4, 4)})


def test_a_custom_network_replaces_the_default_encoder():
    config = ModelConfig(encoders=EncodersConfig(other={"pose": "tests.gblend.data.test_tensor_column:Pooled"}))
    network = make_model(("rgb", "pose"), 3, config, seed=0, shapes={"pose": (3, 4)})
    assert isinstance(network.encoders["pose"].network, Pooled)


class Pooled(torch.nn.Module):
    output_dim = 3

    def __init__(self, channels: int) -> None:
        super().__init__()
        assert channels == 3

    def forward(self, x):
        return x.mean(dim=2)


def test_a_modality_cannot_have_a_name_that_torch_reserves():
    with pytest.raises(ValueError, match="torch has its own use for the name 'values'; give the modality another one"):
        make_model(("rgb", "values"), 3, ModelConfig(), seed=0, shapes={"values": (3,)})


def test_a_column_cannot_have_a_name_that_torch_reserves():
    used = {name for name in dir(torch.nn.ModuleDict()) if not name.startswith("_")}
    assert len(used) > 50
    assert not [name for name in used if is_custom_name(name)]


def test_the_channels_come_first_whatever_the_axes():
    spec = TensorSpec(shape=(2, 3, 4), mean=(0.0,) * 4, sd=(1.0,) * 4, sha256="")
    values = np.arange(24, dtype=np.float32).reshape(2, 3, 4)
    seen = custom_input(values, spec)
    assert seen.shape == custom_input(None, spec).shape == (4, 2, 3)
    assert seen[3, 1, 2] == values[1, 2, 3]


def test_large_numbers_are_standardised_without_loss_of_precision():
    spec = TensorSpec(shape=(3, 1), mean=(16777215.25,), sd=(0.75,), sha256="")  # no quarters in single precision
    seen = custom_input(np.array([[16777214], [16777215], [16777216]], dtype=np.float32), spec)
    np.testing.assert_allclose(seen[0], np.array([-1.25, -0.25, 0.75]) / 0.75, rtol=1e-6)


def test_the_report_names_the_column_among_the_features(data):
    assert summarize_dataset(data).features["pose"] == {"shape": "4x3"}


def test_an_inventory_counts_the_clips_that_have_the_tensor_and_the_bytes_of_its_files(data):
    inventory = take_inventory(data)
    assert {split.split: split.present["pose"] for split in inventory.splits} == {"train": 29, "val": 5, "test": 6}
    (pose,) = [kind for kind in inventory.storage if kind.name == "pose"]
    assert (pose.clips, pose.files) == (40, 4)
    assert pose.bytes == sum(path.stat().st_size for path in Path(data).rglob("pose.arrow"))
