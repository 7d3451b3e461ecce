"""The sentences below the recommendation of a comparison: why this method, what else to try, and what is chance."""

import math

from gblend.methods import Offline, Online, label_of_row, method_of_row, modality_of_row
from gblend.results.comparison_table import EQUAL, NAIVE
from gblend.results.noise import LARGEST_DIFFERENCE
from gblend.results.table import ComparisonTable, MethodRow
from gblend.results.text_format import PREDICTOR_NAMES, decimal, join_words, seeds_text, verb_form
from gblend.schemas.heads import FUSED

SMALLEST_DIFFERENCE = 0.001
"""Scores are printed with three decimals."""


def explain_choice(table: ComparisonTable, chosen: MethodRow) -> list[str]:
    """Return the sentences on the choice, on naive training and on Gradient-Blending, as far as they apply."""
    return [*filter(None, [_why(table, chosen), _naive_loses(table), _blending(table)])]


def difference_text(table: ComparisonTable, text: str, detail: str, difference: float, noise: float | None) -> str:
    """Compare with a baseline: "clearly" if the difference is larger than noise, and "perhaps" if it may be chance.

    Neither word is used if a part of the noise is unknown that may be larger than the difference.
    """
    amount = decimal(difference, signed=True)
    if amount == "0.000":
        return f"level with {text} ({detail})" if detail else f"level with {text}"
    sure = "" if noise is None or table.clips_95 is None else "clearly "
    if noise is not None and abs(difference) < noise:
        sure = "perhaps "
    return f"{sure}{'above' if difference > 0 else 'below'} {text} ({', '.join(filter(None, [detail, amount]))})"


def _why(table: ComparisonTable, chosen: MethodRow) -> str:
    """Describe how the method was chosen, and which methods could not be compared."""
    comparable = table.comparable
    best = max(table.networks, key=lambda row: row.val_score)
    text = "The choice was made on the validation clips, where no other model is better"
    if (gap := best.val_score - chosen.val_score) > 0:
        costs = f"{verb_form(best.method, 'costs', 'cost')} more"
        if best.branch_epochs <= chosen.branch_epochs:
            costs = f"{verb_form(best.method, 'needs', 'need')} more modalities"
        text = (
            f"On the validation clips, {label_of_row(best.method)} {verb_form(best.method, 'is', 'are')} "
            f"{decimal(gap)} better, which may be chance, and {costs}"
        )
    left_out: dict[str, list[str]] = {}
    for row in table.rows:
        if row not in comparable:
            is_scored = math.isfinite(row.val_score) and math.isfinite(table.score(row))
            reason = "scored on fewer clips" if is_scored else f"a {table.repeat} has no score"
            left_out.setdefault(reason, []).append(label_of_row(row.method))
    not_compared = [f" Not compared, because {reason}: {join_words(names)}." for reason, names in left_out.items()]
    return f"{text}.{''.join(not_compared)}"


def _naive_loses(table: ComparisonTable) -> str:
    """Report that naive training is below the best unimodal model, and name the remedies that were not compared.

    It is the one case in which estimated weights have gained in our studies, and only for the fused head
    (docs/results.md).
    """
    naive = table.row(NAIVE)
    difference = None if naive is None else naive.differences.get("best single")
    if naive is None or difference is None:
        return ""
    gap = difference.mean + table.plain_score(naive) - table.score(naive)
    if not gap <= -SMALLEST_DIFFERENCE:
        return ""
    below = difference_text(
        table, "the best unimodal model", modality_of_row(table.best_single or ""), gap, difference.noise
    )
    by_fused = table.joint_predictor == FUSED
    blending = [name for name in (Offline().name, Online().name) if by_fused and table.row(name) is None]
    remedies = [f"the method {name}" for name in (EQUAL, *blending) if table.row(name) is None]
    remedies += ["--predict-by stack"] if by_fused else []
    advice = f"`gblend compare` with {join_words([*remedies, 'other values of --optim.learning-rate'])}"
    if not difference.is_clear:
        return f"Naive joint training is {below}. If that holds with more {table.repeat}s and clips, try {advice}."
    helps = ", which is where Gradient-Blending can help" if blending else ""
    return f"Naive joint training is {below}{helps}. Try {advice}."


def _blending(table: ComparisonTable) -> str:
    """Report whether the loss weights that Gradient-Blending estimates were worth their cost."""
    equal, parts, gains = table.row(EQUAL), [], []
    for row in table.rows:
        difference = row.differences.get(EQUAL) if method_of_row(row.method).estimates_weights else None
        if equal is None or difference is None or not math.isfinite(difference.mean):
            continue
        times = decimal(row.branch_epochs / equal.branch_epochs, 1)
        gains.append(difference)
        parts.append(f"{row.method} {decimal(difference.mean, signed=True)} for {times} times the epochs")
    if not parts:
        return ""
    best = max(gains, key=lambda gain: (gain.is_clear and gain.mean > 0, gain.mean))
    if not best.is_clear or abs(best.mean) < SMALLEST_DIFFERENCE:
        outcome = "did not clearly beat equal weights"
    elif table.clips_95 is None:
        side = "above" if best.mean > 0 else "below"
        outcome = f"is {side} equal weights by more than the noise of the {table.repeat}s"
    else:
        outcome = "beat equal weights" if best.mean > 0 else "lost to equal weights"
    by = "" if equal is None or equal.primary == FUSED else f", both with {PREDICTOR_NAMES[equal.primary]}"
    return f"Gradient-Blending {outcome}{by}: {join_words(parts)}."


def noise_text(table: ComparisonTable) -> str:
    """Describe how large a difference between two methods must be to mean something."""
    if table.clips == 0:
        return ""
    if table.noise is None:
        text = f"One {table.repeat} does not show how much scores vary: train at least two"
        if table.clips_95:
            text += f"; {table.clips_text} alone may make two methods differ by {decimal(table.clips_95)}"
        return f"{text}."
    if len(table.rows) == 1 or decimal(table.noise) == "0.000":  # Nothing varies if all predictions are right.
        return ""
    seeds = seeds_text(table.min_seeds, table.repeat)
    if table.noise >= LARGEST_DIFFERENCE:
        return f"With {seeds}, scores vary too much to compare methods: train more {table.repeat}s."
    text = f"With {seeds}, differences under {decimal(table.noise)} may be chance (95 %)"
    if table.clips_95 is None:
        text += f"; how much the choice of clips adds is unknown for {table.metric_label}"
    text += f". That is pooled over the methods; each difference is judged by its own paired {table.repeat}s"
    if len(table.rows) > 2:
        text += f". The highest score of {len(table.rows)} methods is partly luck: expect a lower one on new data"
    return f"{text}."
