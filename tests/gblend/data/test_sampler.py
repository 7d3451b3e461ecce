import numpy as np
import pyarrow as pa
import pytest

import gblend as gb
from gblend.data.batches import training_batches, training_loader
from gblend.data.run_data import load_run_data
from gblend.data.sampler import balanced_weights, sample_epoch
from gblend.schemas import Task
from tests.support.feature_tables import write_features
from tests.support.tone_videos import RGB, SETTINGS, write_videos
from tests.support.trained_runs import train_run

TASK = Task(name="label", kind="single", classes=("a", "b", "c", "absent"))
LABELS = np.repeat([0, 1, 2], [270, 27, 3])
WEIGHTS = balanced_weights({"": pa.array(LABELS)}, {"": TASK})


@pytest.mark.parametrize("seed", range(5))
def test_every_clip_comes_as_often_as_expected_but_for_rounding(seed):
    counts = np.bincount(sample_epoch(300, entropy=(seed,), weights=WEIGHTS), minlength=300)
    assert np.abs(counts - 100 / np.bincount(LABELS)[LABELS]).max() < 1


def test_equal_weights_give_every_clip_once():
    assert sorted(sample_epoch(50, entropy=(3,), weights=np.full(50, 0.3))) == list(range(50))


def test_unlabelled_clips_weigh_nothing_for_a_task_and_empty_ones_are_a_class():
    events = Task(name="events", kind="multi", classes=("dog",))
    labels = {"label": pa.array([0, 0, 1, None]), "events": pa.array([[0], [], [], None], pa.list_(pa.int32()))}
    weights = balanced_weights(labels, {"label": TASK, "events": events})
    assert weights.tolist() == [1 / 4 + 1 / 2, 1 / 4 + 1 / 4, 1 / 2 + 1 / 4, 0]


def test_batches_do_not_depend_on_the_workers():
    def of(rank, world):
        return training_batches(300, batch_size=30, entropy=(1,), rank=rank, world=world, weights=WEIGHTS)

    assert [sorted(a + b) for a, b in zip(of(0, 2), of(1, 2), strict=True)] == list(map(sorted, of(0, 1)))


def test_a_clip_that_is_drawn_again_shows_another_window_also_after_resuming(tmp_path):
    clips = gb.Manifest.from_folder(write_videos(tmp_path / "videos"))
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb"], rgb=RGB)
    train = load_run_data(data.path, gb.recipes.small_cpu().with_settings(SETTINGS)).train

    def windows(steps, first_step):
        return [
            batch.arrays["rgb"].numpy().tobytes() for batch in training_loader(train, [[0]] * steps, (7,), first_step)
        ]

    assert len(set(windows(8, 0))) > 1
    assert windows(3, 5) == windows(8, 0)[5:]


def test_balanced_sampling_finds_the_rare_class_and_leaves_measurements_unweighted(tmp_path):
    rng = np.random.default_rng(0)
    rare = np.arange(1600) % 16 == 0
    features = {name: 0.8 * rare[:, None] + rng.normal(size=(len(rare), 2)) for name in "ab"}
    splits = np.repeat(["train", "val"], 800)
    data = write_features(tmp_path, features, {"label": np.where(rare, "rare", "common")}, splits)
    scores = {}
    for sampling in ("uniform", "balanced"):
        config = gb.recipes.features().with_settings({"epochs": 2, "modalities": ["a", "b"], "sampling": sampling})
        result = train_run(
            tmp_path / sampling, "naive", config=config, data=load_run_data(data.path, config), data_path=data.path
        )
        scores[sampling] = result.primary_score("val")
    assert scores["balanced"].metric == "balanced_accuracy"
    assert scores["balanced"].value > scores["uniform"].metrics["balanced_accuracy"] + 0.08
    uniform, balanced = (gb.load_run(tmp_path / name).history.to_pylist()[0] for name in scores)
    assert uniform.pop("holdout_score") > 0.8 > 0.6 > balanced.pop("holdout_score")  # Each has the metric of its run.
    assert uniform == balanced


def test_balancing_twice_is_refused():
    with pytest.raises(gb.InputError, match="both balanced"):
        gb.recipes.features().with_settings({"sampling": "balanced", "loss.class_weights": "balanced"})
