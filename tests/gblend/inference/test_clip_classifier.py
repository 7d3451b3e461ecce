"""`gblend.load_network` on other datasets and wrong inputs. tests/properties has its probabilities."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
import torch
from torch.utils.data import DataLoader

import gblend
from gblend.data.choose_window import Views
from gblend.runs.evaluation import measure_views, open_evaluation
from gblend.schemas import tensor_schema
from gblend.schemas.heads import head_name
from gblend.schemas.tensor import TensorForm
from gblend.scoring.head_outputs import split_refit
from gblend.scoring.predictors import predictors
from gblend.storage.dataset_files import read_dataset_info
from tests.gblend.data.test_tensor_column import SHAPE, with_column
from tests.support.noisy_dataset import CONFIG, EVENT, SPEC, noisy_clip, train_on, write_noisy
from tests.support.shards import write_dataset

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    return write_noisy(tmp_path_factory.mktemp("noisy"))


@pytest.fixture(scope="module")
def run(data, tmp_path_factory) -> str:
    return train_on(data, tmp_path_factory.mktemp("equal"), "equal")


def predictions_of(run: str, data: str, split: str = "test") -> dict[str, np.ndarray]:
    """Classify a split with the module alone, in batches of three."""
    network = gblend.load_network(run)
    with torch.inference_mode():
        batches = DataLoader(network.open_clips(data, split=split), 3)
        predictions = [network(batch["inputs"], batch["present"]) for batch in batches]
    return {name: np.concatenate([prediction[name] for prediction in predictions]) for name in predictions[0]}


def assert_what_evaluate_finds(run: str, data: str) -> None:
    """Compare every head and every predictor, also where they have no prediction."""
    trained, test = open_evaluation(run, data, "test", Views(windows_in_time=1))
    predictions = predictions_of(run, data)
    compared = set()
    of_heads, refitted = split_refit(measure_views(trained, test.clips))
    for key, outputs in of_heads.items():
        found = {head: (outputs.log_probs[i], outputs.counted[i]) for i, head in enumerate(outputs.heads)}
        if key in trained.choices:
            combined = predictors(outputs, trained.choices[key], refitted.get(key))
            found |= {name: (by.log_probs, by.has_prediction) for name, by in combined}
        labelled = outputs.counted.any(axis=0)
        for name, (log_probs, has_prediction) in found.items():
            probabilities = predictions[head_name(key, name)]
            np.testing.assert_allclose(probabilities[has_prediction], np.exp(log_probs[has_prediction]), atol=1e-6)
            assert np.isnan(probabilities[labelled & ~has_prediction]).all()
            compared.add(head_name(key, name))
    assert compared == set(predictions)


def test_a_state_saved_before_classifiers_had_a_refitted_head_loads(run):
    network = gblend.load_network(run)
    state = network.state_dict()
    earlier = {name: values for name, values in state.items() if not name.startswith("refitted_head.")}
    assert len(earlier) < len(state)
    network.load_state_dict(earlier)


def test_clips_without_labels_can_be_classified(run, tmp_path):
    clips = [noisy_clip(f"t{i}", i, labels={"action": None}) for i in range(5)]
    challenge = write_dataset(tmp_path, {"test": clips}, spec=SPEC)
    assert [clip["label"] for clip in gblend.load_network(run).open_clips(challenge)] == [-1] * 5
    assert np.isfinite(predictions_of(run, challenge)["stack"]).all()


def as_from_files(data: str, *, steps: int) -> str:
    """Turn the column of a dataset into one that was made of files, whose tensors are stretched to ``steps``."""
    schema = tensor_schema("pose", TensorForm.of(SHAPE))
    for path in Path(data).rglob("pose.arrow"):
        stored = pa.ipc.open_file(path.read_bytes())
        batches = [stored.get_batch(i) for i in range(stored.num_record_batches)]
        with pa.ipc.new_file(str(path), schema) as file:
            for batch in batches:
                file.write_batch(batch.replace_schema_metadata(schema.metadata))
    info = read_dataset_info(data)
    spec = replace(info.columns["pose"], shape=(steps, *SHAPE[1:]), sha256="")
    (Path(data) / "dataset.json").write_text(replace(info, columns={"pose": spec}).dumps())
    return data


def test_tensors_of_another_dataset_get_the_length_that_the_network_knows(tmp_path):
    data = as_from_files(with_column(tmp_path / "data"), steps=5)
    other = as_from_files(with_column(tmp_path / "other"), steps=9)
    run = train_on(data, tmp_path / "run", "equal", replace(CONFIG, epochs=1))
    assert gblend.ClipDataset(other, window=CONFIG.input)[0]["inputs"]["pose"].shape == (9, 3)
    assert gblend.load_network(run).open_clips(other)[0]["inputs"]["pose"].shape == (5, 3)
    assert_what_evaluate_finds(run, other)


def test_wrong_inputs_are_one_line(run, data, tmp_path):
    network = gblend.load_network(run)
    inputs = {name: values[None] for name, values in network.open_clips(data)[0]["inputs"].items()}
    with pytest.raises(ValueError, match="the model reads rgb, flow, logmel, and inputs have no logmel"):
        network({"rgb": inputs["rgb"], "flow": inputs["flow"]})
    with pytest.raises(ValueError, match=r"rgb must be \(batch, 2, 3, 8, 8\), got \(1, 2, 8, 8, 3\)"):
        network({**inputs, "rgb": inputs["rgb"].permute(0, 1, 3, 4, 2)})
    with pytest.raises(ValueError, match="was trained on"):
        network.open_clips(write_noisy(tmp_path, tasks=(EVENT,)))
    with pytest.raises(ValueError, match="holds no result"):
        gblend.load_network(tmp_path)
