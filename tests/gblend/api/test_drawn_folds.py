"""`compare` with a number of folds, on speakers who are in every split of the dataset."""

import numpy as np
import pytest

import gblend as gb

pytestmark = pytest.mark.in_process

CONFIG = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0, "model.tensor_width": 8})


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    rng = np.random.default_rng(0)
    speakers = np.arange(72) // 6
    features = {name: rng.normal(3 * np.eye(2)[speakers % 2]).astype(np.float32) for name in ("look", "sound")}
    splits = ["train", "val", "test"] * 24
    out = tmp_path_factory.mktemp("speakers") / "data"
    return gb.Dataset.from_arrays(features, speakers % 2, groups=speakers, splits=splits, out=out)


def test_drawn_folds_have_every_clip_once_whole_groups_and_balanced_classes(data):
    folds = [gb.load_run_data(data.path, CONFIG.with_settings({"fold": f"3-fold={at}"})) for at in range(3)]
    tested = [fold.splits["test"].index for fold in folds]
    assert sorted(int(clip) for index in tested for clip in index.clip_ids) == list(range(72))
    assert [len(set(index.groups)) for index in tested] == [4, 4, 4]
    assert [sum(index.labels[""].to_pylist()) for index in tested] == [12, 12, 12]


def test_further_seeds_keep_the_runs_of_the_first(data, tmp_path):
    first = gb.compare(data, CONFIG, methods=["naive"], folds=3, out=tmp_path)
    both = gb.compare(data, CONFIG, methods=["naive"], folds="3", seeds=[0, 1], out=tmp_path)
    assert {(run.seed, run.config.fold) for run in both.runs} == {(seed, f"3-fold={seed % 3}") for seed in range(6)}
    assert [run.to_json() for run in both.runs if run.seed < 3] == [run.to_json() for run in first.runs]
    assert "72 test clips in 3 folds" in both.to_text()
    run = both.runs[0]
    assert run.evaluate(views=1).to_json()["heads"]["fused"]["loss_nats"] == pytest.approx(
        run.to_json()["scores"]["test"]["loss_nats"], abs=1e-5
    )


def test_a_run_is_not_scored_on_folds_that_corrected_labels_have_changed(tmp_path):
    features = {"look": np.random.default_rng(0).normal(size=(60, 2))}
    options = {"splits": ["train"] * 60, "out": tmp_path / "data"}
    data = gb.Dataset.from_arrays(features, np.arange(60) % 2, **options)
    run = gb.fit(data, CONFIG.with_settings({"fold": "3-fold=0"}), method="uni:look", out=tmp_path / "run")
    gb.Dataset.from_arrays(features, np.arange(60) // 30, **options)
    with pytest.raises(gb.InputError, match="since the run's fold 3-fold=0 was drawn"):
        run.evaluate(views=1)


def test_without_folds_the_groups_in_train_are_counted(data, tmp_path):
    comparison = gb.compare(data, CONFIG, methods=["linear"], seeds=[0], out=tmp_path)
    assert "12 of the 12 test groups are also in train" in comparison.to_text(brief=True)


@pytest.mark.parametrize("folds", [-1, 0, 2, 13])
def test_an_impossible_number_is_refused(data, tmp_path, folds):
    with pytest.raises(gb.InputError, match=f"at least 3 .* at most the 12 groups .* got {folds};"):
        gb.compare(data, CONFIG, folds=folds, out=tmp_path)


@pytest.mark.parametrize("second", [lambda at: f"noun{at % 3}", lambda at: ["rain", "wind"][: at % 3]])
def test_differences_on_several_tasks_are_those_of_the_stored_scores(tmp_path, second):
    rng = np.random.default_rng(0)
    features = {name: rng.normal(size=(90, 4)).astype(np.float32) for name in ("look", "sound")}
    labels = {"verb": [f"verb{at % 2}" for at in range(90)], "other": [second(at) for at in range(90)]}
    data = gb.Dataset.from_arrays(features, labels, out=tmp_path / "data")
    config = CONFIG.with_settings({"fold": "3-fold=0"})
    main = gb.compare(data, config, methods=["naive"], seeds=[0], out=tmp_path / "out").to_json()
    for table in (main, *main["by_task"].values()):
        linear, naive = (row["test"]["fused"]["mean"] for row in table["rows"])
        difference = table["rows"][0]["differences"]["naive"]
        assert difference["mean"] == pytest.approx(linear - naive)
        assert (difference["clips"], difference["lacks"]) == (table["clips"], "seeds")
