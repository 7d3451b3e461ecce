"""The log-mel of a waveform is that of the published formula, for every recipe and for custom parameters."""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import example, given, strategies as st

from gblend.pipelines.features.logmel import logmel
from gblend.schemas.features import LogmelSpec
from gblend.schemas.logmel import RECIPES, LogmelParams
from tests.support.cases import SEEDS, choices, examples
from tests.support.logmel_references import PUBLISHED, reference_logmel

pytestmark = pytest.mark.slow


def assert_same_as_reference(spec, params, *, samples, level, seed):
    noise = np.random.default_rng(seed).normal(0.1 * level, level, samples).astype(np.float32)
    values = logmel(noise, duration_s=samples / params.sample_rate_hz, spec=spec)
    expected = reference_logmel(noise, params)[: len(values)]
    hops = (samples - 0.001 * params.sample_rate_hz) / round(params.hop_s * params.sample_rate_hz)
    assert hops - 1e-6 <= len(values) <= hops + 1 + 1e-6
    # float16 holds values below 32 to 1/128. A band of one bin may nearly cancel, and show the rounding of float32.
    assert np.quantile(np.abs(values[: len(expected)] - expected), 0.999) < 0.02


@pytest.mark.parametrize("recipe", RECIPES)
@examples(10)
@given(samples=st.integers(800, 9000), level=st.floats(0.001, 0.3), seed=SEEDS)
@example(samples=170_000, level=0.1, seed=0)
def test_the_log_mel_is_that_of_its_recipe(recipe, samples, level, seed):
    assert_same_as_reference(LogmelSpec(recipe=recipe), PUBLISHED[recipe], samples=samples, level=level, seed=seed)


@pytest.mark.parametrize("formula", choices(LogmelParams, "formula"))
@examples(15)
@given(
    params=st.builds(
        LogmelParams,
        sample_rate_hz=st.sampled_from([16_000, 22_050, 44_100]),
        window_s=st.sampled_from([0.025, 0.032, 0.05]),
        hop_s=st.sampled_from([0.01, 0.005, 0.0232]),
        fft_samples=st.sampled_from([None, 4096]),
        mels=st.integers(8, 48),
        min_hz=st.sampled_from([0.0, 60.0]),
        max_hz=st.sampled_from([8000.0, 5000.0]),
    ),
    seed=SEEDS,
)
def test_a_custom_log_mel_is_that_of_its_numbers(formula, params, seed):
    only_here = {"vggish": {"log_offset": 0.1}, "kaldi": {"fft_samples": None}}  # Kaldi has one length of the FFT.
    params = replace(params, formula=formula, **only_here.get(formula, {}))
    assert_same_as_reference(LogmelSpec(recipe="custom", custom=params), params, samples=12_000, level=0.1, seed=seed)
