"""The windows of multi-view evaluation, compared with torchvision, and masks over log-mel, compared with torchaudio."""

import numpy as np
import pytest
import torch
import torchaudio
from torchvision.datasets.video_utils import unfold

from gblend.data.choose_window import Views, apply_masks, crop_positions, draw_masks, even_starts, mask_span


@pytest.mark.parametrize("starts", [1, 2, 3, 9, 10, 11, 37, 400])
@pytest.mark.parametrize("clips", [2, 3, 10])
def test_starts_are_those_of_torchvisions_uniform_sampler(starts, clips):
    windows = unfold(torch.arange(starts), size=1, step=1)  # one a start, as the sampler counts the clips of a video
    expected = windows[torch.linspace(0, starts - 1, steps=clips, dtype=torch.float64).floor().long(), 0]
    assert even_starts(starts, clips) == expected.tolist()


def test_a_clip_with_fewer_starts_than_windows_repeats_them_and_leaves_none_out():
    starts = even_starts(3, 10)
    assert (len(starts), set(starts)) == (10, {0, 1, 2})


def test_one_window_is_the_central_one():
    (window,) = Views(windows_in_time=1).windows(starts=12, height=4, width=4)
    assert (window.start_frame, window.top, window.left, window.mirrored) == (5, 0.5, 0.5, False)


@pytest.mark.parametrize(("height", "width", "axis"), [(30, 20, 0), (20, 30, 1), (20, 20, 1)])
def test_three_crops_lie_along_the_longer_side(height, width, axis):
    places = np.array(crop_positions("three", height=height, width=width))
    assert places[:, axis].tolist() == [0.0, 0.5, 1.0]
    assert places[:, 1 - axis].tolist() == [0.5] * 3


def test_thirty_views_are_ten_windows_of_three_crops():
    views = Views(windows_in_time=10, crops="three")
    windows = views.windows(starts=50, height=3, width=4)
    assert len({(w.start_frame, w.top, w.left) for w in windows}) == len(windows) == views.count == 30


def test_no_window_at_all_is_refused():
    with pytest.raises(ValueError, match=r"views \(--clips\) must be at least 1, got 0"):
        Views(windows_in_time=0)


@pytest.mark.parametrize("axis", [0, 1])
def test_masks_equal_those_of_torchaudio_for_the_same_random_numbers(axis):
    logmel = torch.arange(1.0, 61.0 * 40 + 1).reshape(61, 40)
    for seed in range(50):
        torch.manual_seed(seed)
        mask = float(torch.rand(1)), float(torch.rand(1))
        torch.manual_seed(seed)
        expected = torchaudio.functional.mask_along_axis(logmel[None], 12, -7.0, axis + 1)[0]
        masks = {"frames": (mask,), "bands": ()} if axis == 0 else {"frames": (), "bands": (mask,)}
        masked = apply_masks(logmel.numpy(), **masks, frames_width=12, bands_width=12, fill=-7.0)
        np.testing.assert_array_equal(masked, expected.numpy())


def test_masks_have_all_widths_below_the_maximum_and_reach_nearly_all_positions():
    spans = [mask_span(m, width=6, size=20) for m in draw_masks(np.random.default_rng(0), 3000)]
    assert {span.stop - span.start for span in spans} == set(range(6))
    assert {i for span in spans for i in range(span.start, span.stop)} >= set(range(19))  # both ends are rounded down


def test_more_masks_do_not_change_the_first_ones():
    one, three = (draw_masks(np.random.default_rng(5), count) for count in (1, 3))
    assert three[:1] == one
    assert len(set(three)) == 3


def test_the_stored_log_mel_is_not_touched():
    logmel = np.ones((8, 4), np.float32)
    apply_masks(logmel, frames=((0.9, 0.5),), frames_width=4, bands=((0.9, 0.5),), bands_width=2, fill=0.0)
    assert logmel.all()
