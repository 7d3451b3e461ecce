"""The three answers of a verdict: whether joint training hurts, what a remedy gains, and which method to use."""

import math

from gblend.methods import label_of_row, method_of_row, modality_of_row
from gblend.methods.base import UNIMODAL_PREFIX
from gblend.methods.names import base_name, short_name
from gblend.results.differences import Difference
from gblend.results.paired_interval import MIN_GROUPS, ROUNDING
from gblend.results.table import BEST_SINGLE, EQUAL, NAIVE, ComparisonTable, MethodRow
from gblend.results.text_format import capitalize, decimal, join_words, verb_form, with_interval
from gblend.schemas.heads import FUSED

FITS = 0.95
"""A model fits its training clips from this score on."""

FIT_MARGIN = 0.02
"""Below `FITS`, naive training underfits if the unimodal model leads it by this much on the training clips."""

LACKS = {
    "seeds": "One seed cannot rule out chance: train three.",
    "groups": f"Too few groups are scored to rule out chance: it takes {MIN_GROUPS}, by folds or more clips.",
    "known groups": "Without the groups of the clips, chance cannot be ruled out.",
    "predictions": "Without the predictions of the runs, chance cannot be ruled out.",
}


def what_narrows(difference: Difference, *, folds: int | None) -> str:
    """Name what would help most to decide on a difference. ``folds`` is None for a job that cannot cross-validate."""
    if difference.lacks:
        return LACKS[difference.lacks]
    if (difference.seeds_95 or 0.0) > (difference.clips_95 or 0.0):
        return "More seeds would narrow it most."
    if folds is not None and folds < MIN_GROUPS:
        return f"`--folds {MIN_GROUPS}` would narrow it most."
    if len(difference.seeds) == folds:  # One seed on each fold does not show the part of the seeds.
        return "More seeds or clips may narrow the interval."
    return "More clips, of new groups, would narrow it most."


def joint_training_answer(table: ComparisonTable) -> str:
    """Compare naive training with the best unimodal model. Empty if no network reads several modalities."""
    unknown = "Cannot tell whether joint training hurts"
    naive = table.control(NAIVE)
    single = table.control(BEST_SINGLE)
    if naive is None or single is None:
        return f"{unknown}: that takes scores of `naive` and `uni:MODALITY`." if naive or _remedies(table) else ""
    name = short_name(naive.method)
    difference = naive.differences.get(BEST_SINGLE)
    if left_out := [label_of_row(row.method) for row in (naive, single) if table.label(row).is_mostly_trained]:
        return f"{unknown}: that takes scores of {join_words(left_out)} on unseen {table.split} clips."
    if difference is None:
        return f"{unknown}: {name} and {label_of_row(single.method)} share no seed and clips."
    scores = (
        f"{name} scores {decimal(difference.baseline_score + difference.mean)}, {label_of_row(single.method)} "
        f"{decimal(difference.baseline_score)} ({with_interval(difference)}{_limits(table, naive, single, difference)})"
    )
    is_clear = difference.is_clear and not _leads_with_more_epochs(table, naive, single, difference)
    fits = f"{decimal(naive.training.score)} against {decimal(single.training.score)}"
    label = table.train_label(naive)
    if label.metric_text != table.metric_label:
        fits += f" ({label.metric_text})"
    has_same_clips = naive.training.clips == single.training.clips
    unscored = _unscored_modalities(table, naive)
    if _underfits(naive, single):
        is_worse = difference.mean <= 0
        certainty = "is clearly" if is_clear and (is_worse or not unscored) else "may be"
        return (
            f"Joint training underfits, and {certainty} {'worse' if is_worse else 'better even so'}: {scores}, and "
            f"{fits} on their training clips. Before loss weights, try another `--optim.learning-rate` or more "
            "`--epochs`."
        )
    if is_clear and difference.mean < 0:  # A better modality could only make that worse.
        hurts = f"Joint training clearly hurts: {scores}."
        if not has_same_clips:
            return hurts
        if naive.training.score >= FITS and single.training.score >= FITS:
            return f"{hurts} Both fit their training clips."
        return f"{hurts} On their training clips, they score {fits}."
    if unscored:
        methods = join_words([f"`{UNIMODAL_PREFIX}{name}`" for name in unscored])
        return f"{unknown}: {scores}. Another modality may be better alone: that takes scores of {methods}."
    if is_clear:
        return f"Joint training clearly helps: {scores}."
    return " ".join(filter(None, [f"{unknown}: {scores}.", _bounds(difference), _next_step(table, difference)]))


