"""A window has the frames, the motion and the audio of its source at that time, up to compression.

The sources are formulas (`tests.support.known_media`). So the expected values are computed at the places and times that
the manual names, without decoding or resizing anything.
"""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, strategies as st

import gblend as gb
from gblend.schemas.features import FlowSpec, LogmelSpec, RgbSpec, WaveformSpec
from gblend.schemas.logmel import RECIPES
from tests.support.cases import SEEDS, choices, examples
from tests.support.known_media import (
    Source,
    moving_texture,
    pixel_centers,
    sources,
    waves,
)
from tests.support.source_windows import (
    SPANS,
    SPEEDS,
    assert_same_flow,
    assert_same_frames,
    assert_same_logmel,
    assert_same_waveform,
    audio_delay_s,
    input_configs,
    preprocessed,
    rgb_specs,
)
from tests.support.window_readers import READERS

pytestmark = pytest.mark.slow


def windows_of(data, clips, config, seed):
    for read in READERS:
        for clip_id, window, inputs in read(data, config, seed):
            yield clips[clip_id], window, inputs


def assert_same_windows(source, spans, config, seed, **features):
    with preprocessed(source, spans, modalities=("rgb", "logmel", "waveform"), **features) as (dataset, clips):
        delays_s = {clip: audio_delay_s(dataset, clip_id, clip) for clip_id, clip in clips.items()}
        for clip, window, inputs in windows_of(dataset, clips, config, seed):
            assert_same_frames(inputs["rgb"], clip, window, config)
            assert_same_waveform(inputs["waveform"], clip, window, config, delays_s[clip])
            assert_same_logmel(inputs["logmel"], clip, window, config)


@examples(20)
@given(data=st.data(), source=sources(), spans=SPANS, config=input_configs(), seed=SEEDS)
def test_a_window_has_the_frames_and_the_audio_of_its_source(data, source, spans, config, seed):
    features = {
        "rgb": data.draw(st.sampled_from(choices(RgbSpec, "codec")).flatmap(rgb_specs)),
        "logmel": LogmelSpec(recipe=data.draw(st.sampled_from(list(RECIPES)))),
        "waveform": WaveformSpec(sample_rate_hz=data.draw(st.sampled_from([16_000, 8000, 32_000, 44_100]))),
    }
    assert_same_windows(source, spans, config, seed, **features)


@pytest.fixture(scope="module", params=[0, 90], ids=["wide", "upright"])
def stored_video(request):
    source, rgb = Source(rotation_deg=request.param), RgbSpec(short_side_px=30, codec="raw")
    with preprocessed(source, [(0.0, 0.5), (0.3, 1.1)], modalities=("rgb",), rgb=rgb) as stored:
        yield stored


@pytest.mark.parametrize(("crop", "jitter_px"), [("square", ()), ("square", (21, 45)), ("resized", ())], ids=str)
@examples(6)
@given(config=input_configs(), seed=SEEDS)
def test_so_has_every_kind_of_crop_of_a_wide_and_an_upright_video(stored_video, crop, jitter_px, config, seed):
    config = replace(config, crop=crop, jitter_px=jitter_px)
    for clip, window, inputs in windows_of(*stored_video, config, seed):
        assert_same_frames(inputs["rgb"], clip, window, config)


@examples(4)
@given(source=sources(intervals_s=st.just((0.1,))), config=input_configs(), seed=SEEDS)
def test_so_have_clips_that_the_decoder_reaches_by_seeking(source, config, seed):
    spans, rgb = [(4.0137, 4.5), (8.25, 8.9)], RgbSpec(short_side_px=24, codec="raw")
    assert_same_windows(replace(source, duration_s=9.0), spans, config, seed, rgb=rgb)


@pytest.mark.parametrize("extension", ["png", "jpg"])
@examples(3)
@given(
    source=sources(intervals_s=st.sampled_from([(0.04,), (0.1,)])),
    rgb=rgb_specs("raw"),
    spans=SPANS,
    config=input_configs(),
)
def test_so_has_a_folder_of_frames_with_an_audio_file(extension, source, rgb, spans, config):
    plain = {"pixel_aspect": 1, "audio_codec": "pcm_s16le", "audio_start_s": 0.0}
    assert_same_windows(replace(source, container=extension, **plain), spans, config, 0, rgb=rgb)


