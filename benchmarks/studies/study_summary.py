"""Writes one table of all datasets of `benchmarks.studies.study`, for the manual."""

import statistics
from collections.abc import Mapping, Sequence

from benchmarks.shared.intervals import gain, marked
from benchmarks.studies.study_tables import SINGLE_RUN, Row
from gblend.results.text_format import decimal

BASELINE = "equal"
"""Variant that all others are compared with."""

RECOMMENDED = "recommended"
"""Row of the method that a comparison recommends."""

SAME_COST = 1.1
"""Largest CPU time, relative to that of the recommended method, of variants that cost the same."""


def summary(rows_by_set: Mapping[str, Sequence[Row]]) -> str:
    """Return a Markdown table: mean test accuracy by variant and dataset, and CPU time relative to the baseline.

    Accuracies are bold if they are clearly above the baseline, and italic if they are clearly below it.
    The last row has the median standard deviation of the variants.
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

    They cost no more than the recommended method, and were clearly better.
    """
    by_name = _by_name(rows)
    chosen, leads = by_name.pop(RECOMMENDED), dict[str, float]()
    for name, row in by_name.items():
        lead = gain(row.hits, chosen.hits)
        if lead.is_clear and lead.mean > 0 and row.cpu_s <= SAME_COST * chosen.cpu_s:
            leads[name] = lead.mean
    return leads


def _by_name(rows: Sequence[Row]) -> dict[str, Row]:
    """Return rows by names that all datasets share: one for the single modalities, and one for the recommendation."""
    single = max((row for row in rows if row.variant.startswith(SINGLE_RUN)), key=lambda row: row.val)
    others = {row.variant.partition(":")[0]: row for row in rows if not row.variant.startswith(SINGLE_RUN)}
    return {"best unimodal model": single, **others}


def _cell(row: Row, baseline: Row) -> str:
    return marked(statistics.mean(row.test), gain(row.hits, baseline.hits))