def _underfits(naive: MethodRow, single: MethodRow) -> bool:
    has_same_clips = naive.training.clips == single.training.clips
    return has_same_clips and naive.training.score < min(FITS, single.training.score - FIT_MARGIN)


def has_unrecovered_loss(table: ComparisonTable) -> bool:
    """Return whether the first answer is that joint training clearly hurts, and no fused head has recovered the loss.

    One has if it is not clearly worse than the best modality. A wide interval alone would pass that test, so the head
    must also regain half of the loss.
    """
    naive = table.control(NAIVE)
    single = table.control(BEST_SINGLE)
    if naive is None or single is None or (loss := naive.differences.get(BEST_SINGLE)) is None:
        return False
    is_clear = loss.is_clear and not _leads_with_more_epochs(table, naive, single, loss)
    if not is_clear or loss.mean > 0 or _underfits(naive, single):
        return False
    gaps = filter(None, (row.differences.get(BEST_SINGLE) for row in _remedies(table)))
    return not any(gap.mean >= (0 if gap.is_clear else loss.mean / 2) for gap in gaps)


def _bounds(difference: Difference) -> str:
    """State what an interval that contains 0 excludes. Empty if the interval cannot be trusted."""
    if difference.lacks or difference.noise is None or difference.is_clear:
        return ""
    loss = decimal(difference.noise - difference.mean)
    gain = decimal(difference.noise + difference.mean)
    return f"It loses at most {loss}, and gains at most {gain}."


def _unscored_modalities(table: ComparisonTable, joint: MethodRow) -> list[str]:
    """Return the modalities of a joint model whose unimodal model was not trained, or has diverged."""
    scored = {modality_of_row(row.method) for row in table.rows if math.isfinite(table.score(row))}
    return [name for name in joint.training.modalities if name not in scored]


def remedy_answer(table: ComparisonTable, *, after: str) -> str:
    """Compare Gradient-Blending, or else another remedy, with its controls. Of several, val chooses one.

    Advice that ends the answer before it, ``after``, is not repeated.
    """
    remedy = max(_remedies(table), key=_precedence, default=None)
    if remedy is None:
        return "No remedy was compared, such as `equal` or `online`." if table.control(NAIVE) else ""
    clear = []
    unclear = []
    next_step = ""
    for name in (NAIVE, EQUAL):
        control = table.control(name)
        difference = remedy.differences.get(name)
        if control is None or difference is None:
            continue
        label = short_name(control.method) if name == NAIVE else label_of_row(control.method)
        against = f"{label} ({with_interval(difference)}{_limits(table, remedy, control, difference)})"
        if difference.is_clear and not _leads_with_more_epochs(table, remedy, control, difference):
            verbs = ("beats", "beat") if difference.mean > 0 else ("loses to", "lose to")
            clear.append(f"clearly {verb_form(remedy.method, *verbs)} {against}")
        else:
            unclear.append(against)
            next_step = _next_step(table, difference)
    subject = label_of_row(remedy.method)
    sentences = [f"{capitalize(subject)} {', and '.join(clear)}."] if clear else []
    if unclear:
        beats = f"{'it' if clear else subject} {verb_form(remedy.method, 'beats', 'beat')}"
        sentences.append(f"Cannot tell whether {beats} {' or '.join(unclear)}.")
        if not after.endswith(next_step):
            sentences.append(next_step)
    return " ".join(sentences)


