"""A comparison shows the scores that were asked for, with their cost, and replaces no table of the user."""

import json
import re
import shutil
import sys

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import f1_score, top_k_accuracy_score

import gblend as gb
from gblend.results.export import FIRST_COLUMNS

pytestmark = pytest.mark.in_process

LABELS = np.arange(144) % 6
SPLITS = np.repeat(["train", "val", "test"], [72, 36, 36])
FEATURES = {name: np.random.default_rng(at).normal(3 * np.eye(6)[LABELS]) for at, name in enumerate("ab")}
CONFIG = gb.recipes.features().with_settings({"epochs": 2, "min_epoch_steps": 20, "patience": 0, "predict_by": "fused"})


def write(out, *, rows=slice(None), labels=LABELS, splits=SPLITS):
    columns = {name: values.tolist() for name, values in FEATURES.items()}
    clips = pd.DataFrame({"id": [f"clip{at:03}" for at in range(144)], "split": splits, "label": labels, **columns})
    clips[rows].to_parquet(file := out.with_suffix(".parquet"))
    return gb.preprocess(gb.Manifest.from_table(file, videos=file), out=out, max_cpus=1)


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """A comparison whose dataset has got its test split after the training."""
    root = tmp_path_factory.mktemp("shown")
    methods = ["naive", "naive(min_epoch_steps=0)", "naive(epoch_passes=60)"]
    gb.compare(write(root / "data", rows=slice(108)), CONFIG, out=root / "comparison", methods=methods, seeds=[0])
    write(root / "data")
    return root / "comparison"


@pytest.fixture
def comparison(trained, tmp_path):
    return shutil.copytree(trained, tmp_path / "comparison")


@pytest.mark.report
def test_a_split_that_was_added_after_the_training_is_in_all_tables(comparison):
    evaluated = gb.load_comparison(comparison).evaluate(split="test")
    evaluated.save(comparison)
    assert "36 test clips, by the fused or only head; guessing scores 0.167" in " ".join(evaluated.to_text().split())
    page = (comparison / "report.html").read_text()
    assert "36 test clips" in page
    assert "confusion matrix of test clips" in page
    assert "cannot be found" not in page
    row = pd.read_csv(comparison / "table.csv").set_index("method").loc["naive"]
    clips = pd.read_parquet(comparison / "runs/naive-s0/evaluation/test-10xcentre.clips.parquet")
    scores = np.stack(clips["log_probs"])
    stored = json.loads((comparison / "runs/naive-s0/result.json").read_text())["scores"]["val"]
    assert row["test"] == pytest.approx(np.mean(scores.argmax(axis=1) == clips["label"]))
    assert row["test"] > 0.8
    assert row["test_top5"] == pytest.approx(top_k_accuracy_score(clips["label"], scores, k=5))
    assert row["test_f1"] == pytest.approx(f1_score(clips["label"], scores.argmax(axis=1), average="macro"))
    assert row["val_f1"] == pytest.approx(stored["fused"]["metrics"]["f1"])
    assert "Mean accuracy on 36 val clips" in evaluated.evaluate(split="val").to_text()


def test_corrected_labels_get_a_table_and_training_clips_in_a_new_split_a_note(tmp_path):
    data = write(tmp_path / "data", rows=slice(108))
    comparison = gb.compare(data, CONFIG, out=tmp_path / "out", methods=["linear"], seeds=[0])
    wrong = np.where(SPLITS == "val", (LABELS + 1) % 6, LABELS)
    write(tmp_path / "data", rows=slice(108), labels=wrong, splits=np.where(np.arange(144) < 12, "test", SPLITS))
    accuracy = re.search(
        r"today's clips and labels:.*?\nlogistic regression +\S+ +(\S+)", str(comparison.evaluate(split="val")), re.S
    )
    assert float(accuracy[1]) < 0.1
    assert re.search(r"For all methods: 12 of these 12 clips were in train", str(comparison.evaluate(split="test")))


def test_a_run_without_any_score_gets_a_table(tmp_path):
    run = gb.fit(write(tmp_path / "data", rows=slice(72)), CONFIG, out=tmp_path / "run", method="linear")
    write(tmp_path / "data")
    assert gb.load_comparison(run.path).evaluate(split="test").table["test"][0].as_py() > 0.8


def test_predictions_for_a_split_without_labels_are_not_said_to_have_other_labels(tmp_path):
    data = write(tmp_path / "data", labels=pd.Series(LABELS).astype(str).where(SPLITS != "test"))
    run = gb.fit(data, CONFIG, out=tmp_path / "run", method="linear")
    assert "other clips or labels" not in " ".join(str(gb.load_comparison(run.path).evaluate(split="test")).split())


