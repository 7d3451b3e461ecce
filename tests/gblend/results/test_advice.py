"""What a comparison advises: the choice is made on val, and its numbers are those of test."""

import math
from dataclasses import replace

import numpy as np
import pytest

from gblend.results.advice import advise
from gblend.results.comparison_table import ComparisonTable, comparison_table
from gblend.results.noise import Spread
from gblend.schemas.run import HeadScore, RunResult
from gblend.scoring import guessing
from gblend.scoring.guessing import Guess
from tests.support.synthetic import result, score

JOINT = ["naive joint training", "equal weights", "offline Gradient-Blending"]


def guess(score: float, limit: float | None = None) -> Guess:
    return Guess(score=score, limit=score if limit is None else limit)


def runs(seed: int) -> list:
    """Five methods. On val, MMPareto is the best model, and equal weights are the best cheap one."""
    return [
        result("uni:rgb", seed, {"rgb": 0.45}),
        result("naive", seed, {"fused": 0.48}),
        result("equal", seed, {"rgb": 0.3, "fused": 0.60}, val={"rgb": 0.3, "fused": 0.61}),
        result("offline", seed, {"rgb": 0.3, "fused": 0.62}, val={"rgb": 0.3, "fused": 0.60}, branch_epochs=48.0),
        result("mmpareto", seed, {"fused": 0.66}, val={"fused": 0.65}, branch_epochs=36.0),
        replace(result("ensemble", seed, {"mean": 0.68}, val={"mean": 0.70}, branch_epochs=24.0), heads=("mean",)),
    ]


def with_noise(compared: ComparisonTable, noise: float) -> ComparisonTable:
    rows = [
        replace(row, differences={k: replace(v, noise=noise) for k, v in row.differences.items()})
        for row in compared.rows
    ]
    return replace(compared, rows=tuple(rows), seeds_95=noise, clips_95=0.0)


def table(*, val_noise: float = 0.1, noise: float = 0.05) -> ComparisonTable:
    both_seeds = comparison_table([*runs(0), *runs(1)])
    return with_noise(replace(both_seeds, val_noise=val_noise), noise)


@pytest.mark.parametrize(("val_noise", "method"), [(0.07, "mmpareto"), (0.09, "equal")])
def test_a_network_that_costs_more_must_lead_on_val_by_more_than_a_standard_error(val_noise, method):
    assert advise(table(val_noise=val_noise, noise=0.5), None).method == method


@pytest.mark.parametrize(("alone", "method"), [(0.59, "equal"), (0.61, "uni:words")])
def test_a_unimodal_network_within_noise_is_preferred(alone, method):
    single = [result("uni:words", seed, {"words": 0.7}, val={"words": alone}) for seed in (0, 1)]
    wide = replace(comparison_table([*runs(0), *runs(1), *single]), val_noise=0.1)
    assert advise(wide, None).method == method


def test_clips_on_which_a_network_is_always_right_add_less_noise():
    def run(method: str, accuracy: float, seed: int) -> RunResult:
        scores = {split: {"fused": score(accuracy, count=32)} for split in ("val", "test")}
        return replace(result(method, seed, {"fused": accuracy}), scores=scores)

    accuracies = {"equal": 0.79, "naive": 0.98, "offline": 0.6, "umt": 0.5}
    compared = comparison_table([run(name, value, seed) for name, value in accuracies.items() for seed in range(3)])
    assert compared.val_noise is not None
    assert compared.val_noise > 0.98 - 0.79
    assert advise(compared, None).method == "naive"


def pretrained(accuracy: float) -> ComparisonTable:
    longer = [result("pretrain+equal", seed, {"fused": accuracy}, branch_epochs=36.0) for seed in (0, 1)]
    results = [*runs(0), *runs(1), *(replace(run, borrowed_epochs=24.0) for run in longer)]
    return replace(comparison_table(results), val_noise=0.1, seeds_95=0.05, clips_95=0.0)


def test_within_noise_the_cheapest_method_is_recommended():
    assert advise(pretrained(0.655), None).method == "equal"
    linear = [result("linear", seed, {"fused": 0.605}, branch_epochs=1.0) for seed in (0, 1)]
    assert advise(replace(comparison_table([*runs(0), *runs(1), *linear]), val_noise=0.1), None).method == "linear"


