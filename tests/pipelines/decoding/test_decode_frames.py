import json
import socket
from collections import Counter
from types import SimpleNamespace

import av
import numpy as np
import pytest

from gblend.pipelines.decoding.clip_builder import DecodedClip
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, DecodeLimits
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.errors import DecodeError, TooLargeError, UnreadableError
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.pipelines.media.local_files import resolve
from gblend.schemas.features import RgbSpec
from tests.support.media import gray_level, note_texts, steady, tone, write_media
from tests.support.odd_media import ODD, SECONDS, TONE_HZ, level_at, write_odd
from tests.support.paths import SHARED

EXACT = RgbSpec(fps=10.0, fixed_size_px=(48, 64))


def outcome(path, *, start_s=None, end_s=None, rgb=EXACT, limits=None):
    clip = ClipRequest(clip_id="clip", start_s=start_s, end_s=end_s)
    (result,) = decode_clips(str(path), [clip], rgb=rgb, sample_rate_hz=16_000, limits=limits)
    return result.outcome


def decode(path, **options):
    clip = outcome(path, **options)
    assert isinstance(clip, DecodedClip), clip
    return clip


def failure(path, **options):
    failure = outcome(path, **options)
    assert isinstance(failure, ClipFailure)
    return failure


def levels(clip):
    """Which source frame each stored frame shows, for files whose frame i is flat gray 5 i."""
    return [round(float(frame.mean()) / 5) for frame in clip.video.frames]


def test_variable_frame_rate_shows_what_was_on_screen(tmp_path):
    pts_s = [0.0, 0.05, 0.24, 0.26, 0.7, 0.72]
    clip = decode(write_media(tmp_path / "v.mkv", pts_s=pts_s))
    wanted = [sum(t <= i / 10 + 1e-3 for t in pts_s) - 1 for i in range(len(clip.video.frames))]
    assert levels(clip) == wanted
    assert clip.video.pts_s.tolist() == [pts_s[i] for i in wanted]


@pytest.mark.parametrize(
    ("kind", "codec"), [("au", "pcm_s16be"), ("w64", "pcm_s16le"), ("wv", "wavpack"), ("ac3", "ac3")]
)
def test_recordings_in_formats_of_audio_alone_are_read(tmp_path, kind, codec):
    audio = tone(440, seconds=1.0, rate=48_000)
    clip = decode(write_media(tmp_path / f"a.{kind}", waveform=audio, audio_codec=codec, rate=48_000))
    assert clip.duration_s == pytest.approx(1.0, abs=0.03)
    assert np.abs(clip.audio.samples).max() == pytest.approx(0.25, abs=0.01)


def test_speech_in_sphere_files_is_read_also_if_they_are_called_wav(tmp_path):
    header = "NIST_1A\n   1024\nchannel_count -i 1\nsample_count -i 16000\nsample_rate -i 16000\nsample_n_bytes -i 2\n"
    header += "sample_byte_format -s2 01\nend_head\n"
    audio = tone(440, seconds=1.0)
    (tmp_path / "a.WAV").write_bytes(header.encode().ljust(1024) + (audio * 32768).astype("<i2").tobytes())
    np.testing.assert_allclose(decode(tmp_path / "a.WAV").audio.samples, audio, atol=1e-4)


def test_a_span_after_a_seek_shows_the_same_frames_as_the_whole_file(tmp_path):
    path = write_media(tmp_path / "v.mkv", pts_s=steady(2.0), waveform=tone(440, seconds=2.0))
    whole, span = decode(path), decode(path, start_s=1.4, end_s=1.9)
    assert levels(span) == levels(whole)[14:19]
    assert span.duration_s == pytest.approx(0.5)
    np.testing.assert_allclose(span.audio.samples, whole.audio.samples[22_400:30_400], atol=1e-4)


def test_a_seek_between_distant_keyframes_decodes_up_to_the_span(tmp_path):
    path = write_media(
        tmp_path / "v.mp4", pts_s=steady(4.0), image=lambda i: gray_level(2 * i), video_codec="libx264", gop=250
    )
    span = decode(path, start_s=3.0, end_s=3.5)
    assert [round(float(f.mean()) / 2) for f in span.video.frames] == pytest.approx([75, 77, 80, 82, 85], abs=1)


