"""The sentences of a verdict on what its models know of the scored clips."""

import math

from gblend.methods import label_of_row
from gblend.results.table import ComparisonTable
from gblend.results.text_format import join_words


def score_limits(table: ComparisonTable) -> list[str]:
    """Name the scores that are left out for their trained clips, and what val has chosen if the verdict rests on it."""
    return [*left_out_scores(table), *_chosen_on_val(table)]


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


def _chosen_on_val(table: ComparisonTable) -> list[str]:
    rows = [row for row in table.rows if table.split == "val" and math.isfinite(row.val_score)]
    methods: dict[str, list[str]] = {}
    for row in rows:
        for part in row.training.chosen_on_val:
            methods.setdefault(part, []).append(row.method)
    parts = [part if len(names) == len(rows) else f"{part} ({', '.join(names)})" for part, names in methods.items()]
    if not parts:
        return []
    return [f"These val clips have also chosen {join_words(parts)}, so expect lower scores on new clips."]
