"""The verdict of a comparison, for the terminal, Python, the JSON document and the report.

It has the three answers of `gblend.results.answers`, or says why the scores show nothing.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

from gblend.estimation.estimate_weights import MIN_CLIPS
from gblend.methods import label_of_row, method_of_row
from gblend.results.answers import choice_answer, joint_training_answer, remedy_answer
from gblend.results.choice import best_method
from gblend.results.score_limits import score_limits
from gblend.results.table import ComparisonTable, MethodRow
from gblend.results.text_format import (
    capitalize,
    decimal,
    join_words,
    verb_form,
)
from gblend.results.trained_scores import has_doubtful_val
from gblend.schemas.run import BEST_HEAD, STACK
from gblend.scoring.guessing import Guess
from gblend.scoring.head_metrics import BALANCED_ACCURACY

MORE_DATA = "More clips help most, also in the test split, and then more epochs (`gblend train --epochs`)."
"""What to do if no model learned anything."""

FEW_TESTED, FEW = "Test on more clips: `gblend compare --folds 5` tests on all of them.", 30
"""What to do first if fewer test clips than that cannot show what was learned."""

EACH_TASK = "The tables of the single tasks show which of them were learned."
"""What to look at first if no model is good at several tasks together."""

RARE_CLASSES = "Some classes are rare: with `gblend train --loss.class-weights balanced`, all count the same."
"""What to do first if the models name the most frequent class for every clip."""

NEXT_COMPARISON_TITLE = "No fused head has recovered the loss. To add the remedies that are untried:"

RARE_CLASSES_FROM = 0.1
"""Show the class-imbalance hint if the largest class is more frequent by this much than an average class, and than
the best balanced accuracy."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Advice:
    """What a reader should know first."""

    answers: tuple[str, ...]
    """The verdict, whose last part is the recommendation, or why there is none."""
    explanation: str = ""
    """Doubts about the recommendation or, without one, what helps. Then what the models know of the scored clips."""
    reasons: tuple[str, ...] = ()
    """Details on the recommended method."""
    method: str | None = None
    """The recommended method, or the only one. None if nothing was learned or there was nothing to choose by."""
    guess: float | None = None
    """Score of guessing; None if unknown."""
    headline: str = ""
    """A title for a page whose scores show nothing; otherwise empty."""
    next_comparison: str = ""
    """The command that adds untried remedies, if joint training still hurts (`gblend.report.next_comparison`)."""

    @property
    def sentences(self) -> list[str]:
        """All sentences, for the JSON document."""
        next_step = [f"{NEXT_COMPARISON_TITLE} `{self.next_comparison}`"] if self.next_comparison else []
        return [*self.answers, *filter(None, [self.explanation]), *self.reasons, *next_step]


def advise(table: ComparisonTable, guess: Guess | None, *, val_guess: Guess | None = None) -> Advice:
    """Judge the main table of a comparison, given what guessing reaches on its split and on val, if that is known."""
    advice = _advise(table, guess, val_guess)
    limits = score_limits(table, recommended=advice.method)
    return replace(advice, explanation=" ".join(filter(None, [advice.explanation, *limits])))


def _advise(table: ComparisonTable, guess: Guess | None, val_guess: Guess | None) -> Advice:
    advice = replace(_judge_scores(table, guess), guess=None if guess is None else guess.score)
    if len(table.rows) == 1:
        return advice
    chosen = table.row(best_method(table))
    if advice.headline:
        best = table.row(table.best_on_val)
        if chosen is None or best is None or val_guess is None or not best.val_score > val_guess.limit:
            return advice
        # Val shows that a model has learned, and test must not change the choice.
        return replace(advice, answers=(*advice.answers, choice_answer(table, chosen)), method=chosen.method)
    first = joint_training_answer(table)
    answers = tuple(filter(None, [first, remedy_answer(table, after=first)]))
    if chosen is None:
        score = "a usable score" if any(math.isfinite(row.val_score) for row in table.rows) else "a score"
        unchosen = f"No model is recommended, because the choice is made on val, and none has {score} there."
        return replace(advice, answers=(*answers, unchosen))
    return replace(
        advice,
        answers=(*answers, choice_answer(table, chosen)),
        explanation=" ".join(_doubts(table, chosen, guess)),
        reasons=tuple(_reasons(table, chosen)),
        method=chosen.method,
    )


