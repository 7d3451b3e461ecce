"""Skipping gives the frames of full decoding, and bursts and excerpts lie where the manual puts them."""

from dataclasses import replace
from types import SimpleNamespace

import av
import numpy as np
import pytest

from gblend.pipelines.decoding import decode_frames, media_file
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.decoding.lazy_decoder import LazyDecoder
from gblend.pipelines.decoding.pair_sampler import PairRequest
from gblend.schemas.features import FlowSpec, RgbSpec
from tests.support.camera_videos import ENCODERS, write_camera_video
from tests.support.media import copy_video, note_texts, ordinary_clip, write_media
from tests.support.paths import SHARED

BURSTS = RgbSpec(fps=2.0, short_side_px=32, max_frames=32)
PAIRS = PairRequest(flow=FlowSpec(pairs=24))
WHOLE = ClipRequest(clip_id="", start_s=None, end_s=None)
SEGMENTS = [replace(WHOLE, start_s=at_s, end_s=at_s + 4.3) for at_s in (1.95, 3.0, 15.9)]
REQUESTS = [
    {"rgb": RgbSpec(fps=0.1008, short_side_px=32)},  # Just before key frames, and far enough apart to seek.
    {"rgb": RgbSpec(fps=1.3, short_side_px=32), "clips": SEGMENTS},
    {"rgb": RgbSpec(fps=2.0, short_side_px=32), "pairs": PAIRS},
    {"rgb": BURSTS, "pairs": PAIRS},
    {"rgb": BURSTS, "pairs": PAIRS, "clips": SEGMENTS},
]
FIXTURES = sorted((SHARED / "fixtures/videos").glob("*/*"))


def decode(path, clips=(WHOLE,), **settings):
    try:
        results = decode_frames.decode_clips(str(path), clips, sample_rate_hz=16_000, **settings)
        return [each.outcome for each in sorted(results, key=lambda each: each.index)]
    except DecodeError as error:
        return [ClipFailure.from_error(error)]


def contents(clip):
    if isinstance(clip, ClipFailure):
        return [clip]
    video = clip.video and [clip.video.pts_s.tolist(), hash(np.stack(clip.video.frames).tobytes())]
    pairs = clip.video and [(pair.instant, pair.pts_s, hash(pair.exposures().tobytes())) for pair in clip.video.pairs]
    return [clip.duration_s, video, pairs, clip.audio and hash(clip.audio.samples.tobytes())]


def assert_same_as_full_decoding(path, request):
    skipped = decode(path, **request)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(decode_frames, "LazyDecoder", lambda *_, **__: None)
        if any(each.notes for each in skipped):  # A decoder hides damage with whichever frames it has.
            assert [*map(contents, skipped)] == [*map(contents, decode(path, **request))]
            return
        patch.setattr(decode_frames, "SKIPPING_CODECS", ())
        assert [*map(contents, skipped)] == [*map(contents, decode(path, **request))]


@pytest.fixture
def work(monkeypatch):
    """Count the video packets that are read and decoded while skipping, and the files that end in full decoding."""
    counts = SimpleNamespace(read=0, decoded=0, in_full=0)

    def count(owner, method, name, by=lambda _: 1):
        original = getattr(owner, method)

        def counting(self, *arguments):
            setattr(counts, name, getattr(counts, name) + by(self))
            return original(self, *arguments)

        monkeypatch.setattr(owner, method, counting)

    count(LazyDecoder, "_add", "read")
    count(LazyDecoder, "_send", "decoded")
    count(media_file.MediaFile, "__exit__", "in_full", lambda file: not file.may_skip)
    return counts


@pytest.mark.parametrize(("name", "is_variable"), [("a.mp4", False), ("a.mkv", False), ("a.mp4", True)])
@pytest.mark.parametrize("kind", ENCODERS)
@pytest.mark.slow
def test_skipping_changes_no_frame(tmp_path, work, kind, name, is_variable):
    path = write_camera_video(tmp_path / name, kind, is_variable=is_variable)
    for request in REQUESTS[:: 3 if kind == "mpeg4" or name == "a.mkv" else 1]:
        assert_same_as_full_decoding(path, request)
    assert bool(work.in_full) == (kind in ("h264-refresh", "mpeg4"))


@pytest.mark.release
@pytest.mark.parametrize("path", FIXTURES, ids=lambda path: path.name)
def test_skipping_changes_no_frame_of_real_files(path):
    for request in ({"rgb": RgbSpec(fps=0.7, short_side_px=32)}, REQUESTS[3]):
        assert_same_as_full_decoding(path, request)


