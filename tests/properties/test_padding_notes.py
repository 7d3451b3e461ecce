"""The note on short clips appears only if a window is padded, and its flags end it."""

import re
from dataclasses import replace

from hypothesis import given, strategies as st

import gblend as gb
from gblend.data.clip_lengths import padding_notes
from gblend.schemas import FeatureSpec, RgbSpec
from tests.support.cases import choices


@given(
    clip_s=st.floats(0.2, 4),
    config=st.builds(
        gb.InputConfig,
        frames=st.integers(2, 32),
        frame_step=st.integers(1, 4),
        mel_frames=st.integers(10, 400),
        mel_alignment=st.sampled_from(choices(gb.InputConfig, "mel_alignment")),
    ),
    fps=st.sampled_from([10.0, 15.0, 30.0]),
    modalities=st.sets(st.sampled_from(["rgb", "logmel", "pose"]), min_size=1),
)
def test_the_flags_of_the_note_give_a_window_that_the_clips_fill(clip_s, config, fps, modalities):
    spec = FeatureSpec(rgb=RgbSpec(fps=fps))

    def window_s(config):
        video_s = config.frames * config.frame_step / fps
        audio_s = {"stretch": video_s, "exact": config.mel_frames / 100, "clip": 0}[config.mel_alignment]
        return max(video_s * ("rgb" in modalities), audio_s * ("logmel" in modalities))

    notes = padding_notes(clip_s, config, spec, modalities)
    assert not notes or window_s(config) > 1.49 * clip_s
    flags = re.findall(r"--input\.(\S+) (\d+)", " ".join(notes))
    advised = replace(config, **{name.replace("-", "_"): int(value) for name, value in flags})
    assert window_s(advised) < 1.5 * (clip_s + 1 / fps)
    assert not padding_notes(clip_s, advised, spec, modalities)
