"""A window is the part of its clip that the settings of ``input`` describe, in all modalities alike.

The values of the clips tell their place and time (`tests.support.ruler_clips`), so the tests read from a model's input
where it was cut.
"""

import numpy as np
import pytest
import torch
from hypothesis import given, strategies as st
from torchaudio.functional import mask_along_axis
from torchvision.transforms import RandomResizedCrop

from gblend import InputConfig
from tests.support import ruler_clips as ruler
from tests.support.cases import case_seed, choices, examples
from tests.support.ruler_clips import FPS, FRAMES, HOP_S, LONG_PX, RATE_HZ, SHORT_PX, Seen, windows_of

pytestmark = pytest.mark.slow

SIZES = {"wide": (SHORT_PX, LONG_PX), "upright": (LONG_PX, SHORT_PX)}

PIXEL = 1.5
"""Tolerance of a position in stored pixels: sizes and corners are rounded, and a resized pixel spans up to three."""


@pytest.fixture(scope="module")
def datasets(tmp_path_factory):
    root = tmp_path_factory.mktemp("rulers")
    return {name: ruler.write_rulers(root / name, height=h, width=w) for name, (h, w) in SIZES.items()}


@st.composite
def input_settings(draw) -> dict:
    sampling, crop, crop_px = (
        draw(st.sampled_from(choices(InputConfig, "frame_sampling"))),
        draw(st.sampled_from(choices(InputConfig, "crop"))),
        draw(st.integers(16, 32)),
    )
    alignment = "clip" if sampling == "segments" else draw(st.sampled_from(choices(InputConfig, "mel_alignment")))
    return dict(
        frames=draw(st.integers(1, 6)),
        frame_step=1 if sampling == "segments" else draw(st.integers(1, 3)),
        frame_sampling=sampling,
        scale_px=draw(st.none() | st.integers(crop_px, SHORT_PX)),
        jitter_px=() if crop == "resized" else tuple(draw(st.lists(st.integers(crop_px, 64), max_size=2))),
        crop_px=crop_px,
        crop=crop,
        flip=draw(st.sampled_from(choices(InputConfig, "flip"))),
        mel_frames=draw(st.integers(8, 400 if alignment == "clip" else 100)),
        mel_alignment=alignment,
        time_masks=draw(st.sampled_from([(0, 0), (1, 6), (2, 4)])),
        band_masks=draw(st.sampled_from([(0, 0), (1, 12), (3, 5)])),
    )


def assert_times(seen: Seen, config: InputConfig, *, is_central: bool) -> None:
    if config.frame_sampling == "segments":
        edges = np.arange(config.frames + 1) * FRAMES / config.frames
        assert (np.floor(edges[:-1]) <= seen.times).all()
        assert (seen.times < edges[1:]).all()
        assert not is_central or (seen.times == np.floor((edges[:-1] + edges[1:]) / 2)).all()
    else:
        assert (seen.times == seen.times[0] + config.frame_step * np.arange(config.frames)).all()
        stored = FRAMES if seen.flow_px is None else FRAMES - 1
        assert not is_central or seen.times[0] == (stored - 1 - (config.frames - 1) * config.frame_step) // 2


def assert_place(seen: Seen, config: InputConfig, size: tuple[int, int], *, is_central: bool) -> None:
    top, left, height, width = seen.box()
    assert width > 0 or (config.flip == "horizontal" and not is_central)
    has_own_boxes = config.crop == "resized" and config.frame_sampling == "segments" and not is_central
    assert has_own_boxes or ((seen.x == seen.x[0]).all() and (seen.y == seen.y[0]).all())
    if is_central or config.crop == "square":
        short_sides = (not is_central and config.jitter_px) or (config.scale_px or SHORT_PX,)
        sides = [config.crop_px * SHORT_PX / short for short in short_sides]
        assert any((height, abs(width)) == pytest.approx((side, side), abs=PIXEL) for side in sides)
    if is_central:
        assert (top + height / 2, left + width / 2) == pytest.approx((size[0] / 2, size[1] / 2), abs=1.2 * PIXEL)


def assert_flow(seen: Seen, config: InputConfig) -> None:
    """Flow is that of the frames' pixels, and is scaled and mirrored with them."""
    _, _, height, width = seen.box()
    levels = np.stack(np.broadcast_arrays(*ruler.flow_levels(seen.x, seen.y, seen.times[:, None, None])))
    stored_px = (levels / 127.5 - 1) * ruler.BOUND_PX
    stored_px[0] *= np.sign(width)
    level_px = ruler.BOUND_PX / 127.5
    # Segments divide 24 frames and 23 fields, so a field may be that of the frame before, which is 8 levels lower.
    levels_off = 10 if config.frame_sampling == "segments" else 2
    relative = PIXEL / height  # The crop has whole pixels.
    np.testing.assert_allclose(seen.flow_px * height / config.crop_px, stored_px, relative, levels_off * level_px)