def test_a_late_first_frame_fills_the_instants_before_it(tmp_path):
    path = write_media(tmp_path / "v.mkv", pts_s=[0.3, 0.4, 0.5], waveform=tone(440, seconds=0.6))
    assert levels(decode(path)) == [0, 0, 0, 0, 1, 2]


def test_colours_arrive_as_blue_green_red(tmp_path):
    red = np.zeros((48, 64, 3), np.uint8)
    red[..., 0] = 200
    clip = decode(write_media(tmp_path / "v.mkv", pts_s=steady(0.4), image=lambda i: red))
    assert clip.video.frames[0][0, 0].tolist() == pytest.approx([0, 0, 200], abs=2)


def test_a_tone_keeps_its_pitch_and_level(tmp_path):
    path = write_media(tmp_path / "a.mkv", waveform=tone(440, seconds=1.0, rate=44_100), rate=44_100)
    clip = decode(path)
    assert clip.video is None
    assert clip.no_video == "no-video-stream"
    assert clip.duration_s == pytest.approx(1.0, abs=1e-3)
    spectrum = np.abs(np.fft.rfft(clip.audio.samples))
    assert spectrum.argmax() == pytest.approx(440, abs=1)
    assert np.abs(clip.audio.samples).max() == pytest.approx(0.25, abs=0.01)


def test_late_and_short_audio_is_padded_and_says_where_it_is_real(tmp_path):
    path = write_media(tmp_path / "v.mkv", pts_s=steady(2.0), waveform=tone(440, seconds=0.5), audio_start_s=0.6)
    audio = decode(path).audio
    assert len(audio.samples) == 32_000
    assert audio.start_s == pytest.approx(0.6, abs=1e-3)
    assert audio.end_s == pytest.approx(1.1, abs=1e-3)
    assert not audio.samples[:9_500].any()
    assert not audio.samples[17_700:].any()
    np.testing.assert_allclose(audio.samples[9_700:17_500], tone(440, seconds=0.5)[100:7_900], atol=1e-3)


def test_frame_without_audio_says_so(tmp_path):
    clip = decode(write_media(tmp_path / "v.mkv", pts_s=steady(0.4)))
    assert clip.audio is None
    assert clip.no_audio == "no-audio-stream"


@pytest.mark.parametrize("name", ["evil.mp4", "evil.ffconcat", "evil.m3u8", "evil.sdp"])
@pytest.mark.parametrize(
    "text",
    [
        "ffconcat version 1.0\nfile neighbour.mkv\n",
        "#EXTM3U\n#EXT-X-TARGETDURATION:10\n#EXTINF:10,\nneighbour.mkv\n#EXT-X-ENDLIST\n",
        "#EXTM3U\n#EXT-X-TARGETDURATION:10\n#EXTINF:10,\nhttp://127.0.0.1:{port}/x.ts\n#EXT-X-ENDLIST\n",
        "v=0\no=- 0 0 IN IP4 127.0.0.1\ns=x\nc=IN IP4 127.0.0.1\nt=0 0\n",
    ],
)
@pytest.mark.guarantee("hostile-input")
def test_a_playlist_opens_nothing(tmp_path, name, text):
    write_media(tmp_path / "neighbour.mkv", pts_s=steady(0.2))
    with socket.create_server(("127.0.0.1", 0)) as server:
        (tmp_path / name).write_text(text.replace("{port}", str(server.getsockname()[1])))
        with pytest.raises(UnreadableError):
            decode(tmp_path / name)
        server.setblocking(False)
        with pytest.raises(BlockingIOError):  # Nobody has connected.
            server.accept()


def test_a_span_outside_the_file_is_refused(tmp_path):
    path = write_media(tmp_path / "v.mkv", pts_s=steady(0.4))
    assert decode(path, start_s=5.0, end_s=6.0).no_video == "bad-span"
    empty = failure(path, start_s=0.3, end_s=0.3)
    assert (empty.stage, empty.reason) == ("plan", "bad-span")
    assert "empty" in empty.message


