"""Weights agree with hand-computed values, and say which rules and odd losses have changed them."""

import json

import numpy as np
import pytest

from gblend.config import BlendConfig
from gblend.estimation.estimate_weights import ENDS, ProbeLosses, chosen_end, probe_losses
from gblend.schemas.run import estimate_record
from gblend.storage.documents import to_json
from gblend.training.measure import HeadLosses
from gblend.training.snapshots import LossSnapshot
from tests.support.probe_losses import FLOOR, PAPER, flat, graded, losses, noisy, predictions, probe, run


def test_weights_are_those_computed_by_hand():
    # G = 0.4, O = 0.2: 10. G = 0.9, O = 0.3: 10. G = 0.5, O = 0.5: 2.
    record = run({"rgb": flat(2, 2, 1.4, 1.6), "logmel": flat(2, 2, 0.8, 1.1), "fused": flat(2, 2, 1.0, 1.5)})
    np.testing.assert_allclose(record.generalization, [0.4, 0.9, 0.5])
    np.testing.assert_allclose(record.overfitting, [0.2, 0.3, 0.5])
    np.testing.assert_allclose(record.ogr, [0.5, 1 / 3, 1.0])
    np.testing.assert_allclose(record.weights, [10 / 22, 10 / 22, 2 / 22])
    assert (record.heads, record.epoch, record.probe_epochs, record.reason) == (("rgb", "logmel", "fused"), 3, 2, "")


def test_both_losses_at_both_ends_are_recorded_as_means():
    record = run({"rgb": probe([1, 3], [2, 4], [0, 1], [1, 2]), "fused": probe([2, 2], [2, 2], [1, 1], [1, 2])})
    ends = [getattr(record, name)[0] for name in ("start_train", "start_valid", "end_train", "end_valid")]
    assert ends == [2.0, 3.0, 0.5, 1.5]


def test_clips_that_lack_the_modality_count_in_no_mean_and_no_error():
    whole = noisy(0, clips=20)
    counted = np.arange(30) < 20
    padded = ProbeLosses(
        **{end: losses(np.concatenate([getattr(whole, end).loss_nats, np.zeros(10)]), counted) for end in ENDS}
    )
    fused = noisy(1, clips=20), noisy(1, clips=30)
    one, other = (run({"rgb": p, "fused": f}) for p, f in zip((whole, padded), fused, strict=True))
    for part in ("generalization", "overfitting", "generalization_se", "overfitting_se", "valid_clips", "train_clips"):
        assert getattr(one, part)[0] == getattr(other, part)[0], part


def test_the_floor_replaces_an_overfitting_smaller_than_its_error():
    """O of the first head is 0 except for noise. The formula of the paper gives this head nearly all weight."""
    probes = {"rgb": noisy(2, gain=1.0, clips=2000), "fused": noisy(3, clips=2000)}
    paper, floor = run(probes), run(probes, FLOOR)
    assert abs(paper.overfitting[0]) < floor.overfitting_se[0]
    score = np.array(paper.generalization) / np.maximum(np.square(paper.overfitting), np.square(paper.overfitting_se))
    np.testing.assert_allclose(floor.weights, score / score.sum())
    assert paper.weights[0] > floor.weights[0]
    assert floor.reason == "O below its standard error, raised to it: rgb"


def test_the_floor_does_not_change_a_clear_overfitting():
    probes = {"rgb": noisy(0), "fused": noisy(1, gain=0.3)}
    assert run(probes).weights == run(probes, FLOOR).weights


@pytest.mark.parametrize("value", [np.nan, np.inf])
@pytest.mark.parametrize("config", [PAPER, FLOOR])
def test_a_diverged_probe_gets_no_weight_and_says_so(value, config):
    broken = probe([2.0] * 50, [2.0] * 50, [value] * 50, [value] * 50)
    record = run({"rgb": broken, "logmel": noisy(0), "fused": noisy(1)}, config)
    assert record.weights[0] == 0.0
    assert sum(record.weights) == pytest.approx(1.0)
    assert "loss not finite, weight 0: rgb" in record.reason


def test_any_order_of_the_heads_gives_the_same_record():
    probes = {"rgb": noisy(0), "logmel": noisy(1, gain=0.7), "fused": noisy(2, gain=0.6)}
    order = ["fused", "rgb", "logmel"]
    one, other = run(probes), run({head: probes[head] for head in order})
    at = [one.heads.index(head) for head in order]
    for part in ("weights", "weights_se", "weights_low", "weights_high", "generalization_se", "overfitting_se"):
        np.testing.assert_allclose(getattr(other, part), np.array(getattr(one, part))[at], rtol=1e-9)


