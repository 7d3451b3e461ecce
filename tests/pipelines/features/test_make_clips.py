import io
from types import SimpleNamespace

import av
import numpy as np
import pytest
from PIL import Image

from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, DecodeJob, EncodedClip, SourceRequest
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.pipelines.features import make_clips as make_clips_module
from gblend.pipelines.features.make_clips import encode_frame, encode_gray, make_clips
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.features import MODALITIES, FeatureSpec, RgbSpec
from tests.support.media import gray_level, ordinary_clip, steady, tone, write_media

RGB = RgbSpec(fps=10.0, fixed_size_px=(48, 64))


def make_clip(root, uri, *modalities, start_s=None, end_s=None):
    clip = ClipRequest(clip_id=uri, start_s=start_s, end_s=end_s)
    request = SourceRequest(
        entry=MediaRoot(url=str(root)).entry(uri), clips=(clip,), modalities=modalities or MODALITIES
    )
    (result,) = make_clips(request, DecodeJob(features=FeatureSpec(rgb=RGB)))
    return result.outcome


def row(clip, modality):
    """The stored values of a modality."""
    (values,) = clip.batches[modality].to_pylist()
    return values


def is_null(clip, modality):
    """Whether the clip lacks a modality."""
    return all(value is None for name, value in row(clip, modality).items() if name != "clip_id")


def test_an_ordinary_clip_has_every_modality_on_one_timeline(tmp_path):
    ordinary_clip(tmp_path / "a.mp4")
    clip = make_clip(tmp_path, "a.mp4")
    assert isinstance(clip, EncodedClip)
    assert clip.presence == {
        "duration_s": pytest.approx(0.8),
        "frames": 8,
        "has_rgb": True,
        "has_audio": True,
        "silent": False,
        "still": False,
    }
    rgb, flow, mel = (row(clip, m) for m in ("rgb", "flow", "logmel"))
    assert (len(rgb["frames"]), len(flow["fields"]), mel["n_frames"]) == (8, 7, 80)
    assert Image.open(io.BytesIO(rgb["frames"][0])).size == (64, 48)
    assert Image.open(io.BytesIO(flow["fields"][0])).size == (64, 96)
    assert len(mel["values"]) == 80 * 40
    assert clip.note is None


def test_without_audio_the_mel_is_null_and_flagged(tmp_path):
    write_media(tmp_path / "v.mkv", pts_s=steady(0.4))
    clip = make_clip(tmp_path, "v.mkv")
    assert row(clip, "logmel")["clip_id"] == "v.mkv"
    assert is_null(clip, "logmel")
    assert not clip.presence["has_audio"]
    assert not clip.presence["silent"]
    assert clip.note == "no audio"


def test_without_frame_frames_and_flow_are_null(tmp_path):
    write_media(tmp_path / "a.mkv", waveform=tone(440, seconds=0.5))
    clip = make_clip(tmp_path, "a.mkv")
    assert is_null(clip, "rgb")
    assert is_null(clip, "flow")
    assert row(clip, "logmel")["n_frames"] == 50
    assert not clip.presence["has_rgb"]


@pytest.mark.parametrize("modality", ["rgb", "flow", "logmel"])
def test_a_clip_counts_whatever_is_asked_for_when_it_has_video_or_audio(tmp_path, modality):
    write_media(tmp_path / "picture.mkv", pts_s=[0.0])
    write_media(tmp_path / "sound.mkv", waveform=tone(440, seconds=0.5))
    for name in ("picture.mkv", "sound.mkv"):
        clip = make_clip(tmp_path, name, modality)
        assert isinstance(clip, EncodedClip)
        assert is_null(clip, modality) != ((name, modality) in [("picture.mkv", "rgb"), ("sound.mkv", "logmel")])


def test_audio_after_the_end_of_the_frame_is_a_clip(tmp_path):
    write_media(tmp_path / "x.mkv", pts_s=steady(2.0), waveform=tone(440, seconds=8.0))
    clip = make_clip(tmp_path, "x.mkv", start_s=5.0, end_s=6.0)
    assert isinstance(clip, EncodedClip)
    assert not clip.presence["has_rgb"]
    assert row(clip, "logmel")["n_frames"] == 100
    assert "after the video's end" in clip.note


def test_a_span_after_the_end_of_both_is_a_failed_row(tmp_path):
    write_media(tmp_path / "x.mkv", pts_s=steady(2.0), waveform=tone(440, seconds=2.0))
    failure = make_clip(tmp_path, "x.mkv", start_s=5.0, end_s=6.0)
    assert (failure.reason, failure.stage) == ("bad-span", "plan")


def break_frames(monkeypatch):
    """No packet of a frame can be decoded."""
    original = MediaFile.packets

    def fail():
        raise av.error.InvalidDataError(1, "damaged")

    def packets(self):
        for packet in original(self):
            if packet.stream.type == "video":
                same = {name: getattr(packet, name) for name in ("stream", "pts", "dts", "time_base")}
                packet = SimpleNamespace(decode=fail, **same)
            yield packet

    monkeypatch.setattr(MediaFile, "packets", packets)


