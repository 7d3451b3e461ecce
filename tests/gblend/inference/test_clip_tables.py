"""A table of clips to predict: the columns that are ignored, and the folders that are listed."""

import os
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
