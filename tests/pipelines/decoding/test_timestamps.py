"""Videos whose time stamps are missing, start again or jump: every frame comes once, in order, with its audio."""

import json
import struct
from itertools import groupby

import numpy as np
import pytest

from gblend.pipelines.decoding import decode_frames
from gblend.pipelines.decoding.clip_builder import DecodedClip
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.errors import DecodeError
from gblend.schemas.features import RgbSpec
from tests.support.media import copy_video, note_texts, steady, tone, write_media, write_video
from tests.support.paths import SHARED

EVERY_FRAME = RgbSpec(fps=25.0, fixed_size_px=(48, 64))
LOW_HZ, HIGH_HZ = 500, 1500


def decode(path, *, start_s=None, end_s=None, **options):
    clip = ClipRequest(clip_id="clip", start_s=start_s, end_s=end_s)
    (result,) = decode_clips(str(path), [clip], rgb=EVERY_FRAME, sample_rate_hz=16_000, **options)
    assert isinstance(result.outcome, DecodedClip), result.outcome
    return result.outcome


def numbers(clip):
    """The numbers of the frames that `write_video` has written."""
    return [round(float(frame.mean()) / 8) for frame in clip.video.frames]


def pitch(clip, start_s, end_s):
    """The strongest frequency in a part of the audio."""
    samples = clip.audio.samples[round(start_s * 16_000) : round(end_s * 16_000)]
    return np.abs(np.fft.rfft(samples)).argmax() / (end_s - start_s)


@pytest.mark.parametrize("codec", ["mpeg4", "libx264", "mpeg2video"])
def test_avi_with_b_frames_has_every_frame_once_and_in_order(tmp_path, codec):
    clip = decode(write_video(tmp_path / "video.avi", range(30), codec=codec, hz=LOW_HZ, audio_codec="mp3"))
    assert numbers(clip) == list(range(30))
    assert note_texts(clip) == ()


def test_a_span_of_avi_with_b_frames_has_the_frames_of_the_whole_video(tmp_path):
    path = write_video(tmp_path / "video.avi", [i % 30 for i in range(100)])
    assert numbers(decode(path, start_s=2.8, end_s=3.2)) == [10, 11, 12, 13, 14, 15, 16, 17, 18, 19]


@pytest.mark.parametrize("codec", ["mpeg4", "libx264"])
def test_a_dataset_of_format_3_keeps_its_time_stamps_of_avi(tmp_path, codec):
    path = write_video(tmp_path / "video.avi", range(30), codec=codec)
    old, new = decode(path, format_version=3), decode(path)
    assert numbers(old) != numbers(new) == list(range(30))


@pytest.mark.parametrize("kind", ["ts", "mkv", "mpg"])
def test_joined_recordings_follow_one_another_with_their_own_audio(tmp_path, kind):
    codecs = {"codec": "mpeg2video", "audio_codec": "mp2"} if kind == "mpg" else {}
    one = write_video(tmp_path / f"one.{kind}", range(25), hz=LOW_HZ, **codecs)
    two = write_video(tmp_path / f"two.{kind}", range(5, 30), hz=HIGH_HZ, **codecs)
    joined = tmp_path / f"joined.{kind}"
    joined.write_bytes(one.read_bytes() + two.read_bytes())
    clip = decode(joined)
    # Audio begins or ends up to two frames away from the frames, so the first and the last can be repeated.
    assert [number for number, _ in groupby(numbers(clip))] == [*range(25), *range(5, 30)]
    assert clip.duration_s == pytest.approx(2.0, abs=0.1)
    assert pitch(clip, 0.2, 0.9) == pytest.approx(LOW_HZ, abs=2)
    assert pitch(clip, 1.2, 1.9) == pytest.approx(HIGH_HZ, abs=2)
    assert note_texts(clip) == ("jumps of the time stamps bridged: 1",)


def test_a_broadcast_whose_clock_jumps_by_hours_has_no_gap(tmp_path):
    one = write_video(tmp_path / "one.ts", range(25), hz=LOW_HZ)
    later = write_video(tmp_path / "later.ts", range(5, 30), hz=HIGH_HZ, start_s=5000.0)
    joined = tmp_path / "joined.ts"
    joined.write_bytes(one.read_bytes() + later.read_bytes())
    clip = decode(joined)
    assert clip.duration_s == pytest.approx(2.0, abs=0.1)
    assert pitch(clip, 1.2, 1.9) == pytest.approx(HIGH_HZ, abs=2)