def test_a_frame_that_cannot_be_decoded_leaves_the_audio(tmp_path, monkeypatch):
    write_media(tmp_path / "x.mkv", pts_s=steady(0.4), waveform=tone(440, seconds=0.4))
    break_frames(monkeypatch)
    clip = make_clip(tmp_path, "x.mkv")
    assert isinstance(clip, EncodedClip)
    assert clip.presence["has_audio"]
    assert "damaged video packets skipped" in clip.note


def test_a_frame_that_cannot_be_decoded_and_no_audio_is_a_failed_row(tmp_path, monkeypatch):
    write_media(tmp_path / "x.mkv", pts_s=steady(0.4))
    break_frames(monkeypatch)
    failure = make_clip(tmp_path, "x.mkv")
    assert isinstance(failure, ClipFailure)
    assert failure.reason == "no-frames"
    assert "damaged" in failure.message


def test_clips_of_a_file_are_made_together_and_each_fails_alone(tmp_path):
    ordinary_clip(tmp_path / "a.mp4")
    spans = [(0.0, 0.4), (0.5, 0.2), (0.2, 0.6)]
    clips = tuple(ClipRequest(clip_id=f"c{i}", start_s=s, end_s=e) for i, (s, e) in enumerate(spans))
    request = SourceRequest(entry=MediaRoot(url=str(tmp_path)).entry("a.mp4"), clips=clips, modalities=MODALITIES)
    job = DecodeJob(features=FeatureSpec(rgb=RGB))
    results = {r.index: r.outcome for r in make_clips(request, job)}
    assert results[1].reason == "bad-span"
    for i in (0, 2):
        alone = make_clip(tmp_path, "a.mp4", start_s=spans[i][0], end_s=spans[i][1])
        assert row(results[i], "rgb") == {**row(alone, "rgb"), "clip_id": f"c{i}"}


def test_silence_and_stillness_are_flagged(tmp_path):
    silence = np.zeros(8000, np.float32)
    write_media(tmp_path / "x.mkv", pts_s=steady(0.5), image=lambda i: gray_level(90), waveform=silence)
    presence = make_clip(tmp_path, "x.mkv").presence
    assert presence["silent"]
    assert presence["still"]


def test_presence_does_not_depend_on_what_is_stored(tmp_path):
    ordinary_clip(tmp_path / "a.mp4")
    assert make_clip(tmp_path, "a.mp4", "logmel").presence == make_clip(tmp_path, "a.mp4", "rgb").presence


def test_a_modality_is_the_same_whatever_else_is_stored(tmp_path):
    ordinary_clip(tmp_path / "a.mp4")
    alone, together = make_clip(tmp_path, "a.mp4", "logmel"), make_clip(tmp_path, "a.mp4")
    assert alone.batches["logmel"].equals(together.batches["logmel"])


def test_a_bug_becomes_a_failed_row_that_names_the_error(tmp_path, monkeypatch):
    ordinary_clip(tmp_path / "a.mp4")
    monkeypatch.setattr(make_clips_module, "logmel", lambda *a, **k: 1 / 0)
    failure = make_clip(tmp_path, "a.mp4")
    assert (failure.stage, failure.reason) == ("logmel", "internal-error")
    assert failure.message == "ZeroDivisionError: division by zero"


def test_a_path_out_of_the_root_is_a_failed_row(tmp_path):
    assert make_clip(tmp_path, "../x.mp4").reason == "outside-root"


def test_a_remote_root_gives_the_same_clip_as_a_local_one(tmp_path):
    import fsspec

    path = ordinary_clip(tmp_path / "a.mp4")
    memory = fsspec.filesystem("memory")
    memory.pipe_file("/videos/sub/a.mp4", path.read_bytes())
    local, remote = make_clip(tmp_path, "a.mp4"), make_clip("memory://videos", "sub/a.mp4")
    assert row(remote, "rgb")["frames"] == row(local, "rgb")["frames"]
    assert make_clip("memory://videos", "sub/b.mp4").reason == "missing-file"
    assert make_clip("memory://videos", "../a.mp4").reason == "outside-root"


def test_another_library_reads_the_same_colours_from_the_jpeg():
    frame = np.zeros((32, 48, 3), np.uint8)
    frame[:, :24, 2] = 220  # The last channel is red.
    frame[:, 24:, 0] = 220
    read = np.asarray(Image.open(io.BytesIO(encode_frame(frame, codec="jpeg", jpeg_quality=95))))
    assert np.abs(read[:, 4:16].astype(int) - [220, 0, 0]).max() < 12
    assert np.abs(read[:, 32:44].astype(int) - [0, 0, 220]).max() < 12


def test_raw_frames_come_back_exactly_with_red_first():
    frame = np.random.default_rng(0).integers(0, 255, (6, 8, 3)).astype(np.uint8)
    data = encode_frame(frame, codec="raw", jpeg_quality=90)
    assert np.array_equal(np.frombuffer(data, np.uint8).reshape(6, 8, 3), frame[..., ::-1])


def test_a_gray_image_stays_gray():
    image = np.tile(np.arange(0, 256, 4, dtype=np.uint8), (16, 1))
    read = Image.open(io.BytesIO(encode_gray(image, codec="jpeg", jpeg_quality=95)))
    assert read.mode == "L"
    assert np.abs(np.asarray(read).astype(int) - image).max() <= 3