def test_no_lead_is_claimed_for_additional_epochs():
    assert advise(pretrained(0.9), None).sentence == (
        "Use pretrain+equal: 0.900 accuracy on 200 test clips; it had 36 epochs and the controls 12, so a lead may be "
        "due to that."
    )


def test_no_lead_is_claimed_for_a_predictor_that_naive_training_lacks():
    def stacked(row):
        scores = {**row.test, "stack": Spread(values=(0.8, 0.8), mean=0.8, sd=0.0)}
        leads = {name: replace(each, mean=each.mean + 0.2) for name, each in row.differences.items()}
        return replace(row, primary="stack", val=scores, test=scores, differences=leads)

    rows = tuple(stacked(row) if row.method == "equal" else row for row in table().rows)
    advice = advise(replace(table(), rows=rows), None)
    assert advice.sentence == (
        "Use equal weights with the stack of all heads: 0.800 accuracy on 200 test clips; its fused head alone is "
        "clearly above the best unimodal model (rgb, +0.150) and clearly above naive joint training (+0.120)."
    )
    shown = {score.name: (round(score.value, 3), score.recommended) for score in advice.scores}
    assert shown["equal weights (stack)"] == (0.8, True)
    assert "equal weights" not in shown
    assert advice.headline == "Use equal weights: 0.800 accuracy"
    assert advice.details.startswith("Scored on 200 test clips, with the stack of all heads. Its fused head alone is")


def test_without_labels_in_val_it_is_said_why_nothing_is_recommended():
    on_test = [replace(run, scores={"test": run.scores["test"]}) for run in runs(0)]
    advice = advise(comparison_table(on_test), None)
    assert (advice.method, "no clip there has a label" in advice.explanation) == (None, True)


@pytest.mark.guarantee("honest-scores")
def test_the_test_split_has_no_part_in_the_choice():
    other = [replace(run, scores={**run.scores, "test": {h: score(0.1) for h in run.heads}}) for run in runs(0)]
    assert [advise(comparison_table(results), None).method for results in (runs(0), other)] == ["equal", "equal"]


def test_with_one_seed_the_lead_must_exceed_the_noise_of_the_clips():
    # MMPareto leads by 0.07, which is more than one standard error.
    one_seed = comparison_table([result("equal", 0, {"fused": 0.58}), *(r for r in runs(0) if r.method != "equal")])
    assert one_seed.val_noise is None
    assert one_seed.val_clips_95 == pytest.approx(0.097, abs=1e-3)
    assert advise(one_seed, None).method == "equal"


@pytest.mark.parametrize(("better", "method"), [(0.65, "equal"), (0.9, "naive")])
def test_one_seed_shows_a_much_better_network_by_every_metric(better, method):
    def run(method: str, value: float) -> RunResult:
        by_map = HeadScore(loss_nats=1.0, metrics={"mAP": value}, count=100)
        return replace(
            result(method, 0, {"fused": value}), scores={"val": {"fused": by_map}, "test": {"fused": by_map}}
        )

    assert (
        advise(comparison_table([run("equal", 0.6), replace(run("naive", better), branch_epochs=24.0)]), None).method
        == method
    )


def test_a_method_that_was_scored_on_fewer_clips_is_not_chosen():
    scores = {split: {"logmel": score(0.9, count=90)} for split in ("val", "test")}
    few = [replace(result("uni:logmel", 0, {"logmel": 0.9}), scores=scores)]
    advice = advise(comparison_table([*runs(0), *few]), None)
    assert advice.method == "equal"
    assert "Not compared, because scored on fewer clips: logmel alone." in advice.reasons[0]


def test_a_method_with_a_diverged_run_is_not_said_to_have_fewer_clips():
    diverged = [result("umt", seed, {"fused": accuracy}) for seed, accuracy in ((0, 0.9), (1, math.nan))]
    advice = advise(comparison_table([*runs(0), *runs(1), *diverged]), None)
    assert "Not compared, because a seed has no score: UMT." in advice.reasons[0]


