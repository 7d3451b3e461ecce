"""What a comparison advises: which method to use, how sure that is, and why.

`advise` alone makes the choice, for the terminal, the JSON document, the report and the printed commands. It looks at
the validation split only, so the score on the test split does not flatter the choice. Every model is scored by its
primary predictor, which `gblend predict` calls the main one.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from gblend.estimation.estimate_weights import MIN_CLIPS
from gblend.methods import Linear, Offline, Online, Tracked, label_of_row, method_of_row, modality_of_row
from gblend.results.comparison_table import EQUAL, NAIVE
from gblend.results.reasons import difference_text, explain_choice, noise_text
from gblend.results.table import ComparisonTable, MethodRow
from gblend.results.text_format import (
    PREDICTOR_NAMES,
    capitalize,
    decimal,
    join_words,
    method_with_predictor,
    verb_form,
)
from gblend.schemas.heads import FUSED
from gblend.schemas.run import BEST_HEAD, STACK
from gblend.scoring.guessing import Guess
from gblend.scoring.head_metrics import ACCURACY, BALANCED_ACCURACY

STANDARD_ERRORS = 1.96
"""The 95 % noise in standard errors. With few seeds it is more, so a cheaper method is chosen a little more often."""

MORE_DATA = "More clips help most, also in the test split, and then more epochs (`gblend train --epochs`)."
"""What to do if no model learned anything."""

FEW_TESTED, FEW = "Test on more clips: for a folder, `gblend manifest folder --test 0.3` tests on 30 %.", 30
"""What to do first if fewer test clips than that cannot show what was learned."""

EACH_TASK = "The tables of the single tasks show which of them were learned."
"""What to look at first if no model is good at several tasks together."""

RARE_CLASSES = "Some classes are rare: with `gblend train --loss.class-weights balanced`, all count the same."
"""What to do first if the models name the most frequent class for every clip."""

RARE_CLASSES_FROM = 0.1
"""Show the class-imbalance hint if the largest class is more frequent by this much than an average class, and than
the best balanced accuracy."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ShownScore:
    """A score in the figure below the first sentence."""

    name: str
    """The method and, if it joins its heads, the predictor."""
    value: float
    """Mean over seeds, on the table's split."""
    branch_epochs: float
    """Its cost, with that of the runs that it builds on."""
    recommended: bool

    @property
    def cost_text(self) -> str:
        """The cost in words."""
        return f"{self.branch_epochs:.0f} epoch{'' if round(self.branch_epochs) == 1 else 's'}"


@dataclass(frozen=True, kw_only=True, slots=True)
class Advice:
    """What a reader should know first."""

    sentence: str
    """The recommendation, or why there is none."""
    explanation: str
    """What the recommended method does and how to read the figure or, without a recommendation, what helps. Empty for
    a single method."""
    reasons: tuple[str, ...]
    """Why this method, whether Gradient-Blending pays, and how large a difference must be to mean something."""
    method: str | None
    """The recommended method, or the only one. None if nothing was learned or there was nothing to choose by."""
    scores: tuple[ShownScore, ...]
    """Scores to show: the controls, Gradient-Blending, and the recommendation. Empty for a single method."""
    guess: float | None
    """Score of guessing; None if unknown."""
    noise: float
    """Two scores that are closer to each other than this may differ by chance; 0 if unknown."""
    headline: str = ""
    """The core of a long ``sentence``, for the top of a page; otherwise empty."""
    details: str = ""
    """What ``sentence`` adds to ``headline``."""

    @property
    def sentences(self) -> list[str]:
        """All sentences, for the JSON document."""
        return [self.sentence, *filter(None, [self.explanation]), *self.reasons]


