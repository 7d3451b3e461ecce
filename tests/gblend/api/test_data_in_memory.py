"""Arrays, DataFrames, records and NumPy's numbers, as programs have them."""

import logging
from inspect import unwrap  # The tests check annotations, and users' programs do not.

import numpy as np
import pandas as pd
import pytest
import torch

import gblend as gb
from gblend.api.arrays import table_of_arrays
from gblend.storage.dataset_files import read_dataset_info
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors

pytestmark = pytest.mark.in_process

X = {"audio": noisy_vectors(8, seed=0), "video": noisy_vectors(4, seed=1)}
CONFIG = gb.recipes.features().with_settings({"epochs": 2})
HERE = gb.ComputeConfig(in_process=True)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return gb.Dataset.from_arrays(X, CLASSES, out=tmp_path_factory.mktemp("data"))


def splits_of(data):
    ledger = data.ledger().to_pandas().sort_values("clip_id")
    return ledger["split"].to_numpy()


def test_arrays_are_compared_in_two_statements(data, tmp_path):
    comparison = gb.compare(data, CONFIG, methods=["equal"], seeds=np.arange(1), out=tmp_path, compute=HERE)
    assert data.splits == {"train": 144, "val": 48, "test": 48}
    assert min(run.scores["test"] for run in comparison.runs) > 0.7


@pytest.mark.release
def test_auto_takes_the_dataset(data, tmp_path, monkeypatch):
    monkeypatch.setattr("gblend.api.auto.features", lambda: CONFIG)  # tests/jobs/test_auto.py trains the whole recipe.
    result = gb.auto(data, out=tmp_path)
    assert [(score.source, score.clips) for score in result.scores] == [("cross-validation", 240)]
    model = result.model
    probabilities = model.load_model()({"audio_features": X["audio"], "video": X["video"]})
    assert (probabilities[model.to_json()["predict_by"]].argmax(dim=1).numpy() == CLASSES).mean() > 0.7


def test_groups_stay_in_one_split_and_given_splits_are_kept(tmp_path):
    groups = np.arange(len(CLASSES)) // 12
    drawn = splits_of(gb.Dataset.from_arrays(X, CLASSES, groups=groups, out=tmp_path / "drawn"))
    assert set(drawn) == {"train", "val", "test"}
    assert pd.Series(drawn).groupby(groups).nunique().max() == 1
    assert splits_of(gb.Dataset.from_arrays(X, CLASSES, splits=SPLITS, out=tmp_path / "given")).tolist() == [*SPLITS]


def test_tensors_sequences_missing_modalities_and_several_tasks(tmp_path):
    steps = [None if at == 0 else torch.ones(1 + at % 3, 4) * at for at in range(len(CLASSES))]
    tags = pd.DataFrame({"odd": CLASSES % 2, "large": CLASSES > 0})
    features = {"audio": torch.from_numpy(X["audio"]).bfloat16().requires_grad_(), "video": steps}
    data = gb.Dataset.from_arrays(features, {"kind": torch.from_numpy(CLASSES), "tags": tags}, out=tmp_path)
    assert data.counts["present"] == {"audio_features": 240, "video": 239}
    assert [(task.name, task.kind, task.classes) for task in data.tasks] == [
        ("kind", "single", ("0", "1", "2")),
        ("tags", "multi", ("large", "odd")),
    ]


def test_the_same_arrays_are_kept_and_others_are_refused(tmp_path):
    gb.Dataset.from_arrays(X, CLASSES, out=tmp_path)
    again = gb.Dataset.from_arrays(X, CLASSES, out=tmp_path)
    assert again.counts["kept_shards"] == again.counts["shards"]
    with pytest.raises(gb.InputError, match=r"other values in the arrays; choose another out= or delete it"):
        gb.Dataset.from_arrays({**X, "audio": X["audio"] + 1}, CLASSES, out=tmp_path)


@pytest.mark.parametrize(
    ("features", "labels", "message"),
    [
        (X["audio"], CLASSES, "must map names of modalities to arrays"),
        ({"audio": X["audio"][:10]}, CLASSES, "audio has 10, label has 240"),
        ({"label": X["audio"]}, CLASSES, "cannot be the name of a modality"),
        ({"audio": ["text"] * 240}, CLASSES, r"features\['audio'\] must be numbers"),
        ({"audio": np.where(np.arange(240)[:, None] == 17, np.nan, X["audio"])}, CLASSES, "not finite in row 17"),
        (X, X["video"], "must be 0 and 1"),
    ],
)
def test_wrong_arrays_are_one_line(features, labels, message):
    with pytest.raises(gb.InputError, match=message):
        unwrap(table_of_arrays)(features, labels, groups=None, splits=None, seed=0)


