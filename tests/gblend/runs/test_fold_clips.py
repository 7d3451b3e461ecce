"""`evaluate`, `open_clips` and reports give a run the clips of its fold, wherever they are stored."""

import shutil

import numpy as np
import pandas as pd
import pytest

import gblend as gb
from gblend.runs.identity.label_agreement import SIGNIFICANCE, agree_beyond_chance

pytestmark = pytest.mark.in_process

CLIPS = 90
CONFIG = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0})


def table(*, seed=0, count=CLIPS):
    rng = np.random.default_rng(seed)
    labels = rng.integers(0, 3, count)
    return pd.DataFrame(
        {
            "id": [f"clip_{row:03}" for row in range(count)],
            "split": [("train", "val", "test")[row // 3 % 3] for row in range(count)],
            "label": [f"c{label}" for label in labels],
            "look": (rng.normal(size=(count, 3)) + 4 * np.eye(3)[labels]).tolist(),
        }
    )


def preprocess(clips, out, **options):
    clips.to_parquet(file := out.with_suffix(".parquet"))
    return gb.preprocess(gb.Manifest.from_table(file, videos=file), out=out, max_cpus=1, **options)


def fit(data, fold, out):
    run = gb.fit(data, CONFIG.with_settings({"fold": fold}), method="linear", out=out)
    assert run.scores["test"] > 0.8
    return run


def scored_ids(evaluation):
    return sorted(pd.read_parquet(evaluation.clips_path)["clip_id"])


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("folds")
    fit(preprocess(table().assign(fold=np.arange(CLIPS) % 3), root / "data"), "fold=1", root / "run")
    return root


OF_FOLD = [f"clip_{row:03}" for row in range(1, CLIPS, 3)]
LABELS = table()["label"]


@pytest.mark.parametrize(
    "labels",
    [
        pytest.param(LABELS.where(np.arange(CLIPS) % 2 == 0, table(seed=1)["label"]), id="half of them noise"),
        pytest.param(LABELS.replace({"c0": "c1", "c1": "c2", "c2": "c0"}), id="swapped names"),
        pytest.param(LABELS.replace({"c0": "zero"}), id="a new name"),
        pytest.param(LABELS.where(np.arange(CLIPS) < 2), id="nearly none"),
    ],
)
def test_a_copy_keeps_its_fold_whatever_its_labels(root, tmp_path, labels):
    copy, run = preprocess(table().assign(label=labels), tmp_path / "copy"), gb.load_run(root / "run")
    evaluation = run.evaluate(copy, views=1, out=tmp_path / "scores.json")
    assert scored_ids(evaluation) == OF_FOLD
    expected = [clip for clip in OF_FOLD if labels[int(clip[-3:])] in ("c0", "c1", "c2")]
    assert sorted(run.load_model().open_clips(copy.path).clip_ids) == expected
    note = f"fold=1 chooses the clips: {len(expected)} of the {CLIPS} given clips are scored."
    assert any(each.endswith(note) for each in evaluation.to_json()["notes"])


@pytest.mark.parametrize("has_dataset", [True, False], ids=["with its dataset", "without"])
def test_unrelated_clips_with_the_same_ids_are_all_scored(root, tmp_path, has_dataset):
    other = preprocess(table(seed=1, count=60).assign(split="test", fold=np.arange(60) % 3), tmp_path / "other")
    run = shutil.copytree(root / "run", tmp_path / "run")
    if not has_dataset:
        (run / "data.json").write_text('{"path": "/gone/nowhere", "checksums": {}}')
    evaluation = gb.load_run(run).evaluate(other, views=1)
    assert len(scored_ids(evaluation)) == len(gb.load_run(run).load_model().open_clips(other.path)) == 60
    (note,) = (note for note in evaluation.to_json()["notes"] if "no better than chance" in note)
    assert note.endswith("60 of the 60 given clips are scored.")


@pytest.mark.parametrize("has_dataset", [True, False], ids=["with its dataset", "without"])
def test_a_small_part_of_a_copy_keeps_its_column_of_folds(root, tmp_path, has_dataset):
    added = table(seed=1).assign(id=[f"new_{row:03}" for row in range(CLIPS)])
    clips = pd.concat([table()[:36], added]).assign(fold=np.arange(36 + CLIPS) % 3)
    copy, path = preprocess(clips, tmp_path / "copy"), shutil.copytree(root / "run", tmp_path / "run")
    if not has_dataset:
        (path / "data.json").write_text('{"path": "/gone/nowhere", "checksums": {}}')
    run, expected = gb.load_run(path), sorted(clips["id"][clips["fold"] == 1])
    assert (
        scored_ids(run.evaluate(copy, views=1)) == sorted(run.load_model().open_clips(copy.path).clip_ids) == expected
    )


def test_a_small_part_of_a_copy_is_refused_if_the_dataset_of_drawn_folds_is_gone(tmp_path):
    run = fit(preprocess(table(), tmp_path / "data"), "3-fold=1", tmp_path / "run")
    copy = preprocess(table()[:36], tmp_path / "copy")
    shutil.rmtree(tmp_path / "data")
    with pytest.raises(gb.InputError, match="would now have training clips"):
        run.evaluate(copy, views=1)


def test_noisy_labels_of_a_rare_class_agree_and_unrelated_ones_do_not():
    rows = np.arange(1000)
    own = rows % 100 == 0
    assert agree_beyond_chance(own.tolist(), (own ^ (rows % 9 == 0)).tolist())
    assert agree_beyond_chance(own.tolist(), (rows % 9 == 0).tolist()) is False


@pytest.mark.parametrize(("classes", "clips"), [(2, 40), (10, 60), (400, 2000)])
def test_unrelated_labels_seldom_pass_and_noisy_ones_always(classes, clips):
    rng, trials = np.random.default_rng(0), 100
    verdicts = []
    for _ in range(trials):
        own, other = rng.integers(classes, size=(2, clips))
        assert agree_beyond_chance(own.tolist(), np.where(np.arange(clips) % 4, own, other).tolist())
        verdicts.append(agree_beyond_chance(own.tolist(), other.tolist()))
    assert verdicts.count(False) >= trials * (1 - SIGNIFICANCE) - 3 * (trials * SIGNIFICANCE) ** 0.5


def test_drawn_folds_outlast_new_shards_and_their_table_but_not_other_labels(tmp_path):
    every = table(count=CLIPS + 1)
    kept, data = every[1:].reset_index(drop=True), tmp_path / "data"
    preprocess(every, data)
    run = fit(preprocess(kept, data), "3-fold=1", tmp_path / "run")
    before = scored_ids(run.evaluate(views=1))

    def assert_same_fold():
        assert scored_ids(run.evaluate(views=1)) == sorted(run.load_model().open_clips(data).clip_ids) == before
        assert "cannot be found" not in gb.load_comparison(run.path).evaluate(views=1).to_text()

    kept.at[0, "look"] = [0.0, 0.0, 0.0]
    preprocess(kept, data, on_change="redo")
    assert_same_fold()
    preprocess(kept, data, erase_removed=True)
    assert not (data / run.config.annotations_file).exists()
    assert_same_fold()

    preprocess(kept.assign(label=kept["label"][::-1].to_numpy()), data)
    with pytest.raises(gb.InputError, match="since the run's fold 3-fold=1 was drawn"):
        run.evaluate(views=1)
