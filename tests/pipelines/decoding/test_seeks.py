"""A segment has the frames that plain decoding from the start of its file shows."""

import av
import cv2
import numpy as np
import pytest

from gblend.pipelines.decoding.clip_types import ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.schemas.features import RgbSpec
from tests.support.camera_videos import ENCODERS, write_camera_video, write_frames

SCENES = [cv2.resize(each, (96, 64)) for each in np.random.default_rng(0).integers(0, 256, (6, 8, 12, 3), np.uint8)]


def assert_frames_of_full_decoding(path, starts_s, fps):
    with av.open(str(path)) as file:
        shown = [(frame.time, frame.to_ndarray(format="bgr24")) for frame in file.decode(video=0)]
    clips = [ClipRequest(clip_id="", start_s=float(at_s), end_s=at_s + 2.0) for at_s in starts_s]
    results = [*decode_clips(str(path), clips, rgb=RgbSpec(fps=fps, short_side_px=64), sample_rate_hz=16_000)]
    assert len(results) == len(clips)
    for result in results:
        times_s = shown[0][0] + starts_s[result.index] + np.arange(2 * fps) / fps + 0.002
        expected = [[pixels for at_s, pixels in shown if at_s <= time_s][-1] for time_s in times_s]
        np.testing.assert_allclose(np.int16(result.outcome.video.frames), expected, atol=3)


@pytest.mark.parametrize("suffix", ["mp4", "mkv", "flv"])
@pytest.mark.parametrize("period", [100, 400])
def test_a_pause_of_a_screen_recording_shows_the_frame_before_it(tmp_path, suffix, period):
    frames = {period * at + i: np.roll(scene, i, axis=1) for at, scene in enumerate(SCENES) for i in range(20)}
    path = write_frames(tmp_path / f"a.{suffix}", frames, x264="keyint=20")
    for fps in (2.0, 10.0):
        assert_frames_of_full_decoding(path, range(5, period // 2, period // 10 + 1), fps)


@pytest.mark.parametrize("suffix", ["mp4", "mkv", "flv"])
def test_intra_refresh_leaves_no_wrong_pixels(tmp_path, suffix):
    frames = {at: np.roll(SCENES[0], (-(at // 2), -at), axis=(0, 1)) for at in range(500)}
    path = write_frames(tmp_path / f"a.{suffix}", frames, x264="keyint=20:intra-refresh=1:bframes=0")
    for fps, starts_s in ((2.0, range(5, 48, 7)), (10.0, range(5, 48, 7)), (10.0, [48])):
        assert_frames_of_full_decoding(path, starts_s, fps)


@pytest.mark.parametrize("kind", [kind for kind in ENCODERS if kind != "h264-refresh"])
def test_ordinary_files_take_one_seek_for_a_segment(tmp_path, monkeypatch, kind):
    path, seeks, seek = write_camera_video(tmp_path / "a.mp4", kind, seconds=18, fps=10, gop=12), [], MediaFile.seek
    monkeypatch.setattr(MediaFile, "seek", lambda file, time_s: (seeks.append(time_s), seek(file, time_s))[1])
    assert_frames_of_full_decoding(path, [3, 9, 15], 10.0)
    assert seeks == [2, 8, 14]