def advise(table: ComparisonTable, guess: Guess | None) -> Advice:
    """Judge the main table of a comparison. ``guess`` is what guessing reaches, None if it is unknown."""
    scored = [row for row in table.rows if math.isfinite(table.score(row))]
    chosen = _choose(table) if len(scored) > 1 else None
    best = max(scored, key=table.score, default=None)
    method, explanation, headline, details = None, "", "", ""
    if best is None:
        sentence = f"No run has a score on the {table.split} split."
    elif guess is not None and guess.score >= 1:
        sentence = (
            f"Only one class is scored{' in each fold' if table.folds else ''}, and naming it is always right. So "
            f"{table.clips_text_of(best)} cannot show what a model has learned."
        )
        explanation = f"Give the {table.split} split clips of every class."
        headline, details = "Only one class is scored", sentence
    elif guess is not None and not _beats_guessing(table, best, guess):
        sentence, explanation = _nothing_learned(table, scored, best, guess)
        headline, details = "No model is clearly better than guessing", sentence
    elif chosen is not None:
        method, (sentence, details) = chosen.method, _recommendation(table, chosen, guess)
        headline = f"Use {label_of_row(method)}: {decimal(table.score(chosen))} {table.metric_label}"
        explanation = " ".join(_explanations(table, chosen, guess))
    else:
        reaches = verb_form(best.method, "reaches", "reach")
        above = "" if guess is None else f", above guessing ({decimal(guess.score)})"
        sentence = f"{capitalize(label_of_row(best.method))} {reaches} {_score_text(table, best)}{above}."
        method = best.method if len(table.rows) == 1 and not method_of_row(best.method).is_ensemble else None
        if len(scored) > 1 and not any(math.isfinite(row.val_score) for row in scored):
            explanation = "No model is recommended, because the choice is made on val, and no clip there has a label."
    why = [] if method is None or chosen is None else explain_choice(table, chosen)
    return Advice(
        sentence=sentence,
        explanation=explanation,
        reasons=tuple(filter(None, [*why, noise_text(table)])),
        method=method,
        scores=() if chosen is None else _shown_scores(table, chosen, method),
        guess=None if guess is None else guess.score,
        noise=table.noise if table.noise is not None else table.clips_95 or 0.0,  # One seed has only the latter.
        headline=headline,
        details=details,
    )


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
    helps = f"{FEW_TESTED} {MORE_DATA}" if table.clips < FEW and table.split == "test" else MORE_DATA
    if found and guess.score - max(balanced[found], guess.balanced_score) >= RARE_CLASSES_FROM:
        helps = f"{RARE_CLASSES} {MORE_DATA}"
    elif table.tasks:
        helps = f"{EACH_TASK} {helps}"
    reached, clips = decimal(table.score(best)), table.clips_text_of(best)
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


def best_method(table: ComparisonTable) -> str | None:
    """Return the method to recommend if its models learned anything. The report shows its predictions in any case."""
    chosen = _choose(table)
    return None if chosen is None else chosen.method


def best_joint_method(table: ComparisonTable) -> str | None:
    """Return `best_method` or, if that is a single modality, the joint method with the highest mean score on val."""
    method = best_method(table)
    if method is not None and not modality_of_row(method):
        return method
    joint = [row for row in table.rows if not modality_of_row(row.method) and math.isfinite(row.val_score)]
    return max(joint, key=lambda row: row.val_score).method if joint else None


def _choose(table: ComparisonTable) -> MethodRow | None:
    """Return the model to use: the cheapest of those within one standard error of the best on val.

    That is the one-standard-error rule (Breiman et al., 1984). On small datasets, better models rarely lead by the 1.96
    standard errors of 95 % certainty. With one seed, whose own noise is unknown, they must. Of equal cost, a unimodal
    model comes first, because it needs no other sensors at use, and then the better one.

    Ensembles are no single model. Methods that were scored on fewer clips than others cannot be compared with them.
    None if no model has a score on val.
    """
    best = _best(table.networks)
    if best is None:
        return None

    def is_near(row: MethodRow) -> bool:
        noise = table.val_noise_between(best, row) or 0.0
        return best.val_score - row.val_score <= (noise if table.val_noise is None else noise / STANDARD_ERRORS)

    near = filter(is_near, table.networks)
    return min(near, key=lambda row: (row.branch_epochs, not modality_of_row(row.method), -row.val_score))


def _trained_epochs(table: ComparisonTable, row: MethodRow) -> float:
    """Return the cost of the training that the model's parameters have had. Probes only decide loss weights."""
    naive, method = table.row(NAIVE) or table.row(EQUAL), method_of_row(row.method)
    return naive.branch_epochs if naive is not None and method.estimates_weights else row.branch_epochs


def _best(rows: Sequence[MethodRow]) -> MethodRow | None:
    return max(rows, key=lambda row: (row.val_score, -row.branch_epochs), default=None)


def _beats_guessing(table: ComparisonTable, row: MethodRow, guess: Guess | None) -> bool:
    """Return whether a method is better than a lucky guess. True if that is unknown."""
    return guess is None or table.score(row) > guess.limit


