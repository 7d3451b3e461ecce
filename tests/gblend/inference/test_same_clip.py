"""A clip has the probabilities that it has in the dataset, however it is given."""

from itertools import combinations

import numpy as np
import pandas as pd
import pytest

import gblend as gb
from gblend.inference.formats import prediction_rows
from gblend.schemas import Task
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.small_classifiers import HERE
from tests.support.tone_videos import RGB, SETTINGS

ROUNDING = 1e-4
"""Relative error of a probability from the rounding of logits in single precision."""

pytestmark = pytest.mark.in_process

CLIPS = {
    "own audio": {"path": "new/own.mkv"},
    "audio beside": {"path": "new/silent.mkv"},
    "segment": {"path": "new/own.mkv", "start": 0.4, "end": 0.8},
    "segment, audio beside": {"path": "./new/silent.mkv", "start": 0.4, "end": 0.8},
    "audio in a column": {"path": "new/own.mkv", "audio": "dub.wav"},
    "segment, audio in a column": {"path": "new/own.mkv", "audio": "dub.wav", "start": 0.4, "end": 0.8},
}


def sound(*pitches_hz):
    return np.concatenate([tone(hz, seconds=0.4) for hz in pitches_hz])


def write_video(path, waveform):
    write_media(path, pts_s=steady(0.8), image=lambda at: gray_level(10 * at, height=16, width=24), waveform=waveform)


def manifest_of(rows, root):
    return gb.Manifest.from_table([{"split": "test", "label": "low", **row} for row in rows], videos=root / "videos")


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    """The folder, a model of pitches, and the probabilities of all heads for each clip in a dataset."""
    root, train = tmp_path_factory.mktemp("same"), []
    for at, (label, hz) in enumerate([("low", 400), ("high", 1600)] * 5):
        write_video(root / f"videos/{at}.mkv", sound(hz + at, hz))
        train.append({"path": f"{at}.mkv", "split": "train", "label": label})
    write_video(root / "videos/new/own.mkv", sound(400, 700))
    write_video(root / "videos/new/silent.mkv", None)
    write_media(root / "videos/new/silent.wav", waveform=sound(1600, 1100))
    write_media(root / "videos/dub.wav", waveform=sound(900, 1600))
    datasets, expected = [], {}
    for has_column in (False, True):  # Such a column turns the pairing by name off.
        rows = [{"id": name, **row} for name, row in CLIPS.items() if ("audio" in row) == has_column]
        manifest = manifest_of([*train, *rows], root)
        datasets.append(gb.preprocess(manifest, out=root / f"{has_column}", modalities=["rgb", "logmel"], rgb=RGB))
    config = gb.recipes.small_cpu().with_settings(SETTINGS)
    with gb.fit(datasets[0], config, method="equal", out=root / "run", compute=HERE) as run:
        model = run.load_model()
        for clip in (clip for data in datasets for clip in model.open_clips(data)):
            outputs = model({name: values[None] for name, values in clip["inputs"].items()})
            expected[clip["clip_id"]] = {head: values[0].detach().numpy() for head, values in outputs.items()}
        assert len(expected) == len(CLIPS)
        for one, other in combinations(expected.values(), 2):  # Otherwise a test could take one clip for another.
            assert not all(np.allclose(one[head], other[head], rtol=3 * ROUNDING, atol=0) for head in one)
        yield root, run, expected


@pytest.mark.parametrize(
    ("clip", "form"),
    [(clip, form) for clip in CLIPS for form in ("records", "csv", "jsonl", "manifest", "saved manifest")]
    + [(clip, form) for clip in ("own audio", "audio beside") for form in ("path", "url", "folder")],
)
def test_a_clip_has_the_same_probabilities_in_every_form(made, tmp_path, clip, form):
    (root, run, expected), row = made, CLIPS[clip]
    videos, manifest = root / "videos", manifest_of([row, {"path": "1.mkv", "label": "high"}], root)
    pd.DataFrame([row]).to_csv(tmp_path / "clips.csv", index=False)
    pd.DataFrame([row]).to_json(tmp_path / "clips.jsonl", orient="records", lines=True)
    manifest.save(tmp_path / "clips.parquet")
    given, with_root = {
        "path": (videos / row["path"], None),
        "url": ((videos / row["path"]).as_uri(), None),
        "folder": (videos / "new", None),
        "records": ([row], videos),
        "csv": (tmp_path / "clips.csv", videos),
        "jsonl": (tmp_path / "clips.jsonl", videos),
        "manifest": (manifest, None),
        "saved manifest": (manifest.path, videos),
    }[form]
    (prediction,) = (
        each for each in run.predict(given, videos=with_root, views=1) if each.file.endswith(row["path"][2:])
    )
    for head, probabilities in expected[clip].items():
        np.testing.assert_allclose(prediction.outputs[head], probabilities, rtol=ROUNDING, err_msg=head)


@pytest.mark.parametrize(
    ("row", "problem"),
    [("a.mkv,1,2,3", "line 3"), (",1", "path is empty"), ("/a.mkv,1", "name its root"), ("a.mkv,x", "'x'")],
)
def test_no_row_of_a_table_is_dropped(made, tmp_path, row, problem):
    (tmp_path / "clips.csv").write_text(f"path,start\n1.mkv,0\n{row}\n2.mkv,0\n")
    _, bad, _ = made[1].iter_predictions(tmp_path / "clips.csv", videos=made[0] / "videos", views=1)
    assert problem in bad.error


def test_a_root_that_is_not_listed_still_gives_the_audio_that_the_table_names(made):
    root, run, expected = made
    (prediction,) = run.predict(
        [{"path": root / "videos/new/own.mkv", "audio": root / "videos/dub.wav"}], videos="/", views=1
    )
    np.testing.assert_allclose(prediction.outputs["logmel"], expected["audio in a column"]["logmel"], rtol=1e-4)


@pytest.mark.parametrize(
    ("kind", "highest", "label"), [("multi", 0.04, None), ("multi", 0.6, "b"), ("single", 0.4, "b")]
)
def test_a_multi_label_clip_may_have_no_class(kind, highest, label):
    tasks, outputs = {"": Task(name="t", kind=kind, classes=("a", "b"))}, {"fused": np.array([0.01, highest])}
    prediction = gb.Prediction(file="x", predict_by="fused", outputs=outputs, tasks=tasks)
    assert prediction.label == prediction.to_json()["class"] == (prediction_rows([prediction])[1][1] or None) == label
    assert prediction.top(1) == [("b", highest)]
