"""The note on runs whose stack damps its heads by a common factor (``stack_sum``)."""

from collections.abc import Iterable

from gblend.schemas.run import STACK, RunResult


def factor_notes(results: Iterable[RunResult]) -> list[str]:
    """Return a note with the factors of the stacks of some runs, if any of them rounds to less than 1."""
    by_run = [result.predictions.stack_factors.values() for result in results if result.predictions]
    damped = [below for factors in by_run if (below := [each for each in factors if round(each, 2) < 1])]
    if not damped:
        return []
    extremes = (min(map(min, damped)), max(map(max, damped)))
    factors = " to ".join(dict.fromkeys(f"{factor:.2f}" for factor in extremes))
    subject = "The heads" if len(by_run) == 1 else f"In {len(damped)} of {len(by_run)} runs with a stack, the heads"
    return [f"{subject} are overconfident on the holdout clips, so {STACK} multiplies its weights by {factors}."]


def stack_notes(results: Iterable[RunResult]) -> list[str]:
    """Return the `factor_notes` of the runs that are scored by their stack."""
    return factor_notes(result for result in results if result.primary == STACK)
