"""The three answers of a verdict: whether joint training hurts, what a remedy gains, and which method to use."""

from gblend.methods import label_of_row, method_of_row
from gblend.methods.names import base_name
from gblend.results.differences import Difference
from gblend.results.paired_interval import MIN_GROUPS, ROUNDING
from gblend.results.table import BEST_SINGLE, EQUAL, NAIVE, ComparisonTable, MethodRow
from gblend.results.text_format import capitalize, decimal, verb_form, with_interval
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
        return "More seeds on each fold may narrow it, and otherwise more clips."
    return "More clips, of new groups, would narrow it most."


def joint_training_answer(table: ComparisonTable) -> str:
    """Compare naive training with the best unimodal model. Empty if no network reads several modalities."""
    unknown = "Cannot tell whether joint training hurts"
    naive = table.control(NAIVE)
    single = table.control(BEST_SINGLE)
    if naive is None or single is None:
        return f"{unknown}: that takes scores of `naive` and `uni:MODALITY`." if naive or _remedies(table) else ""
    difference = naive.differences.get(BEST_SINGLE)
    if difference is None:
        return f"{unknown}: {naive.method} and {label_of_row(single.method)} share no seed and clips."
    scores = (
        f"{naive.method} scores {decimal(difference.baseline_score + difference.mean)}, {label_of_row(single.method)} "
        f"{decimal(difference.baseline_score)} ({with_interval(difference)}{_limits(table, naive, single, difference)})"
    )
    is_clear = difference.is_clear and not _leads_with_more_epochs(table, naive, single, difference)
    fits = f"{decimal(naive.training.score)} against {decimal(single.training.score)}"
    if naive.training.score < min(FITS, single.training.score - FIT_MARGIN):
        outcome = f"{'is clearly' if is_clear else 'may be'} {'worse' if difference.mean <= 0 else 'better even so'}"
        return (
            f"Joint training underfits, and {outcome}: {scores}, and {fits} on their training clips. Before loss "
            "weights, try another `--optim.learning-rate` or more `--epochs`."
        )
    if not is_clear:
        return f"{unknown}: {scores}. {_next_step(table, difference)}"
    if difference.mean > 0:
        return f"Joint training clearly helps: {scores}."
    both_fit = naive.training.score >= FITS and single.training.score >= FITS
    fit = "Both fit their training clips" if both_fit else f"On their training clips, they score {fits}"
    return f"Joint training clearly hurts: {scores}. {fit}."


def remedy_answer(table: ComparisonTable, *, after: str) -> str:
    """Compare Gradient-Blending, or else another remedy, with its controls. Of several, val chooses one.

    Advice that ends the answer before it, ``after``, is not repeated.
    """
    remedy = max(_remedies(table), key=_precedence, default=None)
    if remedy is None:
        return "No remedy was compared, such as `equal` or `gblend-online`." if table.control(NAIVE) else ""
    clear = []
    unclear = []
    next_step = ""
    for name in (NAIVE, EQUAL):
        control = table.control(name)
        difference = remedy.differences.get(name)
        if control is None or difference is None:
            continue
        label = control.method if name == NAIVE else label_of_row(control.method)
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
    """Name the recommended method with its score, and why val has chosen it."""
    joins_heads = FUSED in chosen.val and chosen.primary != FUSED
    use = f"Use {label_of_row(chosen.method)}{f' with `{chosen.primary}`' if joins_heads else ''}"
    use += f": {decimal(table.score(chosen))}"
    if table.clips_of(chosen) < max(map(table.clips_of, table.rows)):
        use += f" on the {table.clips_of(chosen)} clips that it predicts"
    gap = chosen.val_difference
    best = gap and table.row(gap.against)
    if not gap or not best or gap.mean > -ROUNDING:
        return f"{use}, the best on val."
    cost = f"{decimal(chosen.training.cost / best.training.cost, 2)} times its cost"
    return f"{use}, within noise of the best on val ({label_of_row(best.method)}), at {cost}."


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
