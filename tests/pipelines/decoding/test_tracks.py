"""Files with several tracks, with tracks that FFmpeg or PyAV cannot handle, and with more or less than they state."""

import itertools
from fractions import Fraction

import av
import numpy as np
import pytest
from av.stream import Disposition

from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.schemas.features import RgbSpec
from tests.support.media import gray_level, note_texts, steady, tone, write_media, write_video

RGB = RgbSpec(fps=25.0, fixed_size_px=(48, 64))


def decode(path, *, start_s=None, end_s=None, **options):
    clip = ClipRequest(clip_id="clip", start_s=start_s, end_s=end_s)
    (result,) = decode_clips(str(path), [clip], rgb=RGB, sample_rate_hz=16_000, **options)
    assert not isinstance(result.outcome, ClipFailure), result.outcome
    return result.outcome


def write_tracks(path, frames=(), waveforms=(), default=None):
    """Write a file with several tracks: frames as lists of gray levels, sounds as frequencies.

    ``default`` is the index of the track that is marked as default.
    """
    with av.open(str(path), "w") as container:
        videos = [container.add_stream("ffv1", rate=25) for _ in frames]
        audios = [container.add_stream("pcm_s16le", rate=16_000, layout="mono") for _ in waveforms]
        for index, stream in enumerate((*videos, *audios)):
            stream.disposition = Disposition.default if index == default else Disposition(0)
        for stream in videos:
            stream.width, stream.height, stream.pix_fmt = 64, 48, "bgr0"
        for stream, levels in zip(videos, frames, strict=True):
            for i, level in enumerate(levels):
                frame = av.VideoFrame.from_ndarray(gray_level(level), format="rgb24")
                frame.pts, frame.time_base = i, Fraction(1, 25)
                container.mux(stream.encode(frame))
            container.mux(stream.encode(None))
        for stream, hz in zip(audios, waveforms, strict=True):
            samples = (tone(hz, seconds=1.0) * 32767).astype(np.int16)[None]
            frame = av.AudioFrame.from_ndarray(samples, format="s16", layout="mono")
            frame.sample_rate, frame.pts = 16_000, 0
            container.mux(stream.encode(frame))
    return path


def strongest_hz(clip):
    spectrum = np.abs(np.fft.rfft(clip.audio.samples))
    return spectrum.argmax() * 16_000 / len(clip.audio.samples)


def rename(path, names):
    """Change the names of codecs in an MP4 file to names that FFmpeg does not know."""
    data = path.read_bytes()
    for old, new in names.items():
        data = data.replace(old, new)
    path.write_bytes(data)
    return path


def test_a_cover_image_stored_as_an_ordinary_track_is_not_the_video(tmp_path):
    path = write_tracks(tmp_path / "video.mkv", frames=[[200], [50] * 25], waveforms=[440])
    clip = decode(path)
    assert clip.duration_s == pytest.approx(1.0)
    assert clip.video.frames[0].mean() == 50
    assert note_texts(clip) == ("other video tracks left out: 1",)
    assert decode(path, format_version=3).video.frames[0].mean() == 200


def test_a_song_with_its_cover_as_the_only_frame_is_audio(tmp_path):
    path = write_media(tmp_path / "song.mkv", pts_s=[0.0], waveform=tone(440, seconds=2.0))
    clip = decode(path)
    assert clip.video is None
    assert clip.duration_s == pytest.approx(2.0)
    assert note_texts(clip) == ("video left out because it is the cover of longer audio",)
    assert clip.notes[0].kind == "other"  # `predict` reports a lost stream as damage.
    stored = ClipRequest(clip_id="clip", start_s=None, end_s=None, duration_s=clip.duration_s)
    (later,) = decode_clips(str(path), [stored], rgb=RGB, sample_rate_hz=16_000, media=("video",))
    assert later.outcome.video is None


def test_the_track_marked_as_default_wins(tmp_path):
    path = write_tracks(tmp_path / "video.mkv", frames=[[50] * 25], waveforms=[500, 1500], default=2)
    assert strongest_hz(decode(path)) == pytest.approx(1500, abs=2)
    assert strongest_hz(decode(path, format_version=3)) == pytest.approx(500, abs=2)