def test_by_accuracy_weights_follow_from_error_rates_alone():
    # Error rates: rgb .8 .8 -> .2 .4, G = .4, O = .2: 10. fused .8 .6 -> 0 .2, G = .4, O = .4: 2.5.
    record = run(
        {"rgb": graded("+----", "----+", "++++-", "+++--"), "fused": graded("+----", "++---", "+++++", "++++-")},
        BlendConfig(measure="accuracy"),
    )
    assert record.measure == "accuracy"
    np.testing.assert_allclose(record.start_valid, [0.8, 0.6])
    np.testing.assert_allclose(record.end_train, [0.2, 0.0])
    np.testing.assert_allclose(record.generalization, [0.4, 0.4])
    np.testing.assert_allclose(record.overfitting, [0.2, 0.4])
    np.testing.assert_allclose(record.weights, [0.8, 0.2])


def test_by_accuracy_a_head_that_predicts_nothing_finite_gets_no_weight():
    """The argmax of NaN may be the label by accident."""
    broken = HeadLosses(loss_nats=np.full(5, np.nan), correct=np.ones(5, dtype=bool), counted=np.ones(5, dtype=bool))
    one = graded("+----", "----+", "++++-", "+++--")
    probes = {
        "rgb": ProbeLosses(
            start_train=one.start_train, start_heldout=one.start_heldout, end_train=broken, end_heldout=broken
        ),
        "fused": one,
    }
    assert run(probes, BlendConfig(measure="accuracy")).weights == (0.0, 1.0)


BEST_V = BlendConfig(probe_end="best-v")


def test_the_best_end_of_a_probe_has_the_lowest_loss_on_v_and_is_never_the_start():
    valid = [losses([value, value]) for value in (0.1, 2.0, 0.7, 0.7, 1.4)]
    assert chosen_end(valid, BEST_V) == 2
    assert chosen_end(valid, PAPER) == 4


def test_by_accuracy_the_best_end_has_the_lowest_error_rate():
    valid = [predictions(right) for right in ("++++", "+---", "++--", "+---")]
    assert chosen_end(valid, BlendConfig(probe_end="best-v", measure="accuracy")) == 2
    assert chosen_end(valid, BEST_V) == 1  # by loss, which here says the opposite


def test_epochs_without_a_finite_loss_are_not_the_best():
    valid = [losses([value]) for value in (1.0, np.nan, 3.0, np.inf)]
    assert chosen_end(valid, BEST_V) == 2
    assert chosen_end([losses([value]) for value in (1.0, np.nan, np.inf)], BEST_V) == 2


def snapshot(train: HeadLosses, heldout: HeadLosses) -> LossSnapshot:
    return LossSnapshot(train={"rgb": train}, heldout={"rgb": heldout})


def test_a_probe_of_one_measurement_is_refused():
    with pytest.raises(ValueError, match="a probe needs losses before and after it, got 1 measurements"):
        chosen_end([losses([1.0])], PAPER)


@pytest.mark.parametrize(("config", "end", "epoch"), [(PAPER, 3, None), (BEST_V, 1, 1)])
def test_the_losses_of_a_probe_are_those_at_its_start_and_its_chosen_end(config, end, epoch):
    measurements = [
        (losses([train]), losses([valid])) for train, valid in ((2.0, 2.1), (1.0, 1.5), (0.5, 1.8), (0.1, 2.5))
    ]
    selected = probe_losses([snapshot(*pair) for pair in measurements], "rgb", config)
    assert (selected.start_train, selected.start_heldout) == measurements[0]
    assert (selected.end_train, selected.end_heldout) == measurements[end]
    assert selected.end_epoch == epoch


def test_the_record_says_where_each_probe_ended():
    snapshots = [snapshot(losses([v] * 4), losses([v] * 4)) for v in (2.0, 1.0, 1.5)]
    record = run({"rgb": probe_losses(snapshots, "rgb", BEST_V), "fused": probe_losses(snapshots, "rgb", PAPER)})
    assert record.end_epochs == (1, 2)