@pytest.mark.parametrize(
    ("guessing", "expected"), [(None, True), (guess(0.6, 0.67), True), (guess(0.6, 0.69), False), (guess(0.9), False)]
)
def test_a_network_has_learned_something_if_it_is_better_than_a_lucky_guess(guessing, expected):
    assert (advise(table(noise=1.0), guessing).method is not None) is expected


@pytest.mark.guarantee("honest-scores")
def test_the_first_sentence_says_what_to_use_how_good_it_is_and_how_sure_that_is():
    assert advise(table(noise=0.13), guess(0.2)).sentence == (
        "Use equal weights: 0.600 accuracy on 200 test clips, clearly above the best unimodal model (rgb, +0.150) and "
        "perhaps above naive joint training (+0.120)."
    )


def test_the_explanation_says_what_guessing_is_and_why_a_higher_score_was_not_chosen():
    usual = advise(table(val_noise=0.01), guess(0.2)).explanation
    assert usual.endswith("Guessing names the most frequent class for every clip.")
    assert "validation clips" not in usual
    better_on_test = [
        replace(run, scores={**run.scores, "test": {"fused": score(0.7)}}) if run.method == "naive" else run
        for run in runs(0)
    ]
    assert (
        "The choice is made on the validation clips" in advise(comparison_table(better_on_test), guess(0.2)).explanation
    )


def test_a_recommended_network_that_may_only_guess_is_called_so():
    assert advise(table(), guess(0.58, 0.62)).sentence.endswith("; it may be no better than guessing (0.580).")


def test_one_seed_is_called_no_proof():
    sentence = advise(comparison_table(runs(0)), guess(0.2)).sentence
    assert sentence.endswith("naive joint training (+0.120); one seed cannot show whether that is chance.")


def test_few_held_out_clips_are_named_if_the_recommended_network_depends_on_them():
    few = replace(table(), heldout_clips=9)
    assert "holdout" not in advise(few, None).sentence
    stacked = replace(
        few,
        rows=tuple(
            replace(row, primary="stack", val={"stack": row.val[row.primary]}, test={"stack": row.test[row.primary]})
            for row in few.rows
        ),
    )
    assert "; only 9 holdout clips decided how much each of its heads counts." in advise(stacked, None).sentence


@pytest.mark.guarantee("honest-scores")
def test_networks_that_only_guess_are_not_recommended():
    nothing = advise(table(), guess(0.66, 0.7))
    assert nothing.sentence == (
        "No model learned anything that 200 test clips can show: the best reaches 0.680 accuracy, and guessing 0.660."
    )
    assert nothing.method is None
    assert "More clips" in nothing.explanation


def test_networks_that_only_guess_several_tasks_together_may_have_learned_one():
    advice = advise(replace(table(), tasks=("verb", "noun")), guess(0.66, 0.7))
    assert advice.sentence == (
        "By accuracy of verb and noun together, no model is clearly better than guessing (0.660): "
        "the best reaches 0.680 on 200 test clips."
    )
    assert advice.explanation.startswith("The tables of the single tasks show")


def test_clips_of_a_single_class_do_not_call_networks_useless():
    advice = advise(table(), guess(1.0))
    assert advice.sentence == (
        "Only one class is scored, and naming it is always right. So 200 test clips cannot show what a model has "
        "learned."
    )
    assert (advice.method, advice.explanation) == (None, "Give the test split clips of every class.")


def test_the_figure_shows_the_recommended_method_and_those_it_is_compared_with():
    shown = advise(table(val_noise=0.01), guess(0.2)).scores
    assert [(score.name, round(score.value, 3), score.cost_text, score.recommended) for score in shown] == [
        ("rgb alone", 0.45, "12 epochs", False),
        ("naive joint training", 0.48, "12 epochs", False),
        ("equal weights", 0.6, "12 epochs", False),
        ("offline Gradient-Blending", 0.62, "48 epochs", False),
        ("MMPareto", 0.66, "36 epochs", True),
    ]


