"""A table of clips to predict: bad rows, the columns that are ignored, and the folders that are listed."""

import os
import shutil
import uuid

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.inference.inputs.clip_tables import read_clips, sources_of_table
from gblend.pipelines.annotations.user_table import unlabelled_cells
from gblend.pipelines.media.root import MediaRoot
from gblend.storage.files import Store
from tests.support.feature_tables import CLASSES, noisy_vectors, write_features


def test_columns_of_bytes_and_tensors_are_ignored_and_a_uuid_may_be_the_id(photos, tmp_path):
    key = uuid.UUID(int=2**127 + 255)
    columns = {
        "path": ["red/0.png"],
        **dict.fromkeys(("id", "request"), pa.array([key.bytes], pa.uuid())),
        "md5": pa.array([key.bytes], pa.binary(16)),
        "digest": pa.array([key.bytes]).dictionary_encode(),
        "embedding": pa.FixedShapeTensorArray.from_numpy_ndarray(np.ones((1, 4), np.float32)),
    }
    pq.write_table(pa.table(columns), tmp_path / "clips.parquet")
    with gb.load_run(photos / "run") as run:
        (prediction,) = run.predict(tmp_path / "clips.parquet", videos=photos / "media")
    assert (prediction.clip_id, prediction.label) == (str(key), "red")


@pytest.fixture(scope="module")
def run(photos):
    with gb.load_run(photos / "run") as run:
        yield run


def test_a_bad_row_fails_alone_and_keeps_its_place(run, photos, tmp_path):
    reasons = {
        "v,red/0.png,2,2": "bad-span",
        "v,red/0.png,,": None,
        "v,red/0.png,3,1": "bad-span",
        "v,red/0.png,soon,": "bad-span",
        "v,a,b.png,0,1": "unreadable",
        "v,,,": "missing-file",
        "v,../media/red/0.png,,": "outside-root",
        "v,/red/0.png,,": "outside-root",
        "v,red/1.png,0,1": None,
        "nan,red/2.png,,": None,
    }
    table = tmp_path / "clips.csv"
    table.write_text("\n".join(["id,path,start,end", *reasons]))
    predictions = run.predict(table, videos=photos / "media")
    assert [each.reason for each in predictions] == [*reasons.values()]
    for line, each in enumerate(predictions, 2):
        assert f"clips.csv, line {line}: " in each.error if each.reason else each.label == "red"
    for _ in ("write", "resume"):
        written = run.write_predictions(table, videos=photos / "media", out=tmp_path / "out", max_error_rate=1.0)
        assert written.to_arrow()["error"] == predictions.to_arrow()["error"]


@pytest.mark.parametrize("other", [{"end_user": "shop"}, {"end_user_id": 7}, {"start_date": "2024-05-01"}, {"di": 1}])
def test_a_column_without_times_may_have_any_name(run, photos, other):
    assert run.predict([{"path": "red/0.png", **other}], videos=photos / "media")[0].label == "red"


@pytest.mark.parametrize("times", [{"video_end": "0:01"}, {"start_cut": 0, "end_cut": 1}, {"start": 0, "end_cut": 1}])
def test_unread_times_are_refused(run, photos, times):
    with pytest.raises(gb.InputError, match="in seconds, to have it read"):
        run.predict([{"path": "red/0.png", **times}], videos=photos / "media")


def test_a_colon_in_a_name_is_ordinary(run, photos, tmp_path):
    labels = {"cam-2024-05-01T12:30:00.png": "red", "concat:a.png": "blue", "a::b.png": "red"}
    for at, (name, label) in enumerate(labels.items()):
        shutil.copy(photos / f"media/{label}/{at}.png", tmp_path / name)
    rows = [{"path": name, "label": label, "split": "train"} for name, label in labels.items()]
    for table in (rows, gb.Manifest.from_table(rows, videos=tmp_path)):
        assert [each.label for each in run.predict(table, videos=tmp_path)] == [*labels.values()]


def test_a_dict_of_columns_is_a_table(run, photos):
    batch = {"path": np.array(["red/0.png", None], object)}
    assert [each.label for each in run.predict(batch, videos=photos / "media")] == ["red", None]


def test_a_batch_of_failed_clips_has_the_columns_of_a_multi_label_task(tmp_path):
    vectors = noisy_vectors(4, seed=0)
    data = write_features(tmp_path, {"a": vectors}, {"label": [("x", "y", "x|y")[at] for at in CLASSES]})
    run = gb.fit(data, "features", method="linear", out=tmp_path / "run", compute=gb.ComputeConfig(in_process=True))
    good, failed = (gb.Predictions(run.iter_predictions(vectors[:2] * factor)).to_arrow() for factor in (1, np.nan))
    assert pa.concat_tables([good, failed])["probability.x"].null_count == 2


def audio_of(video, others, root):
    for name in (video, *others):
        Store(root).put(name, b"x")
    media = MediaRoot(url=root)
    clips = read_clips(unlabelled_cells(pa.table({"path": [video]}), what="x"), media, sources=["x"])
    (source,) = sources_of_table(clips, media)
    return source.audio and source.audio.uri


@pytest.mark.parametrize("scheme", ["", "memory:/"])
@pytest.mark.parametrize(
    ("video", "others", "expected"),
    [
        ("dog/1.mp4", ["dog/1.wav", "cat/1.wav"], "dog/1.wav"),
        ("video/dog/1.mp4", ["audio/dog/1.wav"], "audio/dog/1.wav"),
        ("dog/1.mp4", ["dog/1/audio.wav"], "dog/1/audio.wav"),
        ("dog/1.mp4", ["all_audio/1.wav"], "all_audio/1.wav"),
        ("dog/1.mp4", ["all_audio/1.wav", "cat/1.mp4"], None),
    ],
)
def test_a_row_gets_the_audio_file_that_it_has_in_the_whole_root(scheme, video, others, expected, tmp_path):
    assert audio_of(video, others, f"{scheme}{tmp_path}") == expected


def test_unrelated_folders_are_not_listed(tmp_path, monkeypatch):
    (tmp_path / "archive/2020").mkdir(parents=True)
    listed, scandir = [], os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: listed.append(os.path.relpath(path, tmp_path)) or scandir(path))
    assert audio_of("video/dog/1.mp4", ["audio/dog/1.wav", "video/cat/2.mp4"], str(tmp_path)) == "audio/dog/1.wav"
    assert set(listed) == {".", "audio", "audio/dog", "video", "video/dog"}
