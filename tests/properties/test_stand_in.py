"""The stand-in that the holdout clips judge is the mean of the logits of the heads whose modality a clip has."""

import numpy as np
from hypothesis import given, strategies as st
from scipy.special import log_expit, log_softmax

from gblend.runs.missing_modalities import fused_and_stand_in
from gblend.scoring.head_outputs import HeadOutputs


@given(seed=st.integers(0, 2**32), modalities=st.integers(2, 4), is_multi_label=st.booleans())
def test_it_follows_from_the_stored_log_probabilities(seed, modalities, is_multi_label):
    rng = np.random.default_rng(seed)
    logits = rng.uniform(-40, 40, (modalities + 1, 20, 3))
    present = rng.random((modalities, 20)) < 0.6
    counted = np.vstack([present, present.any(axis=0)])
    log_probs_of = log_expit if is_multi_label else lambda values: log_softmax(values, axis=-1)
    outputs = HeadOutputs(
        heads=(*"abcd"[:modalities], "fused"),
        log_probs=(log_probs_of(logits) * counted[..., None]).astype(np.float32),
        counted=counted,
        labels=np.ones((20, 3), bool) if is_multi_label else np.zeros(20, np.int64),
        positions=np.arange(20),
    )
    both = fused_and_stand_in(outputs)
    assert (both.counted == counted[-1]).all()
    for clip in np.flatnonzero(counted[-1]):
        expected = [logits[-1, clip], logits[:-1, clip][present[:, clip]].mean(axis=0)]
        rounding = 8 * 80 * np.finfo(np.float32).eps  # A few operations on values of up to 80.
        np.testing.assert_allclose(both.log_probs[:, clip], log_probs_of(np.array(expected)), atol=rounding)
