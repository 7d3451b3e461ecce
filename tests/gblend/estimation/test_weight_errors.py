"""Standard errors of the weights, which agree with SciPy and with repetitions, and warnings that follow from them."""

from dataclasses import replace

import numpy as np
import pytest
import scipy.stats

from gblend.config import BlendConfig
from gblend.estimation import bootstrap
from gblend.estimation.estimate_weights import ENDS, ProbeLosses
from gblend.training.measure import HeadLosses
from tests.support.probe_losses import FLOOR, PAPER, flat, graded, losses, noisy, probe, run


def test_the_standard_error_of_g_is_that_of_the_paired_differences():
    one = noisy(0)
    record = run({"rgb": one, "fused": noisy(1)})
    expected = scipy.stats.sem(one.start_heldout.loss_nats - one.end_heldout.loss_nats)
    assert record.generalization_se[0] == pytest.approx(expected)


def test_the_standard_error_of_o_combines_the_errors_on_v_and_on_the_training_clips():
    one = noisy(0)
    record = run({"rgb": one, "fused": noisy(1)})
    errors = [
        scipy.stats.sem(end.loss_nats - start.loss_nats)
        for start, end in ((one.start_heldout, one.end_heldout), (one.start_train, one.end_train))
    ]
    assert record.overfitting_se[0] == pytest.approx(np.hypot(*errors))


@pytest.mark.slow
def test_standard_errors_agree_with_the_spread_over_simulated_repetitions(monkeypatch):
    monkeypatch.setattr(bootstrap, "RESAMPLES", 2)
    repeated = [run({"rgb": noisy(seed), "fused": noisy(0)}) for seed in range(300)]
    spread = np.std([record.overfitting[0] for record in repeated])
    assert np.mean([record.overfitting_se[0] for record in repeated]) == pytest.approx(spread, rel=0.15)


@pytest.mark.slow
@pytest.mark.parametrize(
    "config",
    [
        PAPER,
        FLOOR,
        BlendConfig(generalization_discount="standard-error", overfitting_floor="standard-error"),
        BlendConfig(shrinkage=0.3, weight_cap=0.6, fused_floor=0.2),
    ],
    ids=["paper", "floor", "discount", "rules"],
)
def test_the_error_of_the_weights_is_that_of_estimating_again_from_resampled_clips(config, monkeypatch):
    """Every resample goes through `estimate` itself."""
    probes = {"rgb": noisy(0), "logmel": noisy(1, gain=0.7), "fused": noisy(2, gain=0.6)}
    record = run(probes, config)
    monkeypatch.setattr(bootstrap, "RESAMPLES", 2)  # The errors of the resamples are not used.
    rng = np.random.default_rng(7)

    def again() -> tuple[float, ...]:
        drawn = {"heldout": rng.integers(0, 50, 50), "train": rng.integers(0, 50, 50)}
        return run(
            {
                head: ProbeLosses(
                    **{end: losses(getattr(one, end).loss_nats[drawn[end.split("_")[1]]]) for end in ENDS}
                )
                for head, one in probes.items()
            },
            config,
        ).weights

    weights = np.array([again() for _ in range(250)])
    np.testing.assert_allclose(record.weights_se, weights.std(axis=0, ddof=1), rtol=0.15, atol=1e-9)
    low, high = np.percentile(weights, (2.5, 97.5), axis=0)
    np.testing.assert_allclose(record.weights_low, low, atol=0.03)
    np.testing.assert_allclose(record.weights_high, high, atol=0.03)
    assert record.weights_moved == pytest.approx(0.5 * np.abs(weights - record.weights).sum(axis=1).mean(), rel=0.1)


def test_the_same_clips_and_seed_give_the_same_errors_and_another_seed_does_not():
    probes = {"rgb": noisy(0), "fused": noisy(1)}
    assert run(probes) == run(probes)
    assert run(probes).weights_se != run(probes, BlendConfig(holdout_seed=1)).weights_se
    assert run(probes).weights_se != run(probes, epoch=4).weights_se
    assert run(probes).weights == run(probes, BlendConfig(holdout_seed=1)).weights


