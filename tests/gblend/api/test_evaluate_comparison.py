"""Scores by several windows: for a whole comparison, in its report, and for every clip."""

import json
import shutil
from functools import partial

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.workers.ray_worker import RayWorker
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors, write_features
from tests.support.frame_folders import write_wav
from tests.support.tone_videos import SETTINGS

pytestmark = [pytest.mark.slow, pytest.mark.report, pytest.mark.in_process]

CONFIG = gb.recipes.small_cpu().with_settings(
    {**SETTINGS, "modalities": ["rgb", "logmel"], "epochs": 2, "predict_by": "mean"}
)


@pytest.fixture(scope="module")
def trained(tone_data, tmp_path_factory):
    out = tmp_path_factory.mktemp("comparison")
    gb.compare(tone_data, CONFIG, out=out, methods=["equal", "ensemble"], seeds=[0])
    return out


@pytest.fixture
def comparison(trained, tmp_path):
    return shutil.copytree(trained, tmp_path / "comparison")


def test_without_an_evaluation_the_scores_name_the_central_window(trained):
    assert "test clips (central window)" in (trained / "report.html").read_text()
    assert json.loads((trained / "table.json").read_text())["windows"]["test"]["windows_in_time"] == 1


def test_one_worker_of_a_cluster_scores_all_runs(ray_session, comparison, monkeypatch):
    files_at_start = []
    run = RayWorker.run

    def record(worker, *arguments):
        files_at_start.append((worker, len([*comparison.glob("runs/*/evaluation/*.json")])))
        return run(worker, *arguments)

    monkeypatch.setattr(RayWorker, "run", record)
    gb.load_comparison(comparison).evaluate(views=2, compute=gb.ComputeConfig(in_process=False))
    assert files_at_start == [(files_at_start[0][0], count) for count in range(3)]


def test_table_and_report_compare_by_the_stored_scores(comparison):
    assert main(["evaluate", "--run", str(comparison), "--clips", "3"]) == 0
    assert "test clips (3 windows)" in (comparison / "report.html").read_text()
    clips = {
        run.name: pd.read_parquet(run / "evaluation/test-3xcentre.clips.parquet")
        for run in (comparison / "runs").iterdir()
    }
    rgb, logmel, ensemble = (
        np.exp(np.stack(clips[f"{name}-s0"]["log_probs"])) for name in ("uni-rgb", "uni-logmel", "ensemble")
    )
    assert ensemble == pytest.approx((rgb + logmel) / 2, abs=1e-6)
    table = json.loads((comparison / "table.json").read_text())
    assert [(each["split"], each["windows"]["windows_in_time"]) for each in table["views"]] == [
        ("val", 1),
        ("test", 1),
        ("test", 3),
    ]
    flat = pd.read_csv(comparison / "table.csv").set_index("method")
    assert flat[["val_windows", "test_windows", "test_crops"]].drop_duplicates().to_numpy().tolist() == [[1, 3, 1]]
    assert flat["test_central"].to_dict() == {
        run.method: run.scores["test"] for run in gb.load_comparison(comparison).runs
    }
    assert "are those of the central window" not in (comparison / "report.html").read_text()
    for row in table["rows"]:
        of_run = clips[f"{row['method'].replace(':', '-')}-s0"]
        assert row["test"][row["primary"]]["mean"] == (of_run["log_probs"].map(np.argmax) == of_run["label"]).mean()
    equal = next(row for row in table["rows"] if row["method"] == "equal")
    single = next(row for row in table["rows"] if row["method"] == table["best_single"])
    lead = equal["differences"]["best single"]
    assert lead["mean"] == pytest.approx(equal["test"]["fused"]["mean"] - single["plain_score"])
    assert lead["noise"] is not None
    assert lead["lacks"] != "known groups"

    path = comparison / "runs/equal-s0/evaluation/test-3xcentre.json"
    scores = json.loads(path.read_text())
    scores["ways"]["mean"]["metrics"]["accuracy"] = 0.123
    path.write_text(json.dumps(scores))
    rows = gb.load_comparison(comparison).table.to_pylist()
    assert next(row["test"] for row in rows if row["method"] == "equal") == 0.123

    path.write_text(json.dumps({**scores, "annotations_file": "annotations-corrected.parquet"}))
    assert gb.load_comparison(comparison).to_json()["windows"]["test"]["windows_in_time"] == 3
    of_clips = pq.read_table(path.with_suffix(".clips.parquet"))
    at = of_clips.column_names.index("label")
    corrected = of_clips.set_column(at, of_clips.field(at), of_clips["label"].take([0] * len(of_clips)))
    pq.write_table(corrected, path.with_suffix(".clips.parquet"))
    again = gb.load_comparison(comparison).to_json()
    assert again["windows"]["test"]["windows_in_time"] == 1
    assert "other clips or labels" in again["notes"][-2]
    assert again["notes"][-1].startswith("Only 3 of 4 runs have test scores with 3 windows")


def test_flags_for_one_run_are_refused(comparison, capsys):
    assert main(["evaluate", "--run", str(comparison), "--missing", "zero"]) == 1
    assert "--missing changes nothing for a comparison" in capsys.readouterr().err


def test_every_clip_has_a_row_with_or_without_label_and_modality(tmp_path):
    labels = [None if split == "test" or at == 120 else f"class{CLASSES[at]}" for at, split in enumerate(SPLITS)]
    features = {"a": list(noisy_vectors(8, seed=0)), "b": list(noisy_vectors(8, seed=1))}
    features["b"][121] = None
    data = write_features(tmp_path, features, {"label": pa.array(labels)})
    run = gb.fit(data, gb.recipes.features().with_settings({"epochs": 2}), out=tmp_path / "run")

    val = run.evaluate(split="val", views=1)
    rows = pd.read_parquet(val.clips_path).set_index("clip_id")
    assert len(rows) == 60
    assert rows.index[rows["log_probs"].isna()].tolist() == ["clip121"]
    assert val.scores["accuracy"] == run.scores["val"]

    test = run.evaluate(split="test", views=1)
    assert test.scores == {}
    predicted = pd.read_parquet(test.clips_path).sort_values("clip_id")["log_probs"].map(np.argmax)
    assert (predicted.to_numpy() == CLASSES[SPLITS == "test"]).mean() > 0.7


def test_a_repaired_training_file_costs_no_score_of_val(tmp_path):
    for at in range(24):
        file = tmp_path / "media" / ("train" if at < 16 else "val") / f"class{at % 2}" / f"{at}.wav"
        write_wav(file, 0.5 * np.sin(np.arange(24000) * (0.1 + at % 2 + at / 1000)))
    manifest = gb.Manifest.from_folder(tmp_path / "media")
    preprocess = partial(gb.preprocess, manifest, out=tmp_path / "data", modalities=["logmel"], max_error_rate=0.5)
    broken = {file: file.read_bytes() for file in (tmp_path / "media").glob("train/*/[01].wav")}
    for file in broken:
        file.write_bytes(b"cut off")
    comparison = gb.compare(preprocess(), "small-cpu", out=tmp_path / "out", seeds=[0, 1])
    for file, contents in broken.items():  # The second repair deletes the annotations of the runs.
        file.write_bytes(contents)
        preprocess(on_change="redo")
        evaluated = comparison.evaluate(split="val", views=2)
        assert "val clips (2 windows)" in evaluated.to_text()
        assert evaluated.to_json()["notes"] == comparison.to_json()["notes"]
        assert evaluated.table["val"][0].as_py() > 0.8
