"""The prediction for a clip or a long file is the mean probability of those of its windows that a head can predict."""

import numpy as np
from hypothesis import given, strategies as st
from scipy.special import log_expit, log_softmax

from gblend.scoring.head_outputs import HeadOutputs, average_groups, average_views

HEADS, CLASSES = ("rgb", "logmel", "fused"), 4


def outputs_of(counted, rng, *, is_multi_label, positions):
    """Return random outputs for windows. A head that cannot predict a window has a placeholder there."""
    logits = rng.normal(0, 3, (*counted.shape, CLASSES))
    log_probs = log_expit(logits) if is_multi_label else log_softmax(logits, axis=-1)
    return HeadOutputs(
        heads=HEADS,
        log_probs=np.where(counted[:, :, None], log_probs, 0.0).astype(np.float32),
        counted=counted,
        labels=np.zeros((len(positions), CLASSES), bool) if is_multi_label else np.zeros(len(positions), np.int64),
        positions=positions,
    )


def assert_means(averaged, windows, clip_of_window):
    for head, clip in np.ndindex(averaged.counted.shape):
        used = windows.counted[head] & (clip_of_window == clip)
        assert averaged.counted[head, clip] == used.any()
        if used.any():
            expected = np.exp(windows.log_probs[head, used]).mean(axis=0)
            np.testing.assert_allclose(np.exp(averaged.log_probs[head, clip]), expected, atol=1e-6)


@given(sizes=st.lists(st.integers(1, 5), min_size=1, max_size=4), is_multi_label=st.booleans(), seed=st.integers(0, 99))
def test_the_windows_of_a_long_file_may_lack_a_modality(sizes, is_multi_label, seed):
    rng, count = np.random.default_rng(seed), sum(sizes)
    counted = rng.random((len(HEADS), count)) < 0.6
    windows = outputs_of(counted, rng, is_multi_label=is_multi_label, positions=np.arange(count))
    assert_means(average_groups(windows, sizes), windows, np.repeat(np.arange(len(sizes)), sizes))


@given(clips=st.integers(1, 4), views=st.integers(1, 5), is_multi_label=st.booleans(), seed=st.integers(0, 99))
def test_workers_may_return_the_views_of_clips_in_any_order(clips, views, is_multi_label, seed):
    rng = np.random.default_rng(seed)
    positions = rng.permutation(clips * views)
    counted = (rng.random((len(HEADS), clips)) < 0.6)[:, positions // views]
    windows = outputs_of(counted, rng, is_multi_label=is_multi_label, positions=positions)
    assert_means(average_views(windows, views), windows, positions // views)