def test_a_whole_track_wins_over_a_shorter_one_that_is_marked_as_default(tmp_path):
    path = write_tracks(tmp_path / "video.mkv", frames=[[200] * 5, [50] * 25], default=0)
    assert decode(path).video.frames[0].mean() == 50


def test_of_equal_tracks_the_first_wins(tmp_path):
    path = write_tracks(tmp_path / "video.mkv", frames=[[50] * 25], waveforms=[500, 1500])
    assert strongest_hz(decode(path)) == pytest.approx(500, abs=2)


def test_audio_without_a_decoder_leaves_the_frame(tmp_path):
    path = rename(write_video(tmp_path / "video.mp4", range(10), hz=440), {b"mp4a": b"ac-4", b"esds": b"free"})
    clip = decode(path)
    assert len(clip.video.frames) == 10
    assert (clip.audio, clip.no_audio) == (None, "no-audio-stream")
    assert note_texts(clip) == ("audio tracks left out because FFmpeg has no decoder: 1",)


def test_a_frame_without_a_decoder_leaves_the_audio(tmp_path):
    path = rename(write_video(tmp_path / "video.mp4", range(10), hz=440), {b"avc1": b"zzzz"})
    clip = decode(path)
    assert clip.video is None
    assert strongest_hz(clip) == pytest.approx(440, abs=3)
    assert note_texts(clip) == ("video tracks left out because FFmpeg has no decoder: 1",)


@pytest.mark.parametrize(
    ("container", "codec", "layout"),
    [
        *itertools.product(["mov", "mkv"], ["pcm_s16le"], ["stereo", "5.1", "6.1", "7.1"]),
        *itertools.product(["mkv"], ["flac"], ["stereo", "5.1", "7.1"]),  # FLAC has another layout of seven channels.
    ],
)
def test_surround_audio_of_any_order_is_mixed_alike(tmp_path, container, codec, layout):
    # FFmpeg stores 6.1 and 7.1 in QuickTime in an order that crashes PyAV.
    channels = len(av.AudioLayout(layout).channels)
    path = tmp_path / f"audio.{container}"
    with av.open(str(path), "w") as file:
        stream = file.add_stream(codec, rate=16_000, layout=layout)
        for start in range(0, 16_000, 1000):
            samples = np.repeat((tone(440, seconds=1.0)[start : start + 1000] * 32767).astype(np.int16), channels)
            frame = av.AudioFrame.from_ndarray(samples[None], format="s16", layout=layout)
            frame.sample_rate, frame.pts = 16_000, start
            file.mux(stream.encode(frame))
        file.mux(stream.encode(None))
    samples = decode(path).audio.samples
    # All channels are the same, so their mix is that audio at its own level.
    np.testing.assert_allclose(samples[:16_000], tone(440, seconds=1.0)[: len(samples)], atol=2e-3)


def test_more_channels_than_ffmpeg_can_mix_are_mixed(tmp_path):
    path = tmp_path / "sound.mkv"
    with av.open(str(path), "w") as file:
        stream = file.add_stream("pcm_s16le", rate=16_000, layout="9 channels")
        samples = np.repeat((tone(440, seconds=1.0) * 32767).astype(np.int16), 9)
        frame = av.AudioFrame.from_ndarray(samples[None], format="s16", layout="9 channels")
        frame.sample_rate, frame.pts = 16_000, 0
        file.mux(stream.encode(frame))
    np.testing.assert_allclose(decode(path).audio.samples, tone(440, seconds=1.0), atol=1e-3)


def test_frames_that_cannot_be_converted_leave_the_audio(tmp_path, monkeypatch):
    def fail(*_, **__):
        raise av.error.ArgumentError(22, "Invalid argument")

    monkeypatch.setattr("gblend.pipelines.decoding.frame_sampler.Scaler.scaled", fail)
    clip = decode(write_media(tmp_path / "video.mkv", pts_s=steady(0.4), waveform=tone(440, seconds=0.4)))
    assert clip.video is None
    assert strongest_hz(clip) == pytest.approx(440, abs=3)
    assert note_texts(clip) == ("video left out because FFmpeg cannot convert it (Invalid argument)",)
    assert clip.notes[0].kind == "lost-stream"