@examples(6)
@given(
    source=sources(min_side_px=64, intervals_s=st.sampled_from([(1 / 25,), (1 / 10,)])),
    speed=SPEEDS,
    span=st.sampled_from([(0.0, 3.0), (0.5, 2.5)]),
)
def test_the_few_frames_flow_fields_and_seconds_of_audio_of_auto_are_spread_over_the_clip(source, speed, span):
    source, content, length_s = replace(source, duration_s=3.2), moving_texture(*speed), span[1] - span[0]
    features = {
        "modalities": ("rgb", "flow", "waveform"),
        "rgb": RgbSpec(fps=2.0, short_side_px=64, max_frames=4, codec="raw"),
        "flow": FlowSpec(pairs=6),
        "waveform": WaveformSpec(max_duration_s=1),
    }
    with preprocessed(source, [span], content, **features) as (dataset, clips):
        (clip,), inputs = clips.values(), gb.ClipDataset(dataset)[0]["inputs"]
    assert len(inputs["rgb"]) == 4
    for quarter, frame in enumerate(inputs["rgb"].permute(0, 2, 3, 1).numpy()):
        times_s = source.pts_s[np.abs(source.pts_s - span[0] - (quarter + 0.5) * length_s / 4) < length_s / 8 + 0.1]
        assert min(np.abs(frame - content(0, time_s, *pixel_centers(*clip.size))).mean() for time_s in times_s) < 4
    expected_px = (0.1 * np.multiply(speed, clip.size))[::-1]
    for field in inputs["flow"].numpy():
        assert np.median(field, axis=(1, 2)) == pytest.approx(expected_px, abs=0.16 + 0.2 * np.abs(expected_px).max())
    times_s = span[0] + (length_s - 1) / 2 + np.arange(0, 16_000, 23) / 16_000
    errors = np.abs(source.mono(times_s + np.linspace(-0.001, 0.001, 801)[:, None]) - inputs["waveform"][::23].numpy())
    assert np.quantile(errors, 0.9, axis=1).min() < 0.05


@pytest.mark.parametrize("codec", choices(RgbSpec, "codec"))
@pytest.mark.parametrize(
    ("source", "size"),
    [
        *((Source(duration_s=0.2), {"fixed_size_px": (24 + extra, 27 - extra)}) for extra in range(4)),
        (Source(duration_s=0.2, height=480, width=640, rotation_deg=90), {"short_side_px": 256}),
        (Source(duration_s=0.2, height=32, width=1280, matrix="bt709", is_tagged=False), {"fixed_size_px": (32, 64)}),
        (Source(duration_s=0.2, is_tagged=False), {"short_side_px": 32}),
    ],
)
def test_every_remainder_of_a_size_and_the_videos_of_phones_keep_their_colors(source, size, codec):
    """Video without a color tag has the matrix of HD if it is that large."""
    rgb = RgbSpec(codec=codec, **size, **({"h264_crf": 12} if codec == "h264" else {}))
    config = gb.InputConfig(frames=3, crop_px=min(size.get("fixed_size_px") or [size["short_side_px"]]))
    with preprocessed(source, [(0.0, 0.2)], modalities=("rgb",), rgb=rgb) as (dataset, clips):
        for clip_id, window, inputs in READERS[-1](dataset, config, 0):
            assert_same_frames(inputs["rgb"], clips[clip_id], window, config)
        frame = gb.ClipDataset(dataset)[0]["inputs"]["rgb"][0].permute(1, 2, 0).numpy()
    # A central crop lacks the margins, and the mean of a large frame hides a few wrong rows. Each row and column may
    # have twice the error of a frame, since chroma is extrapolated at the edges.
    error = np.abs(frame - waves(0, None, *pixel_centers(*frame.shape[:2])))
    assert max(error.mean(axis=(1, 2)).max(), error.mean(axis=(0, 2)).max()) < 12