def test_data_in_place_of_a_path_names_the_way_that_works(data, tmp_path):
    table = pd.DataFrame({"id": range(240), "label": CLASSES, "split": SPLITS, "audio": list(X["audio"])})
    for call in (
        lambda: unwrap(gb.compare)(table, "features", out=tmp_path),
        lambda: gb.auto(table, out=tmp_path),
        lambda: unwrap(gb.Manifest.from_dataset.__func__)(gb.Manifest, "csv", videos=table),
    ):
        with pytest.raises(gb.InputError, match=r"Dataset\.from_arrays"):
            call()


def test_numbers_of_numpy_are_seeds_and_settings(data, tmp_path):
    settings = {"epochs": np.int64(1), "optim.learning_rate": np.float32(0.01), "model.tensor_dropout": np.zeros(2)}
    run = gb.fit(data, CONFIG.with_settings(settings), out=tmp_path, seed=np.int64(1), compute=HERE)
    assert (run.seed, run.config.optim.learning_rate, run.config.model.tensor_dropout) == (1, 0.01, (0.0, 0.0))
    with pytest.raises(gb.InputError, match=r"seeds must be a list of seeds, such as .* got 3"):
        unwrap(gb.compare)(data, CONFIG, out=tmp_path / "comparison", seeds=3)
    with pytest.raises(gb.InputError, match="views"):
        run.evaluate(views=0)


FRAME = pd.DataFrame({"path": ["a.mp4", "b.mp4"], "split": "train", "label": ["x", "y"]})


@pytest.mark.parametrize(
    ("table", "classes"),
    [
        (FRAME.set_index("path", drop=False), ("x", "y")),
        (FRAME.set_index("path"), ("x", "y")),
        (FRAME.assign(label=pd.cut([1, 7], [0, 5, 10])), ("(0, 5]", "(5, 10]")),
        (FRAME.assign(remark=[1, "text"]), ("x", "y")),
        (FRAME.to_dict("records"), ("x", "y")),
    ],
)
def test_tables_as_programs_have_them(table, classes, tmp_path):
    for name in FRAME["path"]:
        (tmp_path / name).write_bytes(name.encode())
    assert gb.Manifest.from_table(table, videos=tmp_path).tasks[0].classes == classes


def test_a_repeated_column_is_named(tmp_path):
    with pytest.raises(gb.InputError, match="two columns 'label'"):
        gb.Manifest.from_table(pd.concat([FRAME, FRAME["label"]], axis=1), videos=tmp_path)


def test_features_with_semicolons_and_decimal_commas(tmp_path):
    table = pd.DataFrame(X["video"], columns=[f"video_{at}" for at in range(4)])
    table.assign(id=range(240), label=CLASSES, split=SPLITS).to_csv(
        tmp_path / "x.csv", sep=";", decimal=",", index=False
    )
    data = gb.preprocess(gb.Manifest.from_table(tmp_path / "x.csv", videos=tmp_path / "x.csv"), out=tmp_path / "data")
    assert read_dataset_info(data.path).columns["video"].mean == pytest.approx(X["video"][:120].mean(axis=0), abs=1e-4)


def test_groups_in_several_folds_are_a_warning_that_stays_in_the_report(tmp_path, caplog):
    rows = np.arange(240)
    table = pd.DataFrame({"id": rows, "label": CLASSES, "split": "train", "audio": list(X["audio"])})
    table.assign(group=rows // 10, fold=rows // 3 % 3).to_parquet(file := tmp_path / "table.parquet")
    data = gb.preprocess(gb.Manifest.from_table(file, videos=file), out=tmp_path / "data")
    gb.compare(data, CONFIG, methods=["linear"], folds="fold", out=tmp_path / "out", compute=HERE)
    text = "Groups with clips in several folds: 24"
    assert [record.levelno for record in caplog.records if text in record.getMessage()] == [logging.WARNING]
    gb.load_comparison(tmp_path / "out").write_report(tmp_path / "again.html")
    assert text in (tmp_path / "again.html").read_text()