SECOND_VIDEO = "another video that follows in the same file is left out"
ENDS_EARLY = "the file cannot be read to its end"
FRAGMENTED = {"movflags": "frag_keyframe+empty_moov+default_base_moof"}


def notes(path, **span):
    return note_texts(decode(path, **span))


@pytest.mark.parametrize("options", [{}, {"movflags": "faststart"}, {"movflags": "frag_keyframe"}])
def test_a_second_video_in_an_mp4_file_is_noted(tmp_path, options):
    video = write_video(tmp_path / "video.mp4", range(10), hz=500, options=options)
    joined = tmp_path / "joined.mp4"
    joined.write_bytes(video.read_bytes() * 2)
    assert notes(joined) == (str(SECOND_VIDEO),)
    assert notes(joined, end_s=0.2) == notes(video) == ()


def test_videos_with_fragments_follow_one_another(tmp_path):
    one = write_video(tmp_path / "one.mp4", range(15), hz=500, options=FRAGMENTED).read_bytes()
    two = write_video(tmp_path / "two.mp4", range(15, 30), hz=500, options=FRAGMENTED).read_bytes()
    joined, again = tmp_path / "joined.mp4", tmp_path / "again.mp4"
    joined.write_bytes(one + two)
    again.write_bytes(one[: one.index(b"mfra") - 4] + two[two.index(b"moof") - 4 :])  # Of the second, fragments alone.
    for path in (joined, again):
        clip = decode(path)
        assert clip.video is not None
        assert clip.audio is not None
        assert [round(float(frame.mean()) / 8) for frame in clip.video.frames][-28:] == [*range(2, 30)]
        assert np.abs(clip.audio.samples[-8000:-4000]).max() > 0.1
        assert note_texts(clip) == ("jumps of the time stamps bridged: 1",)
    video = decode(joined, start_s=1.0, end_s=1.2).video
    assert video is not None
    assert round(float(video.frames[0].mean()) / 8) in (23, 24, 25)


def test_fragments_with_other_codec_settings_are_left_out(tmp_path):
    one = write_video(tmp_path / "one.mp4", range(25), options=FRAGMENTED).read_bytes()
    two = write_video(tmp_path / "two.mp4", range(25), b_frames=0, codec="mpeg4", options=FRAGMENTED).read_bytes()
    (tmp_path / "joined.mp4").write_bytes(one + two)
    clip = decode(tmp_path / "joined.mp4")
    assert clip.duration_s == pytest.approx(1.0, abs=0.1)
    assert note_texts(clip) == (str(SECOND_VIDEO),)


@pytest.mark.parametrize("kind", ["avi", "flv", "mkv", "mp4"])
def test_a_download_that_stopped_in_the_middle_is_noted(tmp_path, kind):
    video = write_video(
        tmp_path / f"video.{kind}", [*range(32)] * 4, options={"movflags": "faststart"} if kind == "mp4" else {}
    )
    contents = video.read_bytes()
    (tmp_path / f"half.{kind}").write_bytes(contents[: len(contents) // 2])
    assert ENDS_EARLY in notes(tmp_path / f"half.{kind}")
    assert notes(video) == ()


def test_audio_that_stopped_in_the_middle_is_noted(tmp_path):
    video = write_media(tmp_path / "video.wav", waveform=tone(500, seconds=2.0))
    contents = video.read_bytes()
    (tmp_path / "half.wav").write_bytes(contents[: len(contents) // 2])
    assert notes(tmp_path / "half.wav") == (ENDS_EARLY,)
    assert notes(video) == ()


@pytest.mark.parametrize("start_s", [0.0, 100.0])
def test_a_video_that_starts_late_or_has_longer_audio_is_whole(tmp_path, start_s):
    pts_s = [start_s + time_s for time_s in steady(1.0)]
    video = write_media(tmp_path / "video.mkv", pts_s=pts_s, waveform=tone(500, seconds=1.4), audio_start_s=start_s)
    assert notes(video) == ()
