"""Uncompressed float audio far beyond full scale is clipped, and the clip says so."""

import av
import numpy as np
import pytest

from gblend.pipelines.decoding.clip_types import ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.schemas import RgbSpec
from gblend.schemas.clip_notes import CLIPPED_AUDIO
from tests.support.media import tone, write_float_audio

TONE = tone(440, seconds=1, peak=1.0)
BURST = np.concatenate([np.zeros(15_950), 6000 * TONE[:50]])
"""Less than 1 % of its samples are loud."""


def decode(path, start_s=None, end_s=None):
    clip = ClipRequest(clip_id="a", start_s=start_s, end_s=end_s)
    (result,) = decode_clips(str(path), [clip], rgb=RgbSpec(), sample_rate_hz=16_000, waveform_rate_hz=8000)
    return result.outcome


def is_noted(clip):
    return CLIPPED_AUDIO in [note.what for note in clip.notes]


@pytest.mark.parametrize(
    ("name", "codec", "channels", "rate"),
    [
        ("a.wav", "pcm_f32le", [6000 * TONE], 16_000),
        ("a.wav", "pcm_f32le", [2 * TONE], 44_100),
        ("a.wav", "pcm_f32le", [BURST], 16_000),
        ("a.wav", "pcm_f32le", [np.append(100 * TONE, [np.nan, np.inf])], 16_000),
        ("a.wav", "pcm_f64le", [0 * TONE, 127 * TONE], 8000),
        ("a.wav", "pcm_f32le", [2**31 * TONE] * 9, 16_000),
        ("a.mov", "pcm_f32be", [6000 * TONE] * 2, 48_000),
    ],
    ids=["16-bit", "twice", "burst", "nan", "one-channel", "nine-channels", "mov"],
)
def test_it_is_noted_as_a_repair_and_still_clipped(name, codec, channels, rate, tmp_path):
    clip = decode(write_float_audio(tmp_path / name, channels, codec=codec, rate=rate))
    assert [(note.what, note.kind) for note in clip.notes] == [(CLIPPED_AUDIO, "clipped-audio")]
    assert np.abs(clip.audio.samples).max() == 1.0


@pytest.mark.parametrize(
    "samples",
    [
        TONE,
        1.3 * TONE,
        np.sign(np.random.default_rng(0).normal(size=8000)),
        np.append(TONE, np.inf),
        np.insert(0.1 * TONE, 4000, [1.6, -2.5, 1.9]),
    ],
    ids=["full-scale", "loud", "overshoots-in-resampling", "infinite", "click"],
)
def test_audio_near_full_scale_gets_no_note(samples, tmp_path):
    assert decode(write_float_audio(tmp_path / "a.wav", [samples], rate=8000)).notes == ()


def test_only_the_segments_that_are_clipped_get_the_note(tmp_path):
    path = write_float_audio(tmp_path / "a.wav", [np.append(0.5 * TONE, 6000 * TONE)])
    assert [is_noted(decode(path, *span_s)) for span_s in ((0.0, 0.99), (0.5, 1.5))] == [False, True]


@pytest.mark.parametrize(("name", "codec"), [("a.m4a", "aac"), ("a.wv", "wavpack")])
def test_compressed_audio_gets_no_note_however_loud(name, codec, tmp_path):
    path = write_float_audio(tmp_path / name, [4 * TONE], codec=codec)
    with av.open(path) as file:
        assert max(np.abs(frame.to_ndarray()).max() for frame in file.decode(audio=0)) > 2
    assert not is_noted(decode(path))