def test_rules_on_weights_come_after_the_formula_and_are_named_after_its_reasons():
    # The formula: (1, 0). Shrunk by .5: (.75, .25). With .5 of (0, 1): (.375, .625).
    probes = {"rgb": flat(2, 2, 1.4, 1.6), "fused": flat(2, 2, 1.4, 2.2)}
    record = run(probes, BlendConfig(shrinkage=0.5, smoothing=0.5), previous=(0.0, 1.0))
    np.testing.assert_allclose(record.weights, [0.375, 0.625])
    assert record.reason == ("G < 0, weight 0: fused; shrunk to equal weights by 0.5; 0.5 of the previous weights kept")
    assert record.previous_weights == (0.0, 1.0)


def test_shrinking_by_the_noise_leaves_few_clips_equal_weights_and_many_their_own():
    def estimate_with(clips: int):
        probes = {"rgb": noisy(0, gain=0.05, clips=clips), "fused": noisy(1, gain=0.1, clips=clips)}
        return run(probes, BlendConfig(shrinkage="noise"))

    few, many = estimate_with(6), estimate_with(20_000)
    assert few.shrinkage > 0.25
    assert abs(few.weights[0] - 0.5) < 0.75 * abs(few.raw_weights[0] - 0.5)
    assert many.shrinkage < 0.01
    np.testing.assert_allclose(many.weights, many.raw_weights, atol=0.005)


def test_the_recorded_share_gives_the_weights_by_hand():
    record = run({"rgb": noisy(0), "fused": noisy(1, gain=0.9)}, BlendConfig(shrinkage="noise"))
    by_hand = (1 - record.shrinkage) * np.array(record.raw_weights) + record.shrinkage / 2
    assert 0 < record.shrinkage < 1
    np.testing.assert_allclose(record.weights, by_hand)
    assert "shrunk to equal weights by" in record.reason


def test_without_smoothing_the_previous_weights_do_not_matter():
    probes = {"rgb": noisy(0), "fused": noisy(1)}
    assert run(probes, previous=(0.0, 1.0)) == run(probes)


def test_a_discount_on_g_is_its_recorded_standard_error():
    probes = {"rgb": noisy(0), "logmel": noisy(1, gain=0.01), "fused": noisy(2)}
    record = run(probes, BlendConfig(generalization_discount="standard-error"))
    score = np.maximum(np.subtract(record.generalization, record.generalization_se), 0) / np.square(record.overfitting)
    np.testing.assert_allclose(record.weights, score / score.sum())
    assert record.weights[1] == 0
    assert "G within its standard error, weight 0: logmel" in record.reason


def test_a_cap_that_the_heads_cannot_keep_is_refused():
    with pytest.raises(ValueError, match=r"blend.weight_cap \(0.4\) must be at least 1 / 2 for 2 heads"):
        run({"rgb": noisy(0), "fused": noisy(1)}, BlendConfig(weight_cap=0.4))


def test_probes_measured_on_different_clips_are_refused():
    with pytest.raises(ValueError, match=r"probes must be measured on the same clips, .* on train of"):
        run({"rgb": noisy(0, clips=50), "fused": noisy(1, clips=40)})


BEHAVIOURS = {
    "never learns": (flat(2, 2, 2, 2), 0.0, ""),
    "learns the training clips only": (flat(2, 2, 0.5, 2), 0.0, ""),
    "gets worse": (flat(2, 2, 1.0, 2.5), 0.0, "G < 0, weight 0: rgb"),
    "does not overfit": (flat(2, 2, 1.5, 1.5), 1.0, "O = 0, all weight by G to: rgb"),
    "diverges": (flat(2, 2, np.inf, np.inf), 0.0, "loss not finite, weight 0: rgb"),
    "predictions NaN": (flat(2, 2, np.nan, np.nan), 0.0, "loss not finite, weight 0: rgb"),
    "began as NaN": (flat(np.nan, np.nan, 1, 1), 0.0, "loss not finite, weight 0: rgb"),
}


@pytest.mark.parametrize("name", BEHAVIOURS)
def test_a_head_that(name):
    """The other head learns and overfits as usual."""
    odd, weight, reason = BEHAVIOURS[name]
    record = run({"rgb": odd, "fused": flat(2, 2, 1.0, 1.5)})
    assert record.weights == (weight, 1.0 - weight)
    assert record.reason == reason
    assert np.isfinite(record.weights_se).all()
    estimate_record(json.loads(json.dumps(to_json(record), allow_nan=False)))


def test_a_record_comes_back_from_json_as_it_was():
    record = run({"rgb": noisy(0), "fused": noisy(1)}, BlendConfig(smoothing=0.5), previous=(0.5, 0.5))
    assert estimate_record(json.loads(json.dumps(to_json(record)))) == record
