"""Ordinary files that are easy to misread. ``intake/README.md`` describes them."""

from pathlib import Path

import numpy as np
import pytest

from gblend.pipelines.decoding.clip_types import ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.errors import UnreadableError
from gblend.schemas.features import RgbSpec
from tests.support.media import copy_video, note_texts

INTAKE = Path(__file__).with_name("intake")
PLAIN = [i * 25 // 15 for i in range(30)]
"""Frames of a video of 2 s and 25 frames/s, stored at 15 frames/s."""


def decode(name):
    clip = ClipRequest(clip_id=str(name), start_s=None, end_s=None)
    (result,) = decode_clips(str(INTAKE / name), [clip], rgb=RgbSpec(), sample_rate_hz=16_000)
    return result.outcome


def number(frame):
    """Read the twelve bars in the upper half of a frame; white is 1, and the highest bit is on the left."""
    height, width = frame.shape[:2]
    bars = frame[height // 8 : height * 3 // 8].mean(axis=(0, 2))
    return int("".join("01"[int(bars[int((bar + 0.5) * width / 12)] > 118)] for bar in range(12)), 2)


def beeps(clip):
    """Return the start of every beep in seconds, and its pitch in kHz."""
    samples = clip.audio.samples[: len(clip.audio.samples) // 160 * 160]
    loud = np.abs(samples).reshape(-1, 160).max(axis=1) > 0.05
    starts = np.flatnonzero(loud & ~np.roll(loud, 1) & ~np.roll(loud, 2))
    pitches = []
    for start in starts:
        audio = samples[start * 160 + 320 : start * 160 + 1120]
        pitches.append(round(np.abs(np.fft.rfft(audio)).argmax() * 16 / len(audio)))
    return [(round(float(start) / 100, 1), pitch) for start, pitch in zip(starts, pitches, strict=True)]


@pytest.mark.parametrize("name", ["right_left.mov", "spatial_then_stereo.mov", "mirrored.mp4"])
def test_a_plain_video_comes_out_plain(name):
    clip = decode(name)
    assert [number(frame) for frame in clip.video.frames] == PLAIN
    assert beeps(clip) == [(0.0, 1), (1.0, 1)]


def test_a_video_behind_its_cover_is_found():
    clip = decode("cover_as_track.mkv")
    # Its audio begins 0.06 s before its first frame.
    assert [number(frame) for frame in clip.video.frames] == [0, *PLAIN]
    assert beeps(clip) == [(0.1, 1), (1.1, 1)]


@pytest.mark.parametrize("name", ["joined.ts", "joined_after_83_minutes.ts"])
def test_joined_recordings_keep_video_and_audio_together(name):
    clip = decode(name)
    assert [number(frame) for frame in clip.video.frames] == [0, *(i * 25 // 15 for i in range(60))]
    assert beeps(clip) == [(0.1, 1), (1.1, 1), (2.1, 3), (3.1, 3)]
    assert note_texts(clip) == ("jumps of the time stamps bridged: 1",)


@pytest.mark.parametrize("kind", ["avi", "mp4", "mkv"])
def test_packed_b_frames_are_in_order_also_after_copying(tmp_path, kind):
    video = INTAKE / "packed_bframes.avi"
    clip = decode(video if kind == "avi" else copy_video(video, tmp_path / f"copy.{kind}"))
    assert [number(frame) for frame in clip.video.frames] == [i * 25 // 15 for i in range(35)]


def test_a_git_lfs_pointer_is_named(tmp_path):
    pointer = tmp_path / "pointer.flv"
    pointer.write_text(f"version https://git-lfs.github.com/spec/v1\noid sha256:{'ab' * 32}\nsize 812345\n")
    with pytest.raises(UnreadableError, match="git-lfs pointer"):
        decode(pointer)


@pytest.mark.parametrize("name", ["00001.MTS", "old phone.3gp", "VTS_01_1.VOB"])
def test_recordings_of_camcorders_and_phones_are_read(name):
    clip = decode(name)
    assert clip.duration_s == pytest.approx(1.0, abs=0.1)
    assert clip.audio is not None