def test_networks_on_fewer_and_easier_clips_are_not_set_against_the_others():
    easier = result("uni:logmel", 0, {"logmel": 0.9})
    fewer = {split: {"logmel": score(0.9, count=90)} for split in ("val", "test")}
    compared = comparison_table([*runs(0), replace(easier, scores=fewer)])
    assert compared.best_single == "uni:rgb"
    advice = advise(compared, guess(0.2))
    assert "the best unimodal model that all clips have (rgb, +0.150)" in advice.sentence
    assert "logmel alone reaches 0.900 accuracy on 90 test clips." in advice.explanation
    assert [shown.name for shown in advice.scores] == ["rgb alone", *JOINT, "MMPareto"]
    # Without another modality, it is still the best one, but no score to compare with.
    alone = comparison_table([*runs(0)[1:], replace(easier, scores=fewer)])
    assert alone.best_single == "uni:logmel"
    assert [shown.name for shown in advise(alone, guess(0.2)).scores] == [*JOINT, "MMPareto"]


def test_a_single_method_has_its_score_and_is_the_one_to_use():
    one = advise(comparison_table([result("naive", seed, {"fused": 0.5 + 0.2 * seed}) for seed in (0, 1)]), guess(0.2))
    assert (one.sentence, one.method, one.scores, one.reasons) == (
        "Naive joint training reaches 0.600 accuracy on 200 test clips, above guessing (0.200).",
        "naive",
        (),
        (),
    )


def test_networks_that_tell_rare_classes_apart_are_not_called_useless():
    rare = table()
    rows = [replace(row, others={"balanced_accuracy": Spread(values=(0.8,), mean=0.8, sd=None)}) for row in rare.rows]
    advice = advise(replace(rare, rows=tuple(rows)), Guess(score=0.9, limit=0.92, balanced_limit=0.6))
    assert advice.sentence.startswith("By accuracy, no model is clearly better than naming the most frequent class")
    assert "apart: 0.800 balanced accuracy." in advice.sentence
    assert "--measure-by balanced-accuracy" in advice.explanation


@pytest.mark.parametrize(("balanced", "says_so"), [(0.33, True), (0.65, False)])
def test_networks_that_only_name_the_most_frequent_class_need_class_weights(balanced, says_so):
    others = {"balanced_accuracy": Spread(values=(balanced,), mean=balanced, sd=None)}
    rare = replace(table(), rows=tuple(replace(row, others=others) for row in table().rows))
    advice = advise(rare, Guess(score=0.7, limit=0.72, balanced_limit=0.7))
    assert advice.sentence.startswith("No model learned anything")
    assert ("--loss.class-weights balanced" in advice.explanation) is says_so


def test_noise_as_large_as_all_scores_is_said_in_words():
    scattered = [result(method, seed, {"fused": seed * 0.9}) for method in ("naive", "equal") for seed in (0, 1)]
    sentence = advise(comparison_table(scattered), None).reasons[-1]
    assert sentence == "With 2 seeds, scores vary too much to compare methods: train more seeds."


def test_an_unfinished_comparison_counts_the_folds_that_a_method_has():
    folds = [(method, fold) for fold in range(5) for method in ("uni:rgb", "naive", "equal")][:8]
    some = [replace(result(method, fold, {"fused": 0.5}), fold=f"place={fold}") for method, fold in folds]
    advice = advise(comparison_table(some), guess(0.2))
    assert "on 600 test clips in 3 folds" in advice.sentence
    assert "Not compared, because scored on fewer clips: equal weights." in advice.reasons[0]


def test_the_reasons_say_how_the_method_was_chosen_and_what_gradient_blending_gained():
    why, blending, noise = advise(table(val_noise=0.03), None).reasons
    assert why == "The choice was made on the validation clips, where no other model is better."
    assert blending == "Gradient-Blending did not clearly beat equal weights: offline +0.020 for 4.0 times the epochs."
    assert noise.startswith("With 2 seeds, differences under 0.050 may be chance (95 %).")


def test_the_reasons_say_why_a_better_network_on_val_was_not_chosen():
    assert advise(table(), None).reasons[0] == (
        "On the validation clips, MMPareto is 0.040 better, which may be chance, and costs more."
    )


def test_gradient_blending_beats_equal_weights_only_beyond_noise():
    assert "Gradient-Blending beat equal weights" in advise(table(noise=0.01), None).reasons[1]


def test_one_seed_asks_for_another():
    assert (
        advise(comparison_table(runs(0)), None)
        .reasons[-1]
        .startswith("One seed does not show how much scores vary: train at least two; 200 test clips alone")
    )


