"""A prediction lists the folder of a video only if the video needs an audio file."""

import os
import shutil

import fsspec
import numpy as np
import pytest

import gblend as gb
from gblend.inference.inputs import audio_beside
from tests.support.fitted_runs import HERE
from tests.support.media import steady, tone, write_media
from tests.support.recorded_steps import TINY, single_labels, write_timed_clips

pytestmark = pytest.mark.slow

TONE = tone(1000.0, seconds=0.6)


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    root = tmp_path_factory.mktemp("run")
    config = gb.recipes.small_cpu().with_settings(TINY | {"epochs": 1, "blend.refit_epochs": 0})
    data = write_timed_clips(root / "data", single_labels(15))
    with gb.fit(data, config, method="equal", out=root / "run", compute=HERE) as run:
        yield run


@pytest.fixture(params=["disk", "store"])
def folder(request, tmp_path):
    """All videos have the same frames, and all audio is the same."""
    write_media(tmp_path / "own.mkv", pts_s=steady(0.6), waveform=TONE)
    write_media(tmp_path / "own.wav", waveform=tone(3000.0, seconds=0.6))
    write_media(tmp_path / "muted.mkv", pts_s=steady(0.6), waveform=np.zeros_like(TONE))
    write_media(tmp_path / "a.f137.mkv", pts_s=steady(0.6))
    shutil.copy(tmp_path / "a.f137.mkv", tmp_path / "alone.mkv")
    for name in ("muted.wav", "a.f251-drc.wav"):
        write_media(tmp_path / name, waveform=TONE)
    if request.param == "disk":
        yield str(tmp_path)
        return
    store, url = fsspec.filesystem("memory"), f"memory://{tmp_path.name}"
    store.put(str(tmp_path), url, recursive=True)
    yield url
    store.rm(url, recursive=True)


def test_a_video_with_audio_is_predicted_without_a_listing(run, folder, monkeypatch):
    listed = []
    monkeypatch.setattr(os, "listdir", lambda path, listdir=os.listdir: listed.append(path) or listdir(path))
    monkeypatch.setattr(audio_beside, "list_directory", lambda url: listed.append(url) or {})
    for files in (f"{folder}/own.mkv", [f"{folder}/own.mkv", f"{folder}/own.wav"], iter([f"{folder}/own.mkv"])):
        assert run.predict(files)[0].error is None
    assert folder not in listed
    run.predict([f"{folder}/own.mkv", f"{folder}/alone.mkv"])
    assert listed.count(folder) == 1


def test_pairs_still_pair_alone_and_together(run, folder):
    files = [f"{folder}/{name}.mkv" for name in ("muted", "a.f137", "own")]
    *_, expected = alone = [run.predict(file)[0] for file in files]
    for prediction in (*alone, *run.predict(files)):
        np.testing.assert_array_equal(prediction.outputs["logmel"], expected.outputs["logmel"])
