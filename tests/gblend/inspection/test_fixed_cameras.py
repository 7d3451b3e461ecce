import numpy as np

from gblend.inspection.clip_differences import Signature
from gblend.inspection.fixed_cameras import is_surely_copy


def test_a_take_of_another_length_is_no_copy_and_hides_none():
    frames = np.random.default_rng(0).integers(0, 250, (7, 16, 16, 3), np.uint8)
    noisy = frames + np.random.default_rng(1).integers(0, 6, frames.shape, np.uint8)
    original, copy, shorter = (Signature(list(each), lambda: None) for each in (frames, noisy, frames[:4]))
    assert is_surely_copy(original, copy, [shorter])
    assert not is_surely_copy(original, shorter, [copy])