def _recommendation(table: ComparisonTable, chosen: MethodRow, guess: Guess | None) -> tuple[str, str]:
    """Return `Advice.sentence` and `Advice.details`: what to use, how good it is, and how it compares."""
    single = "the best unimodal model that all clips have" if _on_fewer_clips(table) else "the best unimodal model"
    baselines = (
        ("best single", single, modality_of_row(table.best_single or "")),
        (NAIVE, label_of_row(NAIVE), ""),
    )
    margin = table.plain_score(chosen) - table.score(chosen)
    compared = [
        (text, detail, difference.mean + margin, difference.noise, table.row(difference.against))
        for name, text, detail in baselines
        if (difference := chosen.differences.get(name)) is not None and math.isfinite(difference.mean)
    ]
    parts = [difference_text(table, text, detail, mean, noise) for text, detail, mean, noise, _ in compared]
    doubts = []
    control_epochs = max((row.branch_epochs for *_, row in compared if row is not None), default=math.inf)
    if chosen.borrowed_epochs and (epochs := _trained_epochs(table, chosen)) > control_epochs:
        parts = []  # A lead over models with less training says nothing about the method.
        doubts.append(f"it had {epochs:.0f} epochs and the controls {control_epochs:.0f}, so a lead may be due to that")
    if guess is not None and not _beats_guessing(table, chosen, guess):
        doubts.append(f"it may be no better than guessing ({decimal(guess.score)})")
    if parts and any(noise is None for *_, noise, _ in compared):
        doubts.append(f"one {table.repeat} cannot show whether that is chance")
    if table.heldout_clips < MIN_CLIPS and (
        method_of_row(chosen.method).estimates_weights or chosen.primary in (STACK, BEST_HEAD)
    ):
        doubts.append(f"only {table.heldout_clips} holdout clips decided how much each of its heads counts")
    use, comparison = f"Use {_with_predictor(chosen)}: {_score_text(table, chosen)}", join_words(parts) if parts else ""
    joins_heads = _with_predictor(chosen) != label_of_row(chosen.method)
    clauses = [f"{'its fused head alone' if joins_heads else 'it'} is {comparison}"] if comparison else []
    predictor = f", with {PREDICTOR_NAMES[chosen.primary]}" if joins_heads else ""
    scored = f"Scored on {table.clips_text_of(chosen)}{predictor}"
    details = " ".join(f"{capitalize(clause)}." for clause in (scored, *clauses, *doubts))
    first = [f"{use}, {comparison}"] if comparison and not joins_heads else [use, *clauses]
    return "; ".join([*first, *doubts]) + ".", details


def _with_predictor(row: MethodRow) -> str:
    """Name a method and, if it joins its heads, the predictor."""
    return label_of_row(row.method) if row.primary == FUSED else method_with_predictor(row.method, row.primary)


def _score_text(table: ComparisonTable, row: MethodRow) -> str:
    return f"{decimal(table.score(row))} {table.metric_label} on {table.clips_text_of(row)}"


def _shown_scores(table: ComparisonTable, chosen: MethodRow, method: str | None) -> tuple[ShownScore, ...]:
    """Return the table's score for the controls, Gradient-Blending, the methods that a user named, and the chosen one.

    Methods that were scored on other clips are left out, because these may have been easier.
    """

    def clips_of(row: MethodRow) -> tuple[int, int]:
        return row.fold_clips, row.clips[table.split]

    def shown(row: MethodRow) -> ShownScore:
        label = label_of_row(row.method)
        return ShownScore(
            name=label if _with_predictor(row) == label else f"{label} ({row.primary})",
            value=table.score(row),
            branch_epochs=row.branch_epochs,
            recommended=row.method == method,
        )

    blending = [name for name in (Offline().name, Online().name) if table.row(name)] or [Tracked().name]
    controls = [table.row(name) for name in (table.best_single or "", NAIVE, EQUAL, *blending, Linear().name)]
    rows = [row for row in controls if row is not None and clips_of(row) == clips_of(chosen)]
    named = [row for row in table.rows if row not in rows and _is_named(row) and clips_of(row) == clips_of(chosen)]
    scores = {row.method: shown(row) for row in (*rows, *named, chosen)}.values()
    return tuple(score for score in scores if math.isfinite(score.value))


def _is_named(row: MethodRow) -> bool:
    """Return whether a method is neither a default one nor one that others build on."""
    method = method_of_row(row.method)
    return not (
        method.is_unimodal or method.is_ensemble or row.method.partition("(")[0] in (NAIVE, EQUAL, Tracked().name)
    )


def _on_fewer_clips(table: ComparisonTable) -> MethodRow | None:
    """Return the best of the single modalities that beat ``best_single``, but on fewer clips: those that have them."""
    best = table.row(table.best_single or "")
    single = [row for row in table.rows if modality_of_row(row.method) and math.isfinite(table.score(row))]
    above = [row for row in single if best is not None and table.score(row) > table.score(best)]
    return max(above, key=table.score, default=None)


def _explanations(table: ComparisonTable, chosen: MethodRow, guess: Guess | None) -> list[str]:
    """Explain the recommended method, scores above its own, and guessing."""
    meaning = method_of_row(chosen.method).description
    sentences = [f"{capitalize(label_of_row(chosen.method))}: {meaning}."] if meaning else []
    compared = _shown_scores(table, chosen, chosen.method)
    if table.split == "test" and any(shown.value > table.score(chosen) for shown in compared):
        sentences.append(
            "Another model is ahead on the test clips. The choice is made on the validation clips, where a model that "
            "costs more must be clearly better."
        )
    if (other := _on_fewer_clips(table)) is not None:
        sentences.append(f"{capitalize(label_of_row(other.method))} reaches {_score_text(table, other)}.")
    single = [row for row in table.rows if modality_of_row(row.method)]
    if only_guess := [label_of_row(row.method) for row in single if not _beats_guessing(table, row, guess)]:
        sentences.append(f"{join_words(only_guess)} may be no better than guessing.")
    if guess is not None and table.metric == ACCURACY:
        named = "class" if len(table.scored_tasks) == 1 else "combination of classes"
        sentences.append(f"Guessing names the most frequent {named} for every clip.")
    return sentences
