"""The difference of every method to one that the user names. It is added to finished tables, and decides nothing."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from gblend.errors import InputError
from gblend.methods import MethodLike, method_name, method_order
from gblend.methods.names import base_name, name_in_row
from gblend.results.comparison_table import usable_scores_of
from gblend.results.differences import Differences, plain_predictor, scores_by
from gblend.results.table import ComparisonTable
from gblend.schemas.run import RunResult


def find_baseline(baseline: MethodLike | None, rows: Sequence[str]) -> str:
    """Return the row that a method or its name stands for, or nothing for none. Its only variant counts as the method.

    >>> find_baseline("gblend-online", ["naive", "online"]), find_baseline("naive", ["naive(epochs=3)", "equal"])
    ('online', 'naive(epochs=3)')
    """
    if not baseline:
        return ""
    name = baseline if isinstance(baseline, str) else method_name(baseline)
    if name not in rows:
        with suppress(InputError):  # It may be a variant's row, or a method whose code is gone. The error follows.
            name = method_name(name)
    for name_of in (str, name_in_row, base_name):
        if found := [row for row in method_order(rows) if name_of(row) == name]:
            if len(found) > 1:
                raise InputError(f"baseline {name!r} has several variants; name one of {', '.join(map(repr, found))}")
            return found[0]
    raise InputError(
        f"baseline must be a method of the comparison ({', '.join(method_order(rows))}), got {name!r}; name one of "
        "these, or add it to --methods of `gblend compare`"
    )


def with_baseline(
    table: ComparisonTable, results: Sequence[RunResult], baseline: str, differences: Differences
) -> ComparisonTable:
    """Add the differences to a row, if one is named. ``table`` compares these results."""
    if not baseline:
        return table
    results = sorted(usable_scores_of(table.task, results), key=lambda run: (run.seed, run.fold))
    scores = {
        row.method: scores_by(
            plain_predictor, [run for run in results if run.method == row.method], split=table.split, task=table.task
        )
        for row in table.rows
    }
    found = {name: differences.between(own, scores[baseline]) for name, own in scores.items() if name != baseline}
    rows = tuple(replace(row, baseline_difference=found.get(row.method)) for row in table.rows)
    return replace(table, baseline=baseline, rows=rows)