def assert_audio(seen: Seen, config: InputConfig, *, is_central: bool) -> None:
    start_s = 0.0 if config.mel_alignment == "clip" else seen.times[0] / FPS
    is_stretched = config.mel_alignment == "stretch"
    length_s = config.frames * config.frame_step / FPS if is_stretched else config.mel_frames * HOP_S
    hops = length_s / HOP_S / config.mel_frames
    # From two stored frames per frame on, they are averaged, which gives the value at their middle.
    times = round(start_s / HOP_S) + hops * np.arange(config.mel_frames) + ((hops - 1) / 2 if hops > 2 - 1e-9 else 0)
    samples = round(start_s * RATE_HZ) + np.arange(round(length_s * RATE_HZ))
    if config.mel_alignment == "clip":
        times, samples = times.round() % ruler.MEL_FRAMES, samples % ruler.SAMPLES
    waveform = np.where(samples < ruler.SAMPLES, ruler.waveform_at(samples), 0)
    np.testing.assert_allclose(seen.waveform, waveform, atol=0.01)

    logmel = np.where(times[:, None] < ruler.MEL_FRAMES - 0.5, ruler.logmel_at(times), ruler.MEL_SILENCE)
    masked = seen.logmel == ruler.MEL_MEAN
    np.testing.assert_allclose(seen.logmel[~masked], logmel[~masked], atol=0.2)
    rows, bands = masked.all(axis=1), masked.all(axis=0)
    assert (masked == rows[:, None] | bands).all()
    for hidden, (count, width) in ((rows, config.time_masks), (bands, config.band_masks)):
        assert hidden.sum() <= (0 if is_central else count * (width - 1))


@examples(40)
@given(settings=input_settings(), shape=st.sampled_from([*SIZES]), seed=st.integers(0, 99))
def test_a_window_has_the_times_and_the_place_that_its_settings_say(datasets, settings, shape, seed):
    config = InputConfig(**settings)
    for batches in (None, 1):
        for seen in windows_of(datasets[shape], config, batches=batches, seed=seed):
            assert_times(seen, config, is_central=batches is None)
            assert_place(seen, config, SIZES[shape], is_central=batches is None)
            assert_audio(seen, config, is_central=batches is None)
            if seen.flow_px is not None:
                assert_flow(seen, config)


def training_windows(data: str, **settings) -> list[Seen]:
    return windows_of(data, InputConfig(**{"frames": 2, "crop_px": 16} | settings), batches=80, seed=case_seed())


@pytest.fixture(scope="module")
def augmented(datasets):
    masks = {"mel_frames": 60, "time_masks": (2, 20), "band_masks": (3, 6)}
    return training_windows(datasets["wide"], flip="horizontal", jitter_px=(32, 64), **masks)


def assert_same_mean(drawn, expected) -> None:
    """Compare the means of two samples, to within five standard errors."""
    drawn, expected = np.asarray(drawn, float), np.asarray(expected, float)
    assert abs(drawn.mean() - expected.mean()) < 5 * np.sqrt(expected.var() * (1 / len(drawn) + 1 / len(expected)))


def assert_uniform(fractions) -> None:
    uniform = np.linspace(0, 1, 10_000)
    assert_same_mean(fractions, uniform)
    assert_same_mean(np.abs(np.asarray(fractions) - 0.5), np.abs(uniform - 0.5))


def test_starts_places_sizes_and_flips_are_uniform_and_independent(augmented):
    top, left, height, width = np.array([seen.box() for seen in augmented]).T
    starts = np.array([seen.times[0] for seen in augmented])
    assert set(starts) == set(range(FRAMES - 2))
    draws = [(starts + 0.5) / (FRAMES - 2), top / (SHORT_PX - height), left / (LONG_PX - height)]
    for fractions in draws:
        assert_uniform(fractions)
    for coin in (coins := [width < 0, height < 18]):
        assert_same_mean(coin, [0, 1] * 5000)
    assert np.abs(np.corrcoef([*draws, *coins]) - np.eye(5)).max() < 5 / np.sqrt(len(augmented))


def test_every_segment_has_its_own_frame_and_a_crop_as_from_torchvision(datasets):
    settings = {"frame_sampling": "segments", "mel_alignment": "clip", "crop": "resized", "flip": "horizontal"}
    windows = training_windows(datasets["wide"], **settings)
    offsets = np.array([(seen.times + 0.5) / (FRAMES / 2) % 1 for seen in windows])
    assert_uniform(offsets.ravel())
    first, second = (np.array([seen.box(frame) for seen in windows]) for frame in (0, 1))
    for pair in (offsets.T, (first[:, 2], second[:, 2])):
        assert abs(np.corrcoef(*pair)[0, 1]) < 5 / np.sqrt(len(windows))
    torch.manual_seed(0)
    frame, crop = torch.empty(3, *SIZES["wide"]), RandomResizedCrop(16)
    expected = np.array([crop.get_params(frame, crop.scale, crop.ratio) for _ in range(500)])
    drawn = np.abs(np.concatenate([first, second]))
    for column in range(4):
        assert_same_mean(drawn[:, column], expected[:, column])
    assert_same_mean(*(np.abs(np.log(boxes[:, 2] / boxes[:, 3])) for boxes in (drawn, expected)))
    assert_same_mean(first[:, 3] < 0, [0, 1] * 5000)


def test_masks_hide_as_much_as_those_of_torchaudio_and_in_the_same_places(augmented):
    drawn = np.array([seen.logmel == ruler.MEL_MEAN for seen in augmented])
    torch.manual_seed(0)
    expected = []
    for _ in range(240):
        hidden = torch.zeros(1, 60, ruler.MELS)
        for width, axis in [(20, 1)] * 2 + [(6, 2)] * 3:
            hidden = mask_along_axis(hidden, width, 1.0, axis)
        expected.append(hidden[0].numpy() > 0)
    for axis in (1, 2):
        halves = (np.split(np.all(masks, axis=axis), 2, axis=1) for masks in (drawn, expected))
        for ours, theirs in zip(*halves, strict=True):
            assert_same_mean(ours.sum(axis=1), theirs.sum(axis=1))
