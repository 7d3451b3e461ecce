"""What a comparison advises: the choice is made on val, and its numbers are those of test."""

import math
from dataclasses import replace

import numpy as np
import pytest

from gblend.results.advice import advise
from gblend.results.comparison_table import ComparisonTable, comparison_table
from gblend.results.noise import Spread
from gblend.results.table_columns import verdict_caption
from gblend.scoring import guessing
from gblend.scoring.guessing import Guess
from tests.support.synthetic import result, score


def guess(score: float, limit: float | None = None) -> Guess:
    return Guess(score=score, limit=score if limit is None else limit)


def runs(seed: int) -> list:
    """Five methods. On val, MMPareto is the best model."""
    return [
        result("uni:rgb", seed, {"rgb": 0.45}),
        result("naive", seed, {"fused": 0.48}),
        result("equal", seed, {"rgb": 0.3, "fused": 0.60}, val={"rgb": 0.3, "fused": 0.61}),
        result("offline", seed, {"rgb": 0.3, "fused": 0.62}, val={"rgb": 0.3, "fused": 0.60}, branch_epochs=48.0),
        result("mmpareto", seed, {"fused": 0.66}, val={"fused": 0.65}, branch_epochs=36.0),
        replace(result("ensemble", seed, {"mean": 0.68}, val={"mean": 0.70}, branch_epochs=24.0), heads=("mean",)),
    ]


def table() -> ComparisonTable:
    return comparison_table([*runs(0), *runs(1)])


def test_without_labels_in_val_it_is_said_why_nothing_is_recommended():
    on_test = [replace(run, scores={"test": run.scores["test"]}) for run in runs(0)]
    advice = advise(comparison_table(on_test), None)
    assert (advice.method, "none has a score there" in advice.answers[-1]) == (None, True)


@pytest.mark.guarantee("honest-scores")
def test_the_test_split_has_no_part_in_the_choice():
    other = [replace(run, scores={**run.scores, "test": {h: score(0.1) for h in run.heads}}) for run in runs(0)]
    assert [advise(comparison_table(results), None).method for results in (runs(0), other)] == ["mmpareto", "mmpareto"]


def test_a_method_that_was_scored_on_fewer_clips_is_not_chosen():
    scores = {split: {"logmel": score(0.9, count=90)} for split in ("val", "test")}
    few = [replace(result("uni:logmel", 0, {"logmel": 0.9}), scores=scores)]
    advice = advise(comparison_table([*runs(0), *few]), None)
    assert advice.method == "mmpareto"
    assert "on the same clips and seeds: logmel alone." in advice.reasons[-1]


def test_a_method_with_a_diverged_run_is_not_chosen():
    diverged = [result("umt", seed, {"fused": accuracy}) for seed, accuracy in ((0, 0.9), (1, math.nan))]
    advice = advise(comparison_table([*runs(0), *runs(1), *diverged]), None)
    assert "on the same clips and seeds: UMT." in advice.reasons[-1]


@pytest.mark.parametrize(
    ("guessing", "expected"), [(None, True), (guess(0.6, 0.67), True), (guess(0.6, 0.69), False), (guess(0.9), False)]
)
def test_a_network_has_learned_something_if_it_is_better_than_a_lucky_guess(guessing, expected):
    assert (advise(table(), guessing).method is not None) is expected


def test_a_recommended_network_that_may_only_guess_is_called_so():
    assert advise(table(), guess(0.58, 0.67)).explanation.endswith("may be no better than guessing (0.580).")


def test_few_held_out_clips_are_named_if_the_recommended_network_depends_on_them():
    few = replace(table(), heldout_clips=9)
    assert "holdout" not in advise(few, None).explanation
    stacked = replace(
        few,
        rows=tuple(
            replace(row, primary="stack", val={"stack": row.val[row.primary]}, test={"stack": row.test[row.primary]})
            for row in few.rows
        ),
    )
    assert "Only 9 holdout clips decided" in advise(stacked, None).explanation


