"""Several clips of one file in one pass: the arrays are those of each clip alone, and frames are decoded once."""

import json
import weakref
from collections import Counter

import numpy as np
import pytest

from gblend.pipelines.decoding.clip_builder import DecodedClip
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, DecodeLimits
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.schemas.features import RgbSpec
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.odd_media import ODD, write_odd
from tests.support.paths import SHARED

pytestmark = pytest.mark.slow

RGB = RgbSpec(fps=10.0, short_side_px=32)
FIXTURES = SHARED / "fixtures" / "expected.json"


def requests(spans, *, duration_s=None):
    return [ClipRequest(clip_id=f"{s}-{e}", start_s=s, end_s=e, duration_s=duration_s) for s, e in spans]


def decode_together(path, spans, *, limits=None):
    results = decode_clips(str(path), requests(spans), rgb=RGB, sample_rate_hz=16_000, limits=limits)
    outcomes = {result.index: result.outcome for result in results}
    assert len(outcomes) == len(spans)
    return [outcomes[i] for i in range(len(spans))]


def decode_alone(path, span, *, limits=None):
    try:
        return decode_together(path, [span], limits=limits)[0]
    except DecodeError as error:
        return ClipFailure.from_error(error)


def require_same(one, other):
    assert type(one) is type(other), (one, other)
    if isinstance(one, ClipFailure):
        assert one == other
        return
    assert one.duration_s == other.duration_s
    assert (one.no_video, one.no_audio) == (other.no_video, other.no_audio)
    for a, b in ((one.video, other.video), (one.audio, other.audio)):
        assert (a is None) == (b is None)
    if one.video is not None:
        np.testing.assert_array_equal(one.video.pts_s, other.video.pts_s)
        np.testing.assert_array_equal(one.video.frames, other.video.frames)
    if one.audio is not None:
        assert (one.audio.start_s, one.audio.end_s) == (other.audio.start_s, other.audio.end_s)
        # After a seek some audio decoders begin with other rounding.
        np.testing.assert_allclose(one.audio.samples, other.audio.samples, atol=1e-5)


SPANS = [
    *[(14.0, 15.5), (0.0, 1.0), (0.5, 2.5), (2.0, 2.1), (8.2, 9.0), (8.3, 8.4)],
    *[(30.0, 31.0), (19.5, None), (3.0, 4.0)],
]


@pytest.fixture
def long_clip(tmp_path):
    return write_media(
        tmp_path / "v.mp4",
        pts_s=steady(20.0),
        image=lambda i: gray_level(i % 250),
        waveform=tone(440, seconds=20.0),
        video_codec="libx264",
        gop=40,
    )


def test_clips_decoded_together_are_as_each_alone(long_clip):
    for span, together in zip(SPANS, decode_together(long_clip, SPANS), strict=True):
        require_same(together, decode_alone(long_clip, span))


def test_a_frame_that_several_clips_need_is_decoded_once(long_clip, monkeypatch):
    count = Counter()
    original = MediaFile.packets

    def counted(self):
        for packet in original(self):
            count[packet.stream.type] += bool(packet.size)
            yield packet

    monkeypatch.setattr(MediaFile, "packets", counted)
    decode_together(long_clip, [(i / 10, i / 10 + 2.0) for i in range(170)])
    assert count["video"] <= 25 * 20 + 1


def test_a_long_gap_between_clips_is_not_decoded(long_clip, monkeypatch):
    count = Counter()
    original = MediaFile.packets

    def counted(self):
        for packet in original(self):
            count[packet.stream.type] += 1
            yield packet

    monkeypatch.setattr(MediaFile, "packets", counted)
    decode_together(long_clip, [(0.0, 0.5), (18.0, 18.5)])
    assert count["video"] < 130


def test_a_refused_clip_does_not_affect_the_others(long_clip):
    limits = DecodeLimits(max_duration_s=5.0)
    first, refused, last = decode_together(long_clip, [(0.0, 1.0), (0.5, None), (1.5, 2.0)], limits=limits)
    assert refused.reason == "too-long"
    require_same(first, decode_alone(long_clip, (0.0, 1.0)))
    require_same(last, decode_alone(long_clip, (1.5, 2.0)))


def test_results_come_in_the_order_in_which_clips_end(long_clip):
    clips = requests([(0.0, 6.0), (1.0, 2.0), (1.5, 4.0), (5.0, 5.5)])
    results = decode_clips(str(long_clip), clips, rgb=RGB, sample_rate_hz=16_000)
    assert [result.index for result in results] == [1, 2, 3, 0]


def test_audio_decoded_alone_is_as_long_as_with_the_video(long_clip):
    (whole,) = decode_together(long_clip, [(19.0, 21.0)])
    clips = requests([(19.0, 21.0)], duration_s=whole.duration_s)
    (result,) = decode_clips(str(long_clip), clips, rgb=RGB, sample_rate_hz=16_000, media=("audio",))
    assert result.outcome.video is None
    assert result.outcome.duration_s == whole.duration_s
    np.testing.assert_array_equal(result.outcome.audio.samples, whole.audio.samples)


@pytest.mark.parametrize("name", ODD)
def test_odd_formats_give_the_same_clips_together_and_alone(tmp_path, name):
    path, spans = write_odd(tmp_path / name, ODD[name]), [(0.0, 0.4), (0.3, 1.1), (1.25, 1.9), (4.6, 5.0)]
    for span, together in zip(spans, decode_together(path, spans), strict=True):
        require_same(together, decode_alone(path, span))


def fixture_files():
    if not FIXTURES.is_file():
        return ["absent"]
    return [name for name in json.loads(FIXTURES.read_text())["files"] if not name.startswith("broken/")]


@pytest.mark.release
@pytest.mark.parametrize("name", fixture_files())
def test_real_files_give_the_same_clips_together_and_alone(media_fixtures, name):
    path = media_fixtures / "videos" / name
    spans = [(0.0, 0.4), (0.3, 1.1), (0.9, 1.3), (1.25, 1.9), (4.6, 5.0), (4.8, 9.0), (20.0, 21.0), (45.0, 46.0)]
    for span, together in zip(spans, decode_together(path, spans), strict=True):
        require_same(together, decode_alone(path, span))


def test_a_finished_clip_leaves_the_memory_while_later_ones_are_decoded(tmp_path):
    path = write_media(tmp_path / "a.mkv", pts_s=steady(3.0), waveform=tone(440, seconds=3.0))
    spans = tuple(ClipRequest(clip_id=str(i), start_s=float(i), end_s=i + 1.0) for i in range(3))
    kept = []
    for result in decode_clips(str(path), spans, rgb=RgbSpec(), sample_rate_hz=16_000):
        assert isinstance(result.outcome, DecodedClip)
        assert result.outcome.video is not None
        kept.append(weakref.ref(result.outcome.video.frames[0]))
        if len(kept) == 3:
            assert kept[0]() is None
