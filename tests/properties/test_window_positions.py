"""Where the windows of a clip lie. `test_windows_show_their_source.py` checks what a window at a given place shows."""

import numpy as np
import pytest
from hypothesis import given, strategies as st

import gblend as gb
from gblend.data.choose_window import Views, choose_window
from gblend.data.stored_clip import StoredClip
from gblend.schemas import FeatureSpec
from tests.support.cases import examples

FEATURES = FeatureSpec()
SIDES_PX = st.integers(16, 64)
CONFIGS = st.builds(gb.InputConfig, frames=st.integers(1, 6), frame_step=st.integers(1, 3))


@st.composite
def clips(draw):
    frames = draw(st.integers(2, 20))
    flow = [b""] * (frames - 1) if draw(st.booleans()) else None
    return StoredClip(rgb=[b""] * frames, flow=flow, height=draw(SIDES_PX), width=draw(SIDES_PX))


def last_start(clip, config):
    """A window ends within the frames and the flow of its clip, unless the clip is too short."""
    return max(0, len(clip.flow or clip.rgb) - 1 - (config.frames - 1) * config.frame_step)


@given(clip=clips(), config=CONFIGS)
def test_a_measurement_takes_the_center_in_time_and_space(clip, config):
    window = choose_window(clip, config, None, spec=FEATURES)
    assert (window.start_frame, window.top, window.left) == (last_start(clip, config) // 2, 0.5, 0.5)
    assert not any((window.mirrored, window.short_side_px, window.time_masks, window.band_masks, window.boxes))


@given(clip=clips(), config=CONFIGS, count=st.integers(2, 10))
def test_views_are_spread_over_the_clip_and_along_its_longer_side(clip, config, count):
    views = Views(windows_in_time=count, crops="three")
    windows = [choose_window(clip, config, None, spec=FEATURES, views=views, view=view) for view in range(3 * count)]
    starts = np.floor(np.linspace(0, last_start(clip, config), count) + 1e-9)
    crops = [(place, 0.5) if clip.height > clip.width else (0.5, place) for place in (0.0, 0.5, 1.0)]
    expected = [(start, top, left) for start in starts for top, left in crops]
    assert [(window.start_frame, window.top, window.left) for window in windows] == expected


@given(clip=clips(), frames=st.integers(1, 6), count=st.integers(1, 4))
def test_views_of_segments_are_spread_over_each_segment(clip, frames, count):
    config = gb.InputConfig(frames=frames, frame_sampling="segments", mel_alignment="clip")
    for view in range(count):
        window = choose_window(clip, config, None, spec=FEATURES, views=Views(windows_in_time=count), view=view)
        assert window.offsets == pytest.approx([(view + 0.5) / count] * frames)


@examples(6)
@given(clip=clips(), config=CONFIGS, seed=st.integers(0, 2**16))
def test_training_draws_start_crop_flip_and_scale_uniformly_and_independently(clip, config, seed):
    config = gb.InputConfig(frames=config.frames, frame_step=config.frame_step, flip="horizontal", jitter_px=(40, 50))
    rng, count = np.random.default_rng(seed), 800
    windows = [choose_window(clip, config, rng, spec=FEATURES) for _ in range(count)]
    assert {window.start_frame for window in windows} == set(range(last_start(clip, config) + 1))
    halves = np.array([(each.top < 0.5, each.left < 0.5, each.mirrored, each.short_side_px == 40) for each in windows])
    # Six standard errors, of a mean of coin flips and of a correlation.
    assert halves.mean(axis=0) == pytest.approx([0.5] * 4, abs=3 / count**0.5)
    assert np.corrcoef(halves.T) == pytest.approx(np.eye(4), abs=6 / count**0.5)


@given(frames=st.integers(1, 30), audio_s=st.floats(0.1, 5.0))
def test_without_video_the_window_lies_within_the_audio(frames, audio_s):
    views, config = Views(windows_in_time=2), gb.InputConfig(frames=frames)
    last = choose_window(StoredClip(audio_end_s=audio_s), config, None, spec=FEATURES, views=views, view=1)
    spare_frames = max(0.0, audio_s * FEATURES.rgb.fps - frames)
    assert spare_frames - 1 < last.start_frame <= spare_frames + 1e-5