def test_by_accuracy_the_errors_are_those_of_paired_predictions():
    one = graded("+----", "----+", "++++-", "+++--")
    record = run({"rgb": one, "fused": one}, BlendConfig(measure="accuracy"))
    assert record.generalization_se[0] == pytest.approx(scipy.stats.sem([-1, -1, -1, 0, 1]))


def test_clear_weights_from_many_clips_carry_no_warning():
    record = run({"rgb": noisy(0, clips=2000), "fused": noisy(1, gain=0.7, clips=2000)})
    assert record.warnings == ()
    assert record.weights_moved < 0.05


def test_weights_that_are_mostly_chance_carry_a_warning():
    """No head learns or overfits, so the weights are noise."""

    def still(seed):
        rng = np.random.default_rng(seed)
        return probe(*(2.0 + rng.normal(0, 0.3, (4, 60))))

    (warning,) = run({head: still(seed) for seed, head in enumerate(("rgb", "logmel", "fused"))}).warnings
    assert warning.startswith("with another holdout sample of 60 clips, ")
    assert "of the weight would go to other heads: these weights are mostly chance" in warning


def test_an_unreliable_estimate_carries_a_warning_even_if_it_was_shrunk():
    def still(seed):
        rng = np.random.default_rng(seed)
        return probe(*(2.0 + rng.normal(0, 0.3, (4, 60))))

    record = run({head: still(seed) for seed, head in enumerate(("rgb", "fused"))}, BlendConfig(shrinkage="noise"))
    (warning,) = record.warnings
    assert record.weights_moved < 0.2
    assert warning.startswith("with another holdout sample of 60 clips, ")
    assert f": so the weights are {record.shrinkage:.0%} equal weights" in warning


def test_the_weight_moved_by_resamples_is_about_the_weight_misplaced_by_the_choice_of_v():
    """The true G and O are known, because the losses are simulated."""
    generalization, overfitting = np.array([0.7, 0.3, 0.6]), np.array([0.5, 0.9, 0.6])
    true = generalization / overfitting**2
    true /= true.sum()

    def drawn(seed: int):
        rng = np.random.default_rng(seed)
        return run(
            {
                str(head): probe(
                    np.full(250, 2.0),
                    np.full(250, 2.0),
                    2.0 - g - o + 0.6 * rng.standard_normal(250),
                    2.0 - g + 1.2 * rng.standard_normal(250),
                )
                for head, (g, o) in enumerate(zip(generalization, overfitting, strict=True))
            }
        )

    records = [drawn(seed) for seed in range(60)]
    misplaced = np.mean([0.5 * np.abs(record.weights - true).sum() for record in records])
    assert np.mean([record.weights_moved for record in records]) == pytest.approx(misplaced, rel=0.2)


def test_few_clips_carry_a_warning_even_if_all_agree():
    (warning,) = run({"rgb": flat(2, 2, 1.4, 1.6), "fused": flat(2, 2, 1.0, 1.5)}).warnings
    assert warning.startswith("the holdout set has fewer than 20 clips for rgb (4), fused (4): ")


def test_weights_from_many_clips_of_few_people_are_as_uncertain_as_from_few_clips():
    people = {"rgb": noisy(0, clips=20), "fused": noisy(1, gain=0.6, clips=20)}
    clips = {
        head: ProbeLosses(**{end: repeated(getattr(probe, end), 10) for end in ENDS}) for head, probe in people.items()
    }
    person = [f"{clip // 10:02}" for clip in range(200)]
    few, careless = run(people), run(clips)
    careful = run(clips, groups={"heldout": person, "train": person})
    assert careful.weights_moved == pytest.approx(few.weights_moved)
    assert careful.generalization_se == pytest.approx(few.generalization_se)
    assert careless.weights_moved < 0.5 * few.weights_moved


def repeated(losses: HeadLosses, times: int) -> HeadLosses:
    return replace(
        losses, **{name: getattr(losses, name).repeat(times) for name in ("loss_nats", "correct", "counted")}
    )
