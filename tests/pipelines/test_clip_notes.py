"""The kind of a note decides what happens to a clip, whatever its wording."""

import shutil
from dataclasses import replace

import pyarrow as pa
import pytest

import gblend as gb
from gblend.data.annotations import read_own_columns
from gblend.data.dataset_summary import noted_clips, summarize_dataset
from gblend.pipelines.decoding.subprocess_client import DecoderClient
from gblend.pipelines.features.make_clips import make_clips
from gblend.schemas import LEDGER_SCHEMA, RgbSpec
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.upgrades import notes_by_row
from tests.support.media import ordinary_clip, steady, tone, write_media

pytestmark = pytest.mark.usefixtures("one_process")


@pytest.fixture(params=[False, True], ids=["as released", "reworded"])
def reworded(request, monkeypatch):
    def clips(self, wanted, job):
        for result in make_clips(wanted, job):
            clip = result.outcome
            if request.param and hasattr(clip, "message"):
                clip = replace(clip, message=clip.message.upper())
            elif request.param:
                clip = replace(clip, notes=tuple(replace(note, what=note.what.upper()) for note in clip.notes))
            yield replace(result, outcome=clip)

    monkeypatch.setattr(DecoderClient, "clips", clips)
    return request.param


@pytest.fixture
def root(tmp_path):
    ordinary_clip(tmp_path / "videos/good.mp4", seconds=0.4)
    return write_media(tmp_path / "videos/mute.mkv", pts_s=steady(2.0)).parent


def preprocess(root, *rows):
    rows = [{"label": "x", "split": "train", **row} for row in (*rows, {"path": "good.mp4"})]
    options = {"modalities": ["rgb", "logmel"], "rgb": RgbSpec(short_side_px=16), "clips_per_shard": 1}
    return gb.preprocess(
        gb.Manifest.from_table(rows, videos=root), out=root.parent / "data", max_error_rate=1, **options
    )


def test_a_truncated_file_is_decoded_again_when_it_is_whole(root, reworded):
    whole = (root / "mute.mkv").read_bytes()
    (root / "mute.mkv").write_bytes(whole[: len(whole) // 2])
    data = preprocess(root, {"path": "mute.mkv"})
    assert "breaks-off" in {noted.kind for noted in summarize_dataset(data.path).noted}
    (root / "mute.mkv").write_bytes(whole)
    assert preprocess(root, {"path": "mute.mkv"}).ledger()["message"][0].as_py().lower() == "no audio"


def test_a_clip_is_tried_again_if_its_audio_file_failed(root, reworded):
    (root / "microphone.wav").write_text("not yet downloaded")
    row = {"path": "mute.mkv", "audio": "microphone.wav"}
    assert preprocess(root, row).ledger()["status"].to_pylist() == ["failed", "ok"]
    write_media(root / "microphone.wav", waveform=tone(440, seconds=2.0))
    assert preprocess(root, row).ledger()["status"].to_pylist() == ["ok", "ok"]


def test_missing_audio_is_no_warning_and_only_other_wording_needs_a_column(root, reworded):
    shutil.copy(root / "mute.mkv", root / "copy.mkv")
    data = preprocess(root, {"path": "mute.mkv", "start": 0.0, "end": 3.53}, {"path": "copy.mkv"})
    summary = summarize_dataset(data.path)
    assert [line.lower() for line in noted_clips(summary)] == [
        "the file is a copy of another in 2 clips",
        "clip cut, because the file ends before it in 1 clip",
    ]
    assert [noted.amount for noted in summary.noted if noted.kind == "cut-at-end"] == [1.5]
    assert data.ledger().column_names == LEDGER_SCHEMA.names + ["notes_json"] * reworded
    assert read_own_columns(data.path, read_dataset_info(data.path)).column_names == []


def test_columns_of_the_user_are_not_taken_for_those_of_the_ledger(root):
    summary = summarize_dataset(preprocess(root, {"path": "mute.mkv", "message": "hello", "row": "front"}).path)
    assert [noted.note for noted in summary.noted] == ["no audio"]


def test_messages_of_earlier_releases_get_their_kinds():
    message = "3 damaged video packets skipped; other picture tracks left out: 2; gaps: 2.5 s; no sound"
    (notes,) = notes_by_row(pa.table({"status": ["ok", "ok"], "message": [None, message]})).values()
    expected = [("damaged-packets", 3), ("other-tracks", 2), ("other", 2.5), ("no-stream", None)]
    assert [(note.kind, note.amount) for note in notes] == expected
    assert "; ".join(map(str, notes)) == message