def test_limits_stop_large_and_long_clips(tmp_path):
    path = write_media(tmp_path / "v.mkv", pts_s=steady(2.0))
    with pytest.raises(TooLargeError, match="64 x 48"):
        decode(path, limits=DecodeLimits(max_pixels=1000))
    too_long = failure(path, limits=DecodeLimits(max_duration_s=1.0))
    assert too_long.reason == "too-long"
    assert "give it spans" in too_long.message


def test_a_long_thin_frame_is_refused_before_it_is_scaled(tmp_path):
    strip = gray_level(90, height=16, width=8000)
    path = write_media(tmp_path / "v.mkv", pts_s=[0.0, 0.1], image=lambda i: strip)
    too_large = failure(path, rgb=RgbSpec(fps=10.0))
    assert too_large.reason == "too-large"
    assert "64000 x 128 exceed 32000 pixels a side" in too_large.message


def test_the_stored_frames_of_a_clip_are_limited_together(tmp_path):
    path = write_media(tmp_path / "v.mkv", pts_s=steady(2.0))
    assert len(decode(path, limits=DecodeLimits(max_stored_pixels=20 * 48 * 64)).video.frames) == 20
    too_large = failure(path, limits=DecodeLimits(max_stored_pixels=19 * 48 * 64))
    assert too_large.reason == "too-large"
    assert "stored frames of 64 x 48" in too_large.message


def test_a_torn_file_gives_what_can_be_read(tmp_path):
    path = write_media(tmp_path / "v.mkv", pts_s=steady(2.0), video_codec="libx264")
    torn = tmp_path / "torn.mkv"
    torn.write_bytes(path.read_bytes()[: int(path.stat().st_size * 0.6)])
    assert 0 < decode(torn).duration_s < 2.0


def change_packets(monkeypatch, change):
    """Passes every packet of a file, with its number, through a function."""
    original = MediaFile.packets

    def packets(self):
        for number, packet in enumerate(original(self)):
            yield change(number, packet)

    monkeypatch.setattr(MediaFile, "packets", packets)


def as_packet(packet, decode):
    """A packet with another way to be decoded."""
    return SimpleNamespace(
        decode=decode, stream=packet.stream, dts=packet.dts, pts=packet.pts, time_base=packet.time_base
    )


def packets_decoded(monkeypatch):
    """Counts the packets that are handed to a decoder, by stream."""
    count = Counter()

    def counted(number, packet):
        def decode():
            count[packet.stream.index] += 1
            return packet.decode()

        return as_packet(packet, decode)

    change_packets(monkeypatch, counted)
    return count


def test_a_stream_that_is_done_is_not_decoded_further(tmp_path, monkeypatch):
    # The audio ends at once, so it never says that the span is over.
    path = write_media(tmp_path / "v.mkv", pts_s=steady(40.0), waveform=tone(440, seconds=0.2))
    count = packets_decoded(monkeypatch)
    clip = decode(path, start_s=0.0, end_s=1.0)
    assert len(clip.video.frames) == 10
    assert clip.audio.end_s == pytest.approx(0.2, abs=0.01)
    assert count[0] <= 30


def test_damaged_packets_past_the_span_end_the_reading(tmp_path, monkeypatch):
    path = write_media(tmp_path / "v.mkv", pts_s=steady(40.0))
    read = Counter()

    def damaged(number, packet):
        read["packets"] += 1
        return packet if number < 4 else as_packet(packet, decode_that_fails)

    change_packets(monkeypatch, damaged)
    clip = decode(path, start_s=0.0, end_s=1.0)
    assert note_texts(clip)[0].endswith("damaged video packets skipped")
    assert read["packets"] < 25 * 12


def test_an_endless_stream_of_damaged_packets_runs_out_of_time(tmp_path, monkeypatch):
    path = write_media(tmp_path / "v.mkv", pts_s=steady(0.4))
    original = MediaFile.packets

    def endless(self):
        (first, *_) = original(self)
        broken = as_packet(first, decode_that_fails)
        broken.dts = broken.pts = None
        for _ in range(100_000_000):
            yield broken

    monkeypatch.setattr(MediaFile, "packets", endless)
    assert failure(path, limits=DecodeLimits(max_decode_s=0.2)).reason == "too-slow"


