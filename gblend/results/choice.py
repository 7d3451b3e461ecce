"""Which method a comparison recommends. Only val decides, so the score on test does not flatter the choice."""

import math

from gblend.methods import modality_of_row
from gblend.results.paired_interval import ROUNDING
from gblend.results.table import ComparisonTable, MethodRow


def best_method(table: ComparisonTable) -> str | None:
    """Return the cheapest method within one standard error of the best on val. None if none has a score there.

    That is the one-standard-error rule (Breiman et al., 1984): on small datasets, better models rarely lead by a whole
    95 % interval. Of equal cost, a unimodal model comes first, because it needs no other sensors, and then the better.
    """

    def is_near(row: MethodRow) -> bool:
        gap = row.val_difference
        return gap is not None and -gap.mean <= (gap.standard_error or 0.0) + ROUNDING

    def rank(row: MethodRow) -> tuple[float, bool, float]:
        gap = row.val_difference.mean if row.val_difference else 0.0
        return round(row.training.cost, 6), not modality_of_row(row.method), -gap

    near = [row for row in table.rows if row.method == table.best_on_val or is_near(row)]
    return min(near, key=rank).method if near else None


def best_joint_method(table: ComparisonTable) -> str | None:
    """Return `best_method` or, if that is a single modality, the joint method with the highest mean score on val."""
    method = best_method(table)
    if method is not None and not modality_of_row(method):
        return method
    joint = [row for row in table.rows if not modality_of_row(row.method) and math.isfinite(row.val_score)]
    return max(joint, key=lambda row: row.val_score).method if joint else None
