"""A prediction lists the folder of a video only if the video needs an audio file."""

import os
import shutil
from unittest.mock import Mock

import fsspec
import numpy as np
import pytest

import gblend as gb
from gblend.detection.curves import predict_curves
from gblend.inference.inputs import audio_beside, clip_tables
from gblend.jobs.cli import main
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


@pytest.fixture
def listed(monkeypatch):
    """The folders that are listed. Remote ones seem empty."""
    listed = []
    monkeypatch.setattr(os, "listdir", lambda path, listdir=os.listdir: listed.append(path) or listdir(path))
    monkeypatch.setattr(audio_beside, "list_directory", lambda url: listed.append(url) or {})
    return listed


def test_a_video_with_audio_is_predicted_without_a_listing(run, folder, listed):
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


def test_rows_need_a_listing_only_for_a_video_without_audio_or_another_spelling(run, folder, monkeypatch):
    listings = Mock(wraps=clip_tables.list_root)
    monkeypatch.setattr(clip_tables, "list_root", listings)
    (expected,) = run.predict([{"path": "own.mkv"}], videos=folder)
    assert run.predict({"path": np.array(["own.mkv", "own.wav"])}, videos=folder)[1].error is None
    assert listings.call_count == 0
    for names in (["muted.mkv"], ["own.mkv", "a.f137.mkv", "muted.mkv"], ["./own.mkv"], ["./muted.mkv"]):
        listings.reset_mock()
        for prediction in run.predict([{"path": name} for name in names], videos=folder):
            np.testing.assert_array_equal(prediction.outputs["logmel"], expected.outputs["logmel"])
        assert listings.call_count == 1


def test_events_need_a_listing_only_for_a_video_without_audio(run, folder, listed):
    assert run.detect_events(f"{folder}/own.mkv")[0].error is None
    assert main(["predict", "--run", run.path, f"{folder}/own.mkv", "--stride-s", "1"]) == 0
    assert folder not in listed
    run.detect_events(f"{folder}/alone.mkv")
    assert listed.count(folder) == 1


@pytest.fixture
def curves(monkeypatch):
    """The probabilities of each video in which events are detected, by its path."""
    found = {}

    def predict(*given, name, **options):
        result = predict_curves(*given, name=name, **options)
        (found[name],) = result.probabilities.values()
        return result

    monkeypatch.setattr("gblend.detection.video_workers.predict_curves", predict)
    return found


def test_pairs_still_pair_for_events(run, folder, curves):
    files = [f"{folder}/{name}.mkv" for name in ("muted", "a.f137", "own", "alone")]
    run.detect_events(files)
    *paired, own, alone = (curves[file] for file in files)
    np.testing.assert_array_equal(paired, [own, own])
    assert not np.array_equal(alone, own)


def test_a_video_that_falls_silent_takes_its_audio_file_as_in_a_folder(run, tmp_path, curves):
    waveform = np.concatenate([tone(1000.0, seconds=5.0), tone(1000.0, seconds=20.0, peak=0.0)])
    video = str(write_media(tmp_path / "a.mkv", pts_s=steady(25.0, fps=2.0), waveform=waveform))
    run.detect_events(video)
    alone = curves[video]
    write_media(tmp_path / "a.wav", waveform=tone(3000.0, seconds=25.0))
    run.detect_events(tmp_path)  # The files of a folder are paired beforehand.
    in_folder = curves.pop(video)
    run.detect_events(video)
    np.testing.assert_array_equal(curves[video], in_folder)
    np.testing.assert_array_equal(in_folder[:5], alone[:5])
    assert not np.array_equal(in_folder[12:], alone[12:])


def test_a_folder_that_has_changed_after_a_pair_is_not_listed_for_a_video_with_audio(run, tmp_path, listed):
    write_media(tmp_path / "a.mkv", pts_s=steady(0.6))
    write_media(tmp_path / "a.wav", waveform=TONE)

    def uploads():
        yield tmp_path / "a.mkv"
        yield write_media(tmp_path / "b.mkv", pts_s=steady(0.6), waveform=TONE)

    assert [each.error for each in run.predict(uploads())] == [None, None]
    assert listed.count(str(tmp_path)) == 1