def test_audio_that_begins_in_the_second_recording_is_beside_its_frame(tmp_path):
    silent = write_video(tmp_path / "silent.ts", [*range(30)] * 2)
    loud = write_video(tmp_path / "loud.ts", range(30), hz=LOW_HZ)
    joined = tmp_path / "joined.ts"
    joined.write_bytes(silent.read_bytes() + loud.read_bytes())
    clip = decode(joined)
    assert clip.duration_s == pytest.approx(3.6, abs=0.1)
    assert clip.audio is not None
    assert clip.audio.start_s == pytest.approx(2.4, abs=0.1)
    assert not any("gaps" in note for note in note_texts(clip))


def test_audio_that_is_added_later_to_a_joined_recording_has_the_same_times(tmp_path):
    parts = [write_video(tmp_path / f"{hz}.ts", range(25), hz=hz).read_bytes() for hz in (LOW_HZ, HIGH_HZ)]
    joined = tmp_path / "joined.ts"
    joined.write_bytes(b"".join(parts))
    whole = decode(joined)
    clip = ClipRequest(clip_id="clip", start_s=None, end_s=None, duration_s=whole.duration_s)
    (result,) = decode_clips(str(joined), [clip], rgb=EVERY_FRAME, sample_rate_hz=16_000, media=("audio",))
    np.testing.assert_array_equal(result.outcome.audio.samples, whole.audio.samples)


def test_a_long_gap_in_other_formats_stays_and_is_noted(tmp_path):
    pts_s = [*steady(0.4), *(12.0 + time_s for time_s in steady(0.4))]
    clip = decode(write_media(tmp_path / "screen.mkv", pts_s=pts_s))
    assert clip.duration_s == pytest.approx(12.4)
    # The last frame before the gap is shown from 0.36 s to 12 s: 291 frames, of which 290 repeat it.
    assert note_texts(clip) == ("frames repeated because no new frame came for 1 s: 290",)


def test_frames_that_come_too_late_are_counted(tmp_path):
    one, two = (write_video(tmp_path / name, range(25), b_frames=0) for name in ("one.mkv", "two.mkv"))
    joined = tmp_path / "joined.mkv"
    joined.write_bytes(one.read_bytes() + two.read_bytes())
    assert note_texts(decode(joined, format_version=3)) == ("frames dropped because time stamps run backwards: 25",)


def test_audio_after_the_last_frame_is_noted(tmp_path):
    path = write_media(tmp_path / "talk.mkv", pts_s=steady(1.0), waveform=tone(440, seconds=4.0))
    clip = decode(path)
    assert clip.duration_s == pytest.approx(1.0)
    assert note_texts(clip) == ("audio left out after the last frame: 3.0 s",)


def test_parts_that_an_edit_has_cut_away_leave_no_gap(tmp_path):
    video = bytearray(write_video(tmp_path / "video.mp4", range(32)).read_bytes())
    # The video shows two parts: from 0.2 s and from 0.8 s on, 0.4 s each.
    edits = [struct.pack(">IiI", 400, round(start_s * 12_800) + 1024, 1 << 16) for start_s in (0.2, 0.8)]
    for kind in (b"moov", b"trak", b"edts", b"elst"):
        at = video.index(kind) - 4
        video[at : at + 4] = struct.pack(">I", struct.unpack_from(">I", video, at)[0] + 12)
    start = video.index(b"elst") + 8
    video[start : start + 16] = struct.pack(">I", 2) + b"".join(edits)
    (tmp_path / "edited.mp4").write_bytes(video)
    clip = decode(tmp_path / "edited.mp4")
    assert numbers(clip) == [*range(5, 15), *range(20, 30)]
    assert note_texts(clip) == ()


