"""The sentences of a verdict on what its models know of the scored clips."""

import math

from gblend.methods import label_of_row
from gblend.results.table import ComparisonTable
from gblend.results.text_format import join_words
from gblend.results.trained_scores import has_doubtful_val


def score_limits(table: ComparisonTable, *, recommended: str | None = None) -> list[str]:
    """Name the scores that are left out for their trained clips, and what val has chosen if the verdict rests on it."""
    return [*left_out_scores(table), *_unknown_counts(table), *_chosen_on_val(table, recommended)]


def left_out_scores(table: ComparisonTable) -> list[str]:
    """Return a sentence for each group of methods that lack a score because they have trained on the same clips."""
    methods: dict[str, list[str]] = {}
    for row in table.rows:
        labels = [label for split in row.exposure if (label := table.label(row, split)).is_mostly_trained]
        if counts := [f"{label.trained} of the {label.clips} {label.split} clips" for label in labels]:
            methods.setdefault(join_words(counts), []).append(label_of_row(row.method))
    return [
        f"Scores of {join_words(names)} are left out as too high: "
        f"{'this model or its source has' if len(names) == 1 else 'these models or their sources have'} trained on "
        f"{counts}."
        for counts, names in methods.items()
    ]


def _unknown_counts(table: ComparisonTable) -> list[str]:
    """Beside a score that is left out, name the scores whose trained clips are unknown, and how to count these."""
    if not left_out_scores(table):
        return []
    splits: dict[str, list[str]] = {}
    for split in ("val", "test"):
        rows = [row for row in table.rows if split in row.exposure and row.exposure[split].trained is None]
        if rows:
            splits.setdefault(join_words([label_of_row(row.method) for row in rows]), []).append(split)
    if not splits:
        return []
    sentences = [
        f"For {methods}, the number of trained {join_words(names)} clips is unknown, so these scores may be too high."
        for methods, names in splits.items()
    ]
    if any(has_doubtful_val(row.exposure) for row in table.rows):
        sentences.append("A model without a usable test score is not recommended by such a val score.")
    commands = join_words([f"`gblend evaluate --split {split}`" for names in splits.values() for split in names])
    return [*sentences, f"To count them for runs up to 0.17.0, run {commands} with the comparison as --run."]


def _chosen_on_val(table: ComparisonTable, recommended: str | None) -> list[str]:
    chosen = table.row(recommended)
    # The recommendation states a val score in place of a test score that is left out.
    rests_on_val = table.split == "val" or (chosen is not None and table.label(chosen).is_mostly_trained)
    rows = [row for row in table.rows if rests_on_val and math.isfinite(row.val_score)]
    methods: dict[str, list[str]] = {}
    for row in rows:
        for part in row.training.chosen_on_val:
            methods.setdefault(part, []).append(row.method)
    parts = [part if len(names) == len(rows) else f"{part} ({', '.join(names)})" for part, names in methods.items()]
    if not parts:
        return []
    return [f"These val clips have also chosen {join_words(parts)}, so expect lower scores on new clips."]