@pytest.mark.guarantee("honest-scores")
def test_networks_that_only_guess_are_not_recommended():
    nothing = advise(table(), guess(0.66, 0.7))
    assert nothing.answers[0] == (
        "No model learned anything that 200 test clips can show: the best reaches 0.680 accuracy, and guessing 0.660."
    )
    assert nothing.method is None
    assert "More clips" in nothing.explanation


def test_networks_that_only_guess_several_tasks_together_may_have_learned_one():
    advice = advise(replace(table(), tasks=("verb", "noun")), guess(0.66, 0.7))
    assert advice.answers[0] == (
        "By accuracy of verb and noun together, no model is clearly better than guessing (0.660): "
        "the best reaches 0.680 on 200 test clips."
    )
    assert advice.explanation.startswith("The tables of the single tasks show")


def test_clips_of_a_single_class_do_not_call_networks_useless():
    advice = advise(table(), guess(1.0))
    assert advice.answers[0] == (
        "Only one class is scored, and naming it is always right. So 200 test clips cannot show what a model has "
        "learned."
    )
    assert (advice.method, advice.explanation) == (None, "Give the test split clips of every class.")


def test_a_single_method_has_its_score_and_is_the_one_to_use():
    one = advise(comparison_table([result("naive", seed, {"fused": 0.5 + 0.2 * seed}) for seed in (0, 1)]), guess(0.2))
    assert (one.answers[0], one.method, one.reasons) == (
        "Naive joint training reaches 0.600 accuracy on 200 test clips, above guessing (0.200).",
        "naive",
        (),
    )


def test_networks_that_tell_rare_classes_apart_are_not_called_useless():
    rare = table()
    rows = [replace(row, others={"balanced_accuracy": Spread(values=(0.8,), mean=0.8, sd=None)}) for row in rare.rows]
    advice = advise(replace(rare, rows=tuple(rows)), Guess(score=0.9, limit=0.92, balanced_limit=0.6))
    assert advice.answers[0].startswith("By accuracy, no model is clearly better than naming the most frequent class")
    assert "apart: 0.800 balanced accuracy." in advice.answers[0]
    assert "--measure-by balanced-accuracy" in advice.explanation


@pytest.mark.parametrize(("balanced", "says_so"), [(0.33, True), (0.65, False)])
def test_networks_that_only_name_the_most_frequent_class_need_class_weights(balanced, says_so):
    others = {"balanced_accuracy": Spread(values=(balanced,), mean=balanced, sd=None)}
    rare = replace(table(), rows=tuple(replace(row, others=others) for row in table().rows))
    advice = advise(rare, Guess(score=0.7, limit=0.72, balanced_limit=0.7))
    assert advice.answers[0].startswith("No model learned anything")
    assert ("--loss.class-weights balanced" in advice.explanation) is says_so


def test_an_unfinished_comparison_counts_the_folds_that_a_method_has():
    folds = [(method, fold) for fold in range(5) for method in ("uni:rgb", "naive", "equal")][:8]
    some = [replace(result(method, fold, {"fused": 0.5}), fold=f"place={fold}") for method, fold in folds]
    advice = advise(comparison_table(some), guess(0.2))
    assert "on 600 test clips in 3 folds" in verdict_caption(comparison_table(some), None)
    assert "on the same clips and seeds: equal weights." in advice.reasons[-1]


def on_naive(*methods: str, seeds=(0, 1), **changes) -> str:
    """Return the sentence on naive training, which is 0.2 below the unimodal model."""
    results = [result("uni:rgb", seed, {"rgb": 0.7}) for seed in seeds]
    results += [result(name, seed, {"fused": 0.5}) for name in ("naive", *methods) for seed in seeds]
    reasons = advise(replace(comparison_table(results), **changes), None).reasons
    return next(reason for reason in reasons if reason.startswith("Naive"))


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