@pytest.mark.parametrize("kind", ["aiff", "caf"])
def test_audio_of_other_systems_is_read(tmp_path, kind):
    path = write_media(tmp_path / f"a.{kind}", waveform=tone(440, seconds=1.0), audio_codec="pcm_s16be")
    assert decode(path).duration_s == pytest.approx(1.0)


def decode_that_fails():
    raise av.error.InvalidDataError(1, "damaged")


@pytest.mark.parametrize(("name", "form"), ODD.items(), ids=ODD)
def test_odd_formats_give_the_frames_and_the_tone_that_were_encoded(tmp_path, name, form):
    clip = decode(write_odd(tmp_path / name, form), rgb=RgbSpec(fps=2.0, short_side_px=32))
    assert (clip.video is not None, clip.audio is not None) == (bool(form.video), bool(form.audio))
    delay_s = 0.12  # Some containers do not record the delay of two B-frames and of an audio encoder.
    assert clip.duration_s == pytest.approx(SECONDS, abs=delay_s)
    if form.video:
        expected = [level_at(int(at / 2 * form.fps) / form.fps) for at in range(4)]
        assert [frame.mean() for frame in clip.video.frames[:4]] == pytest.approx(
            expected, abs=level_at(delay_s) - level_at(0)
        )
    if form.audio:
        assert np.abs(np.fft.rfft(clip.audio.samples[8_000:24_000])).argmax() == TONE_HZ


OUTSIDE = {f"broken/evil_{name}" for name in ("hls.mp4", "hls.m3u8", "sdp.mp4", "concat_absolute.mp4")}
"""Fixtures that name files or addresses which no test has set up; the playlists above take their place."""


def expected_files(kind: str) -> list[str]:
    path = SHARED / "fixtures" / "expected.json"
    if not path.is_file():
        return ["absent"]
    return [name for name in json.loads(path.read_text())["files"] if name.startswith(kind) and name not in OUTSIDE]


@pytest.mark.parametrize("name", expected_files("good/") + expected_files("odd/"))
def test_good_and_odd_files_meet_their_measured_facts(media_fixtures, name):
    facts = json.loads((media_fixtures / "expected.json").read_text())["files"][name]
    video, audio = facts.get("video"), facts.get("audio")
    clip = decode(resolve(str(media_fixtures / "videos"), name), rgb=RgbSpec(fps=5.0, short_side_px=64))
    has_video = bool(video) and not video["is_cover_art"] and video["frames"] > 0
    assert (clip.video is not None) == has_video
    assert (clip.audio is not None) == bool(audio and audio["samples"])
    if has_video:
        # Facts count from the first frame; a clip counts from the file's first time stamp, of audio or video.
        first = video["first_pts_s"]
        lead_s = first - min(first, audio["first_pts_s"] if audio else first)
        assert clip.duration_s == pytest.approx(video["duration_s"] + lead_s, abs=0.07)
        upright = video["size"][::-1] if video["rotation_deg"] % 180 == 0 else video["size"]
        height, width = clip.video.frames[0].shape[:2]
        if "sar" not in name and "puremagic" not in name and "mmaction2" not in name and "carphone" not in name:
            assert height / width == pytest.approx(upright[0] / upright[1], rel=0.15)
        luma = clip.video.frames[0] @ [0.114, 0.587, 0.299]
        if "hdr" not in name:  # Its gray was measured without conversion.
            assert float(luma.mean()) == pytest.approx(video["first_frame_mean_gray"], abs=5)
    if clip.audio is not None:
        assert (float(np.abs(clip.audio.samples).max()) > 1e-4) == audio["audible"]
        if not has_video:
            assert clip.duration_s == pytest.approx(audio["duration_s"], abs=0.01)


@pytest.mark.timeout(60)
@pytest.mark.parametrize("name", expected_files("broken/"))
def test_broken_files_fail_with_a_reason_or_give_finite_arrays(media_fixtures, name):
    path = resolve(str(media_fixtures / "videos"), name)
    try:
        clip = outcome(path)
    except DecodeError as error:
        clip = ClipFailure.from_error(error)
    if isinstance(clip, ClipFailure):
        assert clip.reason in {"unreadable", "no-frames", "too-large"}
        return
    assert "evil" not in name
    if clip.audio is not None:
        assert np.isfinite(clip.audio.samples).all()
        assert np.abs(clip.audio.samples).max() <= 1