def choice_answer(table: ComparisonTable, chosen: MethodRow) -> str:
    """Name the recommended method with its score, why val has chosen it, and its gain over the best modality."""
    joins_heads = FUSED in chosen.val and chosen.primary != FUSED
    use = f"Use {label_of_row(chosen.method)}{f' with `{chosen.primary}`' if joins_heads else ''}"
    label = table.label(chosen)
    if label.is_mostly_trained:
        use += f": {decimal(chosen.val_score)} on val"
    elif label.trained:
        use += f": {decimal(table.score(chosen))} on {label.clips_text}"
    else:
        use += f": {decimal(table.score(chosen))} on {table.split}"
        if table.clips_of(chosen) < max(map(table.clips_of, table.rows)):
            use += f" (the {table.clips_of(chosen)} clips that it predicts)"
    gap = chosen.val_difference
    best = gap and table.row(gap.against)
    if not gap or not best or gap.mean > -ROUNDING:
        return f"{use}, and the best on val.{_gain_over_unimodal(table, chosen)}"
    cost = f"{decimal(chosen.training.cost / best.training.cost, 2)} times its cost"
    near = f"within noise of the best on val ({label_of_row(best.method)})"
    return f"{use}, and {near}, at {cost}.{_gain_over_unimodal(table, chosen)}"


def _gain_over_unimodal(table: ComparisonTable, chosen: MethodRow) -> str:
    """Return a sentence to append; empty if the chosen model is unimodal, or none of the others is."""
    gain = chosen.gain_over_unimodal
    single = table.control(BEST_SINGLE)
    if gain is None or single is None:
        return ""
    text = (
        f" Its gain over {label_of_row(single.method)} is {with_interval(gain)}{_limits(table, chosen, single, gain)}"
    )
    if unscored := _unscored_modalities(table, chosen):
        text += f"; there is no score of {join_words(unscored)} alone"
    return f"{text}."


def _remedies(table: ComparisonTable) -> list[MethodRow]:
    joint = [row for row in table.rows if method_of_row(row.method).heads in ("all", "fused")]
    return [row for row in joint if base_name(row.method) != NAIVE and not method_of_row(row.method).has_solver]


def _precedence(row: MethodRow) -> tuple[bool, bool, bool, float]:
    """A method that has diverged has no differences, and equal weights are a control if there are other remedies."""
    is_blending = method_of_row(row.method).estimates_weights
    return bool(row.differences), is_blending, base_name(row.method) != EQUAL, row.val_score


def _leads_with_more_epochs(table: ComparisonTable, row: MethodRow, control: MethodRow, difference: Difference) -> bool:
    """Whether the leading method had more epochs than every variant of the other one, among which val has chosen."""
    leading = row if difference.mean > 0 else control
    other = control if difference.mean > 0 else row
    epochs = [each.training.epochs for each in table.rows if base_name(each.method) == base_name(other.method)]
    return difference.mean != 0 and leading.training.epochs > max(epochs)


def _limits(table: ComparisonTable, row: MethodRow, control: MethodRow, difference: Difference) -> str:
    """Return the clauses for a difference on some of the clips, and for a lead with more epochs."""
    text = ""
    if difference.clips < max(table.clips_of(row), table.clips_of(control)):
        text += f" on the {difference.clips} clips that both have"
    if _leads_with_more_epochs(table, row, control, difference):
        text += f", with {row.training.epochs:g} against {control.training.epochs:g} epochs"
    return text


def _next_step(table: ComparisonTable, difference: Difference) -> str:
    """A difference beyond its interval is undecided only because of the epochs."""
    return "Give both the same epochs." if difference.is_clear else what_narrows(difference, folds=table.folds)
