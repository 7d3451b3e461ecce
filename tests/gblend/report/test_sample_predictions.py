from dataclasses import replace

import numpy as np
import pytest

from gblend.report.sample_clips import load_predictions, load_samples, predicting_run
from gblend.results.comparison import compare_runs
from gblend.runs.finished_runs import read_run
from gblend.schemas import FeatureSpec, RgbSpec, Task
from gblend.schemas.run import HOLDOUT_FILE, OUTPUTS_FILE
from gblend.scoring.head_outputs import HELDOUT, HeadOutputs, save_outputs
from gblend.storage.documents import write_json
from tests.support.shards import gradient_clip, write_dataset as write_shards
from tests.support.synthetic import result, write_run
from tests.support.synthetic_data import write_dataset


def outputs(predicted, labels):
    """Two heads: rgb gives 0.7 to ``predicted``, logmel gives 0.5 to class 0 and none for the last clip."""
    probabilities = np.full((2, len(labels), 3), 0.15)
    probabilities[0, np.arange(len(labels)), predicted] = 0.7
    probabilities[1] = [0.5, 0.25, 0.25]
    counted = np.ones((2, len(labels)), dtype=bool)
    counted[1, -1] = False
    return HeadOutputs(
        heads=("rgb", "logmel"),
        log_probs=np.log(probabilities).astype(np.float32),
        counted=counted,
        labels=np.array(labels),
        positions=np.arange(len(labels)),
    )


@pytest.fixture
def run(tmp_path):
    """A run that was trained on train-0 and train-2 with train-1 held out. Its rgb head is wrong about test-1."""
    write_dataset(tmp_path / "data")
    directory = tmp_path / "equal-s0"
    config = {"modalities": ["rgb", "logmel"], "missing": "zero"}
    write_run(directory, result("equal", 0, {"rgb": 0.5, "logmel": 0.5}), config=config)
    write_json(f"{directory}/{HOLDOUT_FILE}", ["train-1"])
    kept = {HELDOUT: outputs([1], [1]), "test": outputs([0, 2, 2], [0, 1, 2])}
    save_outputs(f"{directory}/{OUTPUTS_FILE}", {"": kept})
    loaded = read_run(str(directory))
    return replace(loaded, result=replace(loaded.result, heads=("rgb",)))


def test_every_head_has_its_predicted_class_and_probability(run, tmp_path):
    predictions = load_predictions(run, str(tmp_path / "data"), load_samples(str(tmp_path / "data"), per_split=3))
    by_clip = {
        clip: [(a.head, a.predicted_class, round(a.probability, 2), a.right) for a in of]
        for clip, of in predictions.clips.items()
    }
    assert by_clip["test-0"] == [("rgb", "noop", 0.7, True), ("logmel", "noop", 0.5, True)]
    assert by_clip["test-1"] == [("rgb", "left", 0.7, False), ("logmel", "noop", 0.5, False)]
    assert by_clip["test-2"] == [("rgb", "left", 0.7, True)]


def test_in_the_training_split_only_held_out_clips_have_predictions(run, tmp_path):
    predictions = load_predictions(run, str(tmp_path / "data"), load_samples(str(tmp_path / "data"), per_split=3))
    assert [clip for clip in predictions.clips if clip.startswith("train")] == ["train-1"]
    assert predictions.clips["train-1"][0].predicted_class == "fire"


def test_data_with_changed_labels_has_no_predictions(run, tmp_path):
    kept = {HELDOUT: outputs([1], [1]), "test": outputs([0, 2, 2], [0, 1, 1])}
    save_outputs(f"{run.directory}/{OUTPUTS_FILE}", {"": kept})
    predictions = load_predictions(run, str(tmp_path / "data"), load_samples(str(tmp_path / "data"), per_split=3))
    assert list(predictions.clips) == ["train-1"]


@pytest.fixture
def alarms(tmp_path):
    """A run on clips with several labels or none. Only its first prediction is sure. No test clip has a label."""
    labels = {"train": [[], [], [1]], "test": [None]}
    clips = {split: [gradient_clip(f"{split}-{i}", label=x) for i, x in enumerate(of)] for split, of in labels.items()}
    task = Task(name="alarm", kind="multi", classes=("bell", "horn"))
    write_shards(tmp_path / "data", clips, spec=FeatureSpec(rgb=RgbSpec(codec="raw")), tasks=(task,))
    directory = tmp_path / "equal-s0"
    write_run(directory, result("equal", 0, {"rgb": 0.5}), config={"modalities": ["rgb"], "missing": "zero"})
    write_json(f"{directory}/{HOLDOUT_FILE}", ["train-0", "train-1", "train-2"])
    heldout = HeadOutputs(
        heads=("rgb",),
        log_probs=np.log(np.array([[[0.9, 0.1], [0.4, 0.1], [0.1, 0.4]]], np.float32)),
        counted=np.ones((1, 3), dtype=bool),
        labels=np.array([[False, False], [False, False], [False, True]]),
        positions=np.arange(3),
    )
    save_outputs(f"{directory}/{OUTPUTS_FILE}", {"": {HELDOUT: heldout}})
    return read_run(str(directory))


def test_a_clip_without_classes_is_answered_rightly_if_none_is_likely_and_a_split_may_lack_labels(alarms, tmp_path):
    predictions = load_predictions(alarms, str(tmp_path / "data"), load_samples(str(tmp_path / "data"), per_split=3))
    right = {clip: prediction.right for clip, (prediction,) in predictions.clips.items()}
    assert right == {"train-0": False, "train-1": True, "train-2": True}


@pytest.mark.parametrize(("best_single", "answering"), [(0.5, "equal"), (0.95, "uni:rgb")])
def test_the_run_is_the_first_seed_of_the_recommended_network(tmp_path, best_single, answering):
    runs = []
    of_val = {"uni:rgb": best_single, "naive": 0.4, "equal": 0.6, "ensemble": 0.9}
    heads = {"uni:rgb": "rgb", "ensemble": "mean"}
    for method, val in of_val.items():
        head = heads.get(method, "fused")
        for seed in (1, 0):
            directory = tmp_path / f"{method.replace(':', '-')}-s{seed}"
            write_run(directory, result(method, seed, {head: 0.5}, val={head: val}))
            runs.append(read_run(str(directory)))
    chosen = predicting_run(compare_runs(runs))
    assert chosen is not None
    assert (chosen.result.method, chosen.result.seed) == (answering, 0)
