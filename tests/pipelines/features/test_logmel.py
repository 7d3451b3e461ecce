"""Details of the log-mel. `tests/properties` compares every recipe with an independent reference."""

import numpy as np
import pytest

import gblend.pipelines.features.logmel
from gblend.pipelines.features.logmel import logmel
from gblend.schemas.logmel import LogmelParams, LogmelSpec
from tests.support.logmel_references import reference_logmel
from tests.support.media import tone

SPEC = LogmelSpec()
RECIPES = ("gblend-40", "vggish-64", "ast-128")


def tone_in_noise(seconds: float) -> np.ndarray:
    noise = np.random.default_rng(0).normal(0, 0.01, round(seconds * 16_000))
    return (tone(440, seconds=seconds) + noise).astype(np.float32)


@pytest.mark.parametrize("recipe", ["vggish-64", "ast-128"])
def test_a_long_clip_is_the_same_in_pieces(recipe, monkeypatch):
    samples, spec = tone_in_noise(1.0), LogmelSpec(recipe=recipe)
    whole = logmel(samples, duration_s=1.0, spec=spec)
    monkeypatch.setattr(gblend.pipelines.features.logmel, "FRAMES_AT_ONCE", 7)
    np.testing.assert_allclose(logmel(samples, duration_s=1.0, spec=spec), whole, atol=0.01)


def test_custom_numbers_that_equal_a_recipe_give_the_same_values():
    numbers = LogmelParams(
        formula="vggish", window_s=0.025, fft_samples=512, mels=64, min_hz=125.0, max_hz=7_500.0, log_offset=0.01
    )
    samples = tone_in_noise(0.3)
    custom, named = (
        logmel(samples, duration_s=0.3, spec=spec)
        for spec in (LogmelSpec(recipe="custom", custom=numbers), LogmelSpec(recipe="vggish-64"))
    )
    np.testing.assert_array_equal(custom, named)


def test_custom_numbers_take_effect():
    """44.1 kHz, 1024 and 512 samples, 64 bands of 50 to 14,000 Hz, against torchaudio's filters."""
    rate = 44_100
    numbers = LogmelParams(
        sample_rate_hz=rate, window_s=1024 / rate, hop_s=512 / rate, fft_samples=2048, mels=64, min_hz=50.0, max_hz=14e3
    )
    samples = tone(1_000, seconds=0.5, rate=rate)
    ours = logmel(samples, duration_s=0.5, spec=LogmelSpec(recipe="custom", custom=numbers))
    expected = reference_logmel(samples, numbers)
    np.testing.assert_allclose(ours[:42].astype(np.float64), expected[:42], atol=0.03)


def test_a_tone_lands_in_the_band_that_holds_its_frequency():
    values = logmel(tone(440, seconds=1.0), duration_s=1.0, spec=SPEC)[10:90].mean(axis=0)
    edges = 700 * (np.exp(np.linspace(0, 1127.0 * np.log(1 + 8000 / 700), 42) / 1127.0) - 1)
    best = int(values.argmax())
    assert edges[best] < 440 < edges[best + 2]


@pytest.mark.parametrize("recipe", RECIPES)
def test_frame_i_is_centred_where_the_spec_says(recipe):
    """A click at the centre of frame 50."""
    spec = LogmelSpec(recipe=recipe)
    click = np.zeros(16_000, np.float32)
    click[round((50 * spec.hop_s + spec.first_centre_s) * 16_000)] = 1.0
    loudness = logmel(click, duration_s=1.0, spec=spec).astype(np.float32).sum(axis=1)
    assert loudness.argmax() == 50


@pytest.mark.parametrize("recipe", RECIPES)
@pytest.mark.parametrize(("duration_s", "frames"), [(1.0, 100), (0.995, 100), (2.005, 201), (0.001, 1)])
def test_there_is_a_frame_for_each_hop_of_the_clip(recipe, duration_s, frames):
    spec, samples = LogmelSpec(recipe=recipe), np.zeros(round(duration_s * 16_000), np.float32)
    assert logmel(samples, duration_s=duration_s, spec=spec).shape == (frames, spec.mels)


@pytest.mark.parametrize("recipe", RECIPES)
def test_silence_has_the_value_of_the_spec_and_full_scale_is_finite(recipe):
    spec = LogmelSpec(recipe=recipe)
    assert np.unique(logmel(np.zeros(1600, np.float32), duration_s=0.1, spec=spec)).tolist() == [spec.silence]
    loud = logmel(np.sign(tone(1000, seconds=0.1)), duration_s=0.1, spec=spec)
    assert np.isfinite(loud).all()
    assert float(loud.max()) < np.log(1.0807e9 * 128**2) + 0.1


@pytest.mark.parametrize("recipe", ["vggish-64", "ast-128"])
def test_the_last_windows_reach_into_silence_beyond_the_clip(recipe):
    """The result equals that of a clip that goes on in silence."""
    samples, spec = tone_in_noise(0.5), LogmelSpec(recipe=recipe)
    samples -= samples.mean()
    longer = np.concatenate([samples, np.zeros(8_000, np.float32)])
    ours = logmel(samples, duration_s=0.5, spec=spec)
    np.testing.assert_allclose(ours, logmel(longer, duration_s=1.0, spec=spec)[:50], atol=0.01)


@pytest.mark.parametrize("formula", ["gblend", "vggish"])
@pytest.mark.filterwarnings("ignore:.*all zero")
def test_too_many_bands_for_the_window_is_an_error(formula):
    numbers = LogmelParams(formula=formula, mels=128)
    with pytest.raises(ValueError, match="of 128 mel bands hold no frequency bin"):
        logmel(np.zeros(1600, np.float32), duration_s=0.1, spec=LogmelSpec(recipe="custom", custom=numbers))
