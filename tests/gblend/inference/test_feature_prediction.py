"""A run on features predicts what it was trained from, with the probabilities that its training has stored."""

import json

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from tests.support.small_classifiers import HERE

pytestmark = pytest.mark.in_process

LABELS = np.arange(90) % 3
RNG = np.random.default_rng(0)
AUDIO = (np.eye(3)[LABELS] * 4 + RNG.normal(size=(90, 3))).astype(np.float32)
POSE = (LABELS[:, None, None] + RNG.normal(size=(90, 4, 2))).astype(np.float32)
IDS = [f"c{number:02}" for number in range(70, 90)]
TABLE = pa.table({"id": IDS, "label": LABELS[70:], "audio": AUDIO[70:].tolist(), "pose": POSE[70:].tolist()})


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    root, splits = tmp_path_factory.mktemp("features"), ["train"] * 55 + ["val"] * 15 + ["test"] * 20
    data = gb.Dataset.from_arrays({"audio": AUDIO, "pose": POSE}, LABELS, splits=splits, out=root / "data")
    return gb.fit(data, "features", method="linear", out=root / "run", compute=HERE)


def saved(table, path):
    pq.write_table(table, path)
    return path


def as_files(folder):
    for name, audio, pose in zip(IDS, AUDIO[70:], POSE[70:], strict=True):
        np.savez(folder / f"{name}.npz", audio=audio, pose=pose)
    return folder


def as_steps(folder):
    """Write a row for each step of a clip."""
    rows = [
        {"id": name, "time": step, "pose_0": x, "pose_1": y} for name, pose in zip(IDS, POSE[70:], strict=True)
        for step, (x, y) in enumerate(pose)
    ]  # fmt: skip
    frame = pd.DataFrame(rows)
    frame.loc[frame["time"] == 0, ["audio_0", "audio_1", "audio_2"]] = AUDIO[70:]
    frame.to_csv(folder / "steps.csv", index=False)
    return folder / "steps.csv"


FORMS = {
    "arrays": lambda _: {"audio": AUDIO[70:], "pose": POSE[70:]},
    "tensors": lambda _: {"audio": torch.tensor(AUDIO[70:], requires_grad=True), "pose": torch.tensor(POSE[70:])},
    "lists": lambda _: {"audio": AUDIO[70:].tolist(), "pose": [*POSE[70:]]},
    "records": lambda _: TABLE.to_pylist(),
    "arrow": lambda _: TABLE,
    "data frame": lambda _: TABLE.to_pandas(),
    "data frame without ids": lambda _: TABLE.drop_columns("id").to_pandas(),
    "parquet": lambda folder: saved(TABLE, folder / "table.parquet"),
    "parquet without ids": lambda folder: saved(TABLE.drop_columns("id"), folder / "table.parquet"),
    "manifest": lambda folder: gb.Manifest.from_table(
        saved(TABLE.append_column("split", [["test"] * 20]), folder / "t.parquet"), videos=folder / "t.parquet"
    ),
    "csv of steps": as_steps,
    "npz": as_files,
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_of_the_features_has_the_stored_predictions(run, tmp_path, form):
    predictions = run.predict(FORMS[form](tmp_path))
    stored = np.load(f"{run.path}/predictions.npz")
    expected = np.exp(stored["test.log_probs"][[*stored["heads"]].index("fused")])
    np.testing.assert_allclose([each.outputs["fused"] for each in predictions], expected, atol=1e-5)
    assert np.mean([each.label == str(label) for each, label in zip(predictions, LABELS[70:], strict=True)]) > 0.9


def test_one_clip_needs_no_axis_of_clips(run):
    assert [each.label for each in run.predict({"audio": AUDIO[0], "pose": POSE[0]})] == ["0"]


def test_a_long_sequence_has_the_mean_prediction_of_its_windows(run):
    (whole,) = run.predict({"audio": AUDIO[0], "pose": np.concatenate(POSE[:3])})
    windows = run.predict({"audio": AUDIO[[0, 0, 0]], "pose": POSE[:3]})
    np.testing.assert_allclose(whole.outputs["fused"], np.mean([w.outputs["fused"] for w in windows], 0), atol=1e-5)
    assert whole.note == "longer than the training clips: mean of 3 windows"
    assert whole.note_kinds == ("long-clip",)


def test_a_bad_row_costs_no_other(run):
    audio = [AUDIO[0], np.full(3, np.nan), None, AUDIO[3]]
    predictions = run.predict({"audio": audio, "pose": POSE[:4]})
    assert [(each.file, each.label) for each in predictions] == [("0", "0"), ("1", None), ("2", None), ("3", "0")]
    assert "not finite" in predictions[1].error
    assert "no audio_features" in predictions[2].error


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        ({"audio": AUDIO, "poses": POSE}, "the run reads audio_features, pose; got features of audio, poses"),
        ({"audio": AUDIO, "pose": POSE[:5]}, "audio_features has 90, pose has 5"),
        ({"audio": AUDIO[:, :2], "pose": POSE}, r"audio_features has the shape \(2,\), and the run reads \(3\)"),
        ({"audio": ["a"], "pose": POSE}, r"must be numbers of shape \(clips, 3\)"),
        (AUDIO, "the run reads several modalities; name the arrays"),
        (pd.DataFrame({"x_0": [1.0], "x_1": [2.0]}), "the run reads audio_features, pose, and the table has x"),
        (TABLE.set_column(0, "id", [[*IDS[:-1], None]]), "row 19 of the table has no id"),
        (b"\0" * 100, "which a video file does not hold"),
    ],
)
def test_other_features_are_refused(run, given, problem):
    with pytest.raises(gb.InputError, match=problem):
        run.predict(given)


def test_the_command_predicts_a_table_into_lines_and_into_parquet(run, tmp_path, capsys):
    command = ["predict", "--run", run.path, str(saved(TABLE, tmp_path / "table.parquet"))]
    assert main(command) == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [line["file"] for line in lines] == IDS
    assert main([*command, "--out", str(tmp_path / "out.parquet")]) == 0
    assert pd.read_parquet(tmp_path / "out.parquet")["label"].tolist() == [line["class"] for line in lines]


def test_a_run_on_features_warms_up_without_media(run):
    assert run.warm_up() is run


def test_repeated_rows_that_name_features_are_all_predicted(run, tmp_path):
    names = [IDS[0], IDS[1], IDS[0]]
    predictions = run.predict([{"path": name} for name in names], videos=saved(TABLE, tmp_path / "t.parquet"))
    assert [(each.file, each.error) for each in predictions] == [(name, None) for name in names]


def test_several_tables_of_features_are_read_in_batches(run, tmp_path, monkeypatch):
    files = [saved(TABLE[:7], tmp_path / "a.parquet"), saved(TABLE[7:], tmp_path / "b.parquet")]
    expected = run.predict(TABLE).to_arrow()
    monkeypatch.delattr("gblend.pipelines.annotations.table_files.TableFile.read_all")
    for given in (files, tmp_path / "*.parquet"):
        assert run.predict(given).to_arrow() == expected
