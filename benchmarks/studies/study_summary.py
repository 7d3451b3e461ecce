"""Writes one table of all datasets of `benchmarks.studies.study`, for the manual."""

import math
import statistics
from collections.abc import Mapping, Sequence

from benchmarks.studies.study_tables import SINGLE_RUN, Row, paired
from gblend.results.text_format import decimal

BASELINE = "equal"
"""Variant that all others are compared with."""

RECOMMENDED = "recommended"
"""Row of the method that a comparison recommends."""

SAME_COST = 1.1
"""Largest CPU time, relative to that of the recommended method, of variants that cost the same."""


def summary(rows_by_set: Mapping[str, Sequence[Row]]) -> str:
    """Return a Markdown table: mean test accuracy by variant and dataset, and CPU time relative to the baseline.

    Accuracies are bold if they are above the baseline by more than two standard errors of the paired difference, and
    italic if they are below it by as much. The last row has the median standard deviation of the variants.
    """
    sets = {name: _by_name(rows) for name, rows in rows_by_set.items()}
    lines = [["training", *sets, "time"], ["---"] * (len(sets) + 2)]
    for variant in dict.fromkeys(variant for rows in sets.values() for variant in rows):
        cells = [_cell(rows[variant], rows[BASELINE]) if variant in rows else "" for rows in sets.values()]
        times = [rows[variant].cpu_s / rows[BASELINE].cpu_s for rows in sets.values() if variant in rows]
        lines.append([variant, *cells, decimal(statistics.mean(times), 1)])
    spreads = [
        decimal(statistics.median(statistics.stdev(row.test) for row in rows.values())) for rows in sets.values()
    ]
    return "\n".join(f"| {' | '.join(line)} |" for line in [*lines, ["standard deviation", *spreads, ""]])


def missed(rows: Sequence[Row]) -> dict[str, float]:
    """Return the variants that a comparison should have recommended, with their lead in test accuracy.

    They cost no more than the recommended method, and were better by more than one standard error of the paired
    difference.
    """
    by_name = _by_name(rows)
    chosen, leads = by_name.pop(RECOMMENDED), dict[str, float]()
    for name, row in by_name.items():
        differences = paired(row, chosen)
        lead, error = statistics.mean(differences), statistics.stdev(differences) / math.sqrt(len(differences))
        if lead > error and row.cpu_s <= SAME_COST * chosen.cpu_s:
            leads[name] = lead
    return leads


def _by_name(rows: Sequence[Row]) -> dict[str, Row]:
    """Return rows by names that all datasets share: one for the single modalities, and one for the recommendation."""
    single = max((row for row in rows if row.variant.startswith(SINGLE_RUN)), key=lambda row: row.val)
    others = {row.variant.partition(":")[0]: row for row in rows if not row.variant.startswith(SINGLE_RUN)}
    return {"best unimodal model": single, **others}


def _cell(row: Row, baseline: Row) -> str:
    text = decimal(statistics.mean(row.test))
    return {1: f"**{text}**", 0: text, -1: f"*{text}*"}[side(paired(row, baseline))]


def side(differences: Sequence[float]) -> int:
    """Return 1 or -1 if the mean is above or below 0 by more than two standard errors, else 0.

    >>> side([0.1, 0.11, 0.12]), side([-0.1, -0.11, -0.12]), side([0.1, -0.1, 0.0]), side([0.0, 0.0])
    (1, -1, 0, 0)
    """
    mean = statistics.mean(differences)
    error = statistics.stdev(differences) / math.sqrt(len(differences))
    return 0 if abs(mean) <= 2 * error else 1 if mean > 0 else -1