def test_cost_is_in_proportion_to_the_steps(trained):
    comparison = gb.load_comparison(trained)
    rows = {row["method"]: row["training"] for row in comparison.to_json()["rows"]}
    steps_of_pass = round(72 / comparison.runs[0].config.batch_size)
    passes = {"naive": -(-20 // steps_of_pass), "naive(min_epoch_steps=0)": 1, "naive(epoch_passes=60)": 60}
    for method, count in passes.items():
        assert rows[method]["cost"] / rows["naive"]["cost"] == pytest.approx(count / passes["naive"])
        assert rows[method]["epochs"] / rows["naive"]["epochs"] == pytest.approx(count / passes["naive"])
    assert rows["linear"]["cost"] / rows["naive"]["cost"] == pytest.approx(1 / CONFIG.epochs)


def test_another_batch_size_for_the_same_steps_has_the_same_epochs(tmp_path):
    methods = ["naive(batch_size=18)", "naive(batch_size=36)"]
    comparison = gb.compare(write(tmp_path / "data"), CONFIG, out=tmp_path / "out", methods=methods, seeds=[0])
    rows = {row["method"]: row["training"] for row in comparison.to_json()["rows"]}
    small, large = (rows[method] for method in methods)
    assert large["cost"] == pytest.approx(2 * small["cost"])
    assert large["epochs"] == small["epochs"] == CONFIG.epochs


FORMER = ",".join(FIRST_COLUMNS)
CELLS = "," * (len(FIRST_COLUMNS) - 1)
WITH_WINDOWS = (
    f"{FORMER},val_windows,val_crops,test_windows,test_crops,val_central,test_central,val_accuracy,test_accuracy,"
    "val_top5,test_top5,val_balanced_accuracy,test_balanced_accuracy,val_f1,test_f1,val_mAP,test_mAP,val_mAUC,"
    "test_mAUC,val_d_prime,test_d_prime,val_LRAP,test_LRAP"
)


@pytest.mark.parametrize(
    ("text", "is_replaced"),
    [
        pytest.param(f"{FORMER}\nnaive{CELLS}\n", True, id="of 0.16.0"),
        pytest.param(f"{WITH_WINDOWS}\nnaive{',' * 39}\n", True, id="of 0.17.0"),
        pytest.param(f"{WITH_WINDOWS},verb/val\nnaive{',' * 40}\n", False, id="a column like that of a task"),
        pytest.param(f"{FORMER}\nnaive{CELLS}\nSmith 2024{CELLS}\n", False, id="another row"),
        pytest.param(f"{FORMER},remark\nnaive{CELLS},mine\n", False, id="another column"),
        pytest.param(f"{FORMER}\nnaive{CELLS},mine\n", False, id="another cell"),
        pytest.param("method,metric,runs,val\nnaive,accuracy,1,0.5\n", False, id="fewer columns"),
        pytest.param("", False, id="empty"),
        pytest.param("m\xe9thode\n", False, id="no UTF-8"),
    ],
)
def test_only_a_table_that_gblend_has_written_is_replaced(comparison, lines, text, is_replaced):
    (comparison / "table.csv").write_text(text, encoding="latin-1")
    gb.load_comparison(comparison).save_table(str(comparison))
    assert ((comparison / "table.csv").read_text(encoding="latin-1") != text) == is_replaced
    assert any("is a file of yours" in line for line in lines) != is_replaced


def test_the_row_of_a_deleted_run_goes(comparison):
    shutil.rmtree(comparison / "runs/naive-s0")
    gb.load_comparison(comparison).save_table(str(comparison))
    assert "naive" not in pd.read_csv(comparison / "table.csv")["method"].tolist()


def test_the_table_needs_no_working_custom_code(tmp_path, monkeypatch):
    (tmp_path / "fragile_lab.py").write_text(
        "import os, torch\ndef encoder(channels):\n    layer = torch.nn.Linear(channels, int(os.environ['WIDTH']))\n"
        "    layer.output_dim = layer.out_features\n    return layer\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("WIDTH", "8")
    config = CONFIG.with_settings({"model.encoders.other": {"a": "fragile_lab:encoder"}, "min_epoch_steps": 0})
    run = gb.fit(write(tmp_path / "data"), config, method="naive", out=tmp_path / "run")
    count = sum(each.numel() for each in run.load_model().network.parameters())
    monkeypatch.delenv("WIDTH")
    assert gb.load_comparison(run.path).table["parameters"].to_pylist() == [count]
    result = tmp_path / "run/result.json"
    result.write_text(json.dumps({k: v for k, v in json.loads(result.read_text()).items() if k != "parameters"}))
    assert gb.load_comparison(run.path).table["parameters"].to_pylist() == [None]
    del sys.modules["fragile_lab"]