def _judge_scores(table: ComparisonTable, guess: Guess | None) -> Advice:
    """Compare the best score with guessing. That is the whole verdict on a single method."""
    scored = [row for row in table.rows if math.isfinite(table.score(row))]
    if not scored:
        clips = "unseen clips of " if table.label(table.rows[0]).is_mostly_trained else ""
        return Advice(answers=(f"No run has a score on {clips}the {table.split} split.",), headline="No score")
    best = max(scored, key=table.score)
    if guess is not None and guess.score >= 1:
        sentence = (
            f"Only one class is scored{' in each fold' if table.folds else ''}, and naming it is always right. So "
            f"{table.label(best).clips_text} cannot show what a model has learned."
        )
        explanation = f"Give the {table.split} split clips of every class."
        return Advice(answers=(sentence,), explanation=explanation, headline="Only one class is scored")
    if guess is not None and table.score(best) <= guess.limit:
        sentence, explanation = _nothing_learned(table, scored, best, guess)
        return Advice(answers=(sentence,), explanation=explanation, headline="No model is clearly better than guessing")
    above = "" if guess is None else f", above guessing ({decimal(guess.score)})"
    sentence = (
        f"{capitalize(label_of_row(best.method))} {verb_form(best.method, 'reaches', 'reach')} "
        f"{decimal(table.score(best))} {table.metric_label} on {table.label(best).clips_text}{above}."
    )
    is_only_model = len(table.rows) == 1 and not method_of_row(best.method).is_ensemble
    return Advice(answers=(sentence,), method=best.method if is_only_model else None)


def _nothing_learned(
    table: ComparisonTable, scored: Sequence[MethodRow], best: MethodRow, guess: Guess
) -> tuple[str, str]:
    """Report that no model is clearly better than guessing, and what helps."""
    balanced = {row.method: row.others[BALANCED_ACCURACY].mean for row in scored if BALANCED_ACCURACY in row.others}
    found = max(balanced, key=lambda name: balanced[name], default="")
    if found and balanced[found] > guess.balanced_limit:
        sentence = (
            "By accuracy, no model is clearly better than naming the most frequent class for every clip "
            f"({decimal(guess.score)}). But {label_of_row(found)} {verb_form(found, 'tells', 'tell')} the classes "
            f"apart: {decimal(balanced[found])} balanced accuracy."
        )
        return sentence, "To compare by that, repeat the command with --measure-by balanced-accuracy."
    has_untested = table.clips < FEW and table.split == "test" and table.folds < 2
    helps = f"{FEW_TESTED} {MORE_DATA}" if has_untested else MORE_DATA
    if found and guess.score - max(balanced[found], guess.balanced_score) >= RARE_CLASSES_FROM:
        helps = f"{RARE_CLASSES} {MORE_DATA}"
    elif table.tasks:
        helps = f"{EACH_TASK} {helps}"
    reached, clips = decimal(table.score(best)), table.label(best).clips_text
    if table.clips < FEW and table.score(best) >= 1:
        sentence = f"The best model is right on all {clips}, which are too few to rule out luck."
        return sentence, FEW_TESTED
    if table.tasks:  # A prediction is right only if it is for all tasks, so one of them may well have been learned.
        sentence = (
            f"By {table.metric_label}, no model is clearly better than guessing ({decimal(guess.score)}): the best "
            f"reaches {reached} on {clips}."
        )
        return sentence, helps
    sentence = (
        f"No model learned anything that {clips} can show: the best reaches {reached} {table.metric_label}, and "
        f"guessing {decimal(guess.score)}."
    )
    return sentence, helps


def _reasons(table: ComparisonTable, chosen: MethodRow) -> list[str]:
    """Explain the recommended method, and name the models that could not be chosen."""
    meaning = method_of_row(chosen.method).description
    reasons = [f"{capitalize(label_of_row(chosen.method))}: {meaning}."] if meaning else []
    rows = [row for row in table.rows if not has_doubtful_val(row.exposure)]  # `score_limits` names the others.
    unpaired = [row.method for row in rows if row.val_difference is None and row.method != table.best_on_val]
    if labels := [label_of_row(name) for name in unpaired if not method_of_row(name).is_ensemble]:
        reasons.append(f"Not considered, for lack of val scores on the same clips and seeds: {join_words(labels)}.")
    return reasons


def _doubts(table: ComparisonTable, chosen: MethodRow, guess: Guess | None) -> list[str]:
    doubts = []
    if guess is not None and not table.label(chosen).is_mostly_trained and not table.score(chosen) > guess.limit:
        doubts.append(f"The recommended model may be no better than guessing ({decimal(guess.score)}).")
    needs_holdout = method_of_row(chosen.method).estimates_weights or chosen.primary in (STACK, BEST_HEAD)
    if needs_holdout and table.heldout_clips < MIN_CLIPS:
        doubts.append(f"Only {table.heldout_clips} holdout clips decided how much each head counts.")
    return doubts