def test_false_key_frames_and_times_are_noticed(tmp_path, work):
    with av.open(write_camera_video(tmp_path / "a.mp4")) as source, av.open(tmp_path / "keys.mp4", "w") as target:
        stream = target.add_stream_from_template(source.streams[0])
        for packet in filter(lambda packet: packet.size, source.demux()):
            packet.stream, packet.is_keyframe = stream, True
            target.mux(packet)
    times = copy_video(write_camera_video(tmp_path / "a.avi", "h264-b"), tmp_path / "times.mp4")
    assert_same_as_full_decoding(times, REQUESTS[0])
    assert work.in_full == 1
    assert_same_as_full_decoding(tmp_path / "keys.mp4", REQUESTS[0])


@pytest.mark.parametrize("name", ["a.mp4", "a.mkv"])
def test_a_long_video_is_not_read_between_its_bursts(tmp_path, work, name):
    path = write_camera_video(tmp_path / name, seconds=100)
    (clip,) = decode(path, rgb=replace(BURSTS, max_frames=4), pairs=PAIRS)
    assert clip.duration_s == pytest.approx(100, abs=0.001)
    assert clip.video.pts_s.tolist() == [pair.instant / 10 for pair in clip.video.pairs] == [12, 37, 62, 87]
    assert (work.decoded, clip.notes) == (4 * 6, ())
    assert work.read < 3000 / 8


def test_bursts_move_only_to_key_frames_close_by(tmp_path):
    path = write_camera_video(tmp_path / "a.mp4", "hevc-open", seconds=18, gop=150)
    (clip,) = decode(path, rgb=replace(BURSTS, short_side_px=64))
    assert clip.video.pts_s == pytest.approx([0.9, 2.9, 5.0, 6.9, 8.9, 10.9, 12.9, 15.0, 16.9])
    with av.open(path) as file:
        frames = [frame.to_ndarray(format="bgr24", interpolation="AREA", threads=1) for frame in file.decode()]
    assert np.array_equal(clip.video.frames, [frames[round(30 * pts_s)] for pts_s in clip.video.pts_s])


def test_bursts_follow_the_true_length(tmp_path):
    live = write_camera_video(tmp_path / "live.mkv", seconds=18, options={"live": "1"})
    assert decode(live, rgb=BURSTS)[0].video.pts_s == pytest.approx(range(1, 18, 2), abs=0.11)
    cut = write_camera_video(tmp_path / "cut.mp4", seconds=60, options={"movflags": "faststart"})
    cut.write_bytes(cut.read_bytes()[: cut.stat().st_size // 2])
    (clip,) = decode(cut, rgb=replace(BURSTS, max_frames=4))
    assert clip.video.pts_s == pytest.approx(np.arange(1, 8, 2) / 8 * clip.duration_s, abs=1.1)
    assert "the file cannot be read to its end" in note_texts(clip)


@pytest.mark.parametrize(("frame", "is_read"), [(45, False), (92, True)])
def test_damage_is_noted_only_where_it_is_decoded(tmp_path, frame, is_read):
    path = write_camera_video(tmp_path / "a.mp4")
    (intact,) = decode(path, rgb=BURSTS, pairs=PAIRS)
    with av.open(path) as file, path.open("r+b") as raw:
        packet = list(file.demux())[frame]
        raw.seek(packet.pos)
        raw.write(b"\xff" * packet.size)
    (clip,) = decode(path, rgb=BURSTS, pairs=PAIRS)
    assert note_texts(clip) == ("1 damaged video packets skipped",) * is_read
    assert (contents(clip) != contents(intact)) == is_read


@pytest.mark.parametrize("name", ["a.wav", "a.mp4", "a.mkv"])
def test_long_audio_is_stored_in_excerpts(tmp_path, name):
    ramp = np.arange(200 * 16_000, dtype=np.float32) / (200 * 16_000)
    if name == "a.wav":
        path = write_media(tmp_path / name, waveform=ramp)
    else:
        path = write_camera_video(tmp_path / name, seconds=200, fps=5, gop=5, audio=ramp)
    limits = {"waveform_rate_hz": 16_000, "max_audio_s": 60, "max_waveform_s": 60}
    (clip,) = decode(path, rgb=replace(BURSTS, max_frames=4), **limits)
    assert (clip.duration_s, clip.notes) == (pytest.approx(200), ())
    expected = ramp.reshape(200, -1)[np.r_[35:65, 135:165]].ravel()
    np.testing.assert_allclose(clip.waveform.samples, expected, atol=3 / 32767)


def test_frames_that_are_only_counted_are_not_decoded(tmp_path, work):
    (clip,) = decode(ordinary_clip(tmp_path / "a.mp4", seconds=8), rgb=RgbSpec(fps=25.0), counts_only=True)
    assert (len(clip.video.frames), work.in_full) == (200, 0)
    assert 0 < work.decoded <= 12