@pytest.mark.parametrize("codec", ["mpeg4", "libx264"])
@pytest.mark.parametrize("kind", ["avi", "mkv", "mp4"])
def test_a_video_that_was_cut_without_decoding_keeps_its_audio_beside_its_frames(tmp_path, codec, kind):
    video = write_video(tmp_path / "video.avi", [i // 4 for i in range(100)], codec=codec, hz=LOW_HZ, audio_codec="mp3")
    clip = decode(copy_video(video, tmp_path / f"clip.{kind}", start_s=1.0))
    # Keyframes are 12 frames apart, so the first frame is number 36, and stays on screen from 1 s of the video on.
    assert numbers(clip)[12:70] == pytest.approx([i // 4 for i in range(37, 95)], abs=1)
    assert clip.duration_s == pytest.approx(3.0, abs=0.15)


@pytest.mark.parametrize("codec", ["mpeg4", "libx264"])
@pytest.mark.parametrize("kind", ["mkv", "mp4"])
def test_a_video_that_was_copied_from_avi_keeps_every_frame(tmp_path, codec, kind):
    video = write_video(tmp_path / "video.avi", range(30), codec=codec)
    clip = decode(copy_video(video, tmp_path / f"copy.{kind}"))
    assert list(dict.fromkeys(numbers(clip))) == list(range(30))
    assert note_texts(clip) == ()


def test_a_dataset_of_format_4_keeps_its_time_stamps_of_copied_videos(tmp_path):
    copy = copy_video(write_video(tmp_path / "a.avi", range(30), codec="libx264"), tmp_path / "copy.mp4")
    assert note_texts(decode(copy, format_version=4)) == ("frames dropped because time stamps run backwards: 10",)
    cut = copy_video(write_video(tmp_path / "b.avi", range(30), codec="mpeg4"), tmp_path / "cut.avi", start_s=0.5)
    assert numbers(decode(cut, format_version=4)) == list(range(15, 30))
    assert numbers(decode(cut)) == [15, 15, 15, *range(15, 30)]


EXPECTED = SHARED / "fixtures" / "expected.json"
SPANS = [(None, None), (0.3, 0.9), (0.5, 2.0)]


def frames_of(path, *, fps, spans=SPANS):
    """Return the stored frames of each clip and their times; None for a clip without them."""
    clips = [ClipRequest(clip_id=str(i), start_s=start, end_s=end) for i, (start, end) in enumerate(spans)]
    found = dict.fromkeys(range(len(clips)))
    try:
        for result in decode_clips(str(path), clips, rgb=RgbSpec(fps=fps, short_side_px=32), sample_rate_hz=8_000):
            clip = result.outcome
            if not isinstance(clip, ClipFailure) and clip.video is not None:
                found[result.index] = (clip.video.pts_s, np.stack(clip.video.frames), clip.duration_s)
    except DecodeError:
        pass
    return found


def assert_nothing_changes(path, monkeypatch, *, fps):
    skipping = frames_of(path, fps=fps)
    with monkeypatch.context() as patch:
        patch.setattr(decode_frames, "SKIPPING_CODECS", ())
        expected = frames_of(path, fps=fps)
    for index, values in expected.items():
        assert (skipping[index] is None) == (values is None)
        for found, value in zip(skipping[index] or (), values or (), strict=True):
            np.testing.assert_array_equal(found, value)


@pytest.fixture
def count_decoded(monkeypatch):
    """Return a function that decodes clips and returns the number of frames that the decoder gave."""
    push = decode_frames.DecodePass._push
    seen = set()

    def counting(self, builder, medium, frame, time_s):
        seen.add(time_s)
        return push(self, builder, medium, frame, time_s)

    def count(path, fps):
        seen.clear()
        frames_of(path, fps=fps, spans=[(None, None)])
        return len(seen)

    monkeypatch.setattr(decode_frames.DecodePass, "_push", counting)
    return count


@pytest.mark.parametrize(
    ("codec", "name"), [("libx264", "video.mp4"), ("mpeg4", "video.mkv"), ("libx265", "video.mp4")]
)
def test_frames_without_use_are_not_decoded(codec, name, tmp_path, monkeypatch, count_decoded):
    path = write_video(tmp_path / name, [i % 32 for i in range(50)], codec=codec, b_frames=2)
    assert count_decoded(path, 25.0) == 50
    assert count_decoded(path, 6.25) < (45 if codec == "libx265" else 40)
    for fps in (1.0, 5.0, 12.5, 15.0):
        assert_nothing_changes(path, monkeypatch, fps=fps)


def test_the_last_frame_ends_the_clip_even_if_it_is_not_stored(tmp_path):
    path = write_video(tmp_path / "video.mp4", list(range(10)))
    ((times_s, _, duration_s),) = frames_of(path, fps=5.0, spans=[(None, None)]).values()
    assert (times_s.tolist(), duration_s) == (pytest.approx([0.0, 0.2]), pytest.approx(0.4))


# A damaged video shows other frames if some are left out, because decoders hide errors with the frame before.
FILES = (
    [name for name in json.loads(EXPECTED.read_text())["files"] if "broken" not in name] if EXPECTED.exists() else []
)


@pytest.mark.release
@pytest.mark.parametrize("name", FILES)
def test_real_files_give_the_same_frames(name, monkeypatch):
    assert_nothing_changes(EXPECTED.parent / "videos" / name, monkeypatch, fps=4.0)