@examples(10)
@given(
    source=sources(min_side_px=64, intervals_s=st.sampled_from([(1 / 25,), (1 / 30,), (1 / 10,), (0.03, 0.05)])),
    rgb=rgb_specs("jpeg", sides_px=st.integers(48, 71), rates=(15.0, 10.0)),
    flow=st.builds(
        FlowSpec,
        stride=st.sampled_from([1, 2]),
        bound_px=st.sampled_from([20.0, 10.0]),
        downscale=st.sampled_from([1, 2]),
        codec=st.sampled_from(choices(FlowSpec, "codec")),
        algorithm=st.sampled_from(["dis", "farneback"]),
    ),
    speed=SPEEDS,
    config=input_configs(crop_px=st.integers(28, 40), crops=("square",)),
    seed=SEEDS,
)
def test_a_window_has_the_motion_of_its_source(source, rgb, flow, speed, config, seed):
    """Flow is the displacement in ``stride / fps`` seconds, in pixels of the window: first to the right, then down."""
    content = moving_texture(*speed)
    with preprocessed(source, [(0.3, 1.1)], content, modalities=("rgb", "flow"), rgb=rgb, flow=flow) as (
        dataset,
        clips,
    ):
        for clip, window, inputs in windows_of(dataset, clips, config, seed):
            assert_same_flow(inputs["flow"], clip, window, config, speed)


@pytest.mark.parametrize("sampling", choices(gb.InputConfig, "frame_sampling"))
@pytest.mark.parametrize("stride", [1, 2, 3])
@examples(2)
@given(frames=st.integers(7, 16), config=input_configs(crop_px=st.integers(36, 48), crops=("square",)), seed=SEEDS)
def test_each_frame_comes_with_the_motion_that_begins_at_it(sampling, stride, frames, config, seed):
    """The texture shakes, so that neighboring fields differ. The last frames of segments have the last field."""
    if sampling == "segments":
        config = replace(config, frame_step=1, mel_alignment="clip")
    config = replace(config, frame_sampling=sampling)
    source = Source(width=64, height=64, intervals_s=(0.1,), duration_s=2.0)
    angles = 1.5 * np.arange(frames) + seed % 7
    places = 0.025 * np.column_stack([np.sin(angles), np.cos(angles)])  # Down and right, in fractions of the frame.

    def content(number, _, y, x):
        down, right = places[number % frames]
        return moving_texture(0, 0)(0, 0, y - down, x - right)

    features = {"rgb": RgbSpec(fps=10, short_side_px=64), "flow": FlowSpec(stride=stride)}
    with preprocessed(source, [(0.0, frames / 10)], content, modalities=("rgb", "flow"), **features) as stored:
        for clip, window, inputs in windows_of(*stored, config, seed):
            _, _, side, _, mirrored = clip.crops(window, config)[0]
            for at, field in zip(clip.frame_numbers(window, config, stored=frames), inputs["flow"], strict=True):
                first = min(at, frames - stride - 1)
                is_padding = sampling == "consecutive" and at >= frames - 1
                down, right = (0, 0) if is_padding else places[first + stride] - places[first]
                found = np.median(field, axis=(1, 2)) * side / config.crop_px
                # Half a stored pixel. Neighboring fields differ by about three.
                assert found == pytest.approx([-right if mirrored else right, down], abs=0.5 / 64)


@pytest.mark.parametrize("rate_hz", [16_000, 32_000])
def test_a_resampled_waveform_has_no_seam(rate_hz):
    source, waveform = Source(container="mov", audio_codec="pcm_s16le"), WaveformSpec(sample_rate_hz=rate_hz)
    with preprocessed(source, [(0.0, 1.0)], modalities=("rgb", "waveform"), waveform=waveform) as (dataset, _):
        samples = gb.ClipDataset(dataset)[0]["inputs"]["waveform"].numpy()
    inner = slice(100, -100)  # The filter of the resampler reaches beyond both ends.
    assert np.abs(samples - source.mono(np.arange(rate_hz) / rate_hz))[inner].max() < 0.002