def test_a_network_as_good_as_the_best_modality_is_level_with_it():
    equal = [result("equal", seed, {"fused": 0.45}, val={"fused": 0.45}) for seed in (0, 1)]
    alone = [result("uni:rgb", seed, {"rgb": 0.45}, val={"rgb": 0.2}) for seed in (0, 1)]
    advice = advise(comparison_table([*equal, *alone]), None)
    assert "level with the best unimodal model (rgb)" in advice.sentence


def test_naive_training_below_the_best_unimodal_model_is_named_with_what_to_try():
    assert not any(reason.startswith("Naive") for reason in advise(table(), None).reasons)
    alone = [result("uni:words", seed, {"words": 0.58}) for seed in (0, 1)]
    losing = with_noise(replace(comparison_table([*runs(0), *runs(1), *alone]), val_noise=0.1), 0.05)
    (reason,) = [reason for reason in advise(losing, None).reasons if reason.startswith("Naive")]
    assert "clearly below the best unimodal model (words, " in reason
    assert "0.100" in reason
    assert "the method online" in reason
    assert "the method offline" not in reason
    (reason,) = [each for each in advise(with_noise(losing, 0.2), None).reasons if each.startswith("Naive")]
    assert "perhaps below the best unimodal model" in reason
    assert "If that holds with more seeds" in reason


def on_naive(*methods: str, seeds=(0, 1), **changes) -> str:
    """Return the sentence on naive training, which is 0.2 below the unimodal model."""
    results = [result("uni:rgb", seed, {"rgb": 0.7}) for seed in seeds]
    results += [result(name, seed, {"fused": 0.5}) for name in ("naive", *methods) for seed in seeds]
    reasons = advise(replace(comparison_table(results), **changes), None).reasons
    return next(reason for reason in reasons if reason.startswith("Naive"))


def test_only_methods_that_were_not_compared_are_advised():
    assert "Gradient-Blending can help. Try `gblend compare` with the method equal, the method offline" in on_naive()
    assert on_naive("equal", "offline", "online").endswith(
        "0.200). Try `gblend compare` with --predict-by stack and other values of --optim.learning-rate."
    )


def test_a_gap_whose_noise_is_unknown_is_doubted():
    assert "If that holds with more seeds" in on_naive(seeds=[0], clips_95=None)


@pytest.mark.parametrize(
    ("offline", "clips_95", "outcome"),
    [
        (0.3, 0.05, "lost to equal weights"),
        (0.3, None, "is below equal weights by more than the noise of the seeds"),
        (0.7, None, "is above equal weights by more than the noise of the seeds"),
        (0.51, None, "did not clearly beat equal weights"),
    ],
)
def test_a_large_difference_to_equal_weights_is_not_called_unclear(offline, clips_95, outcome):
    scores = {"equal": 0.5, "offline": offline}
    results = [result(name, seed, {"fused": value}) for name, value in scores.items() for seed in (0, 1)]
    compared = replace(comparison_table(results), seeds_95=0.02, clips_95=clips_95)
    assert advise(compared, None).reasons[1].startswith(f"Gradient-Blending {outcome}:")


@pytest.mark.parametrize(("counts", "are_rare"), [((5, 5), False), ((9, 1), True)])
def test_classes_are_rare_by_their_counts_and_not_by_a_bad_model(counts, are_rare):
    bad = comparison_table([result("naive", 0, {"fused": 0.3})])
    rows = [replace(row, others={"balanced_accuracy": Spread(values=(0.3,), mean=0.3, sd=None)}) for row in bad.rows]
    advice = advise(replace(bad, rows=tuple(rows)), guessing.guess([np.repeat([0, 1], counts)], "accuracy"))
    assert ("classes are rare" in advice.explanation) is are_rare


def test_a_model_that_is_always_right_needs_more_test_clips_and_no_more_epochs():
    perfect = replace(comparison_table([result("naive", 0, {"fused": 1.0})]), clips=4)
    explanation = advise(perfect, guess(0.5, 1.0)).explanation
    assert explanation.startswith("Test on more clips")
    assert "epochs" not in explanation
