"""From a second, compiled rehearsal of one method to what compiling would save. Nothing here trains."""

import math
from collections.abc import Mapping
from dataclasses import replace

from gblend.dry_run.task import DATA_LIMIT, ProjectedRun
from gblend.errors import JobError

UNIT_ROUNDOFF = {"bf16": 2.0**-8, "fp32": 2.0**-11}
"""Largest relative error of one rounding. In fp32, cuDNN rounds the inputs of convolutions to TF32."""

ROUNDINGS_PER_CONVOLUTION = 3
"""Those of the convolution, its BatchNorm and the residual sum. Compiled code fuses layers, and so omits some."""


def loss_tolerance_nats(eager_nats: float, *, precision: str, convolutions: int) -> float:
    """Return how far rounding may move a loss.

    Independent errors add up as a random walk, so the logits have a relative error of the unit roundoff times the root
    of the number of roundings. A cross-entropy moves as far as its logits, whose size is that of the loss, or about 1
    where the loss is smaller.

    >>> round(loss_tolerance_nats(6.0, precision="bf16", convolutions=48), 3)
    0.281
    """
    return UNIT_ROUNDOFF[precision] * math.sqrt(ROUNDINGS_PER_CONVOLUTION * convolutions) * max(1.0, abs(eager_nats))


def require_eager_losses(eager: ProjectedRun, compiled: ProjectedRun, *, precision: str) -> None:
    """Raise `JobError` unless both rehearsals began with the same losses. Their first steps have the same clips."""
    for head, expected in eager.first_losses_nats.items():
        actual = compiled.first_losses_nats.get(head, math.nan)
        tolerance = loss_tolerance_nats(expected, precision=precision, convolutions=eager.convolutions)
        if not abs(actual - expected) <= tolerance:
            raise JobError(
                f"in the first step, the loss of {head} is {actual:.4g}, but {expected:.4g} without compiling, and "
                f"rounding explains at most {tolerance:.2g}"
            )


def with_compiled_steps(
    results: Mapping[str, ProjectedRun], method: str, compiled: ProjectedRun
) -> dict[str, ProjectedRun]:
    """Return the projections of all methods, with the steps as much faster as those of the ``compiled`` method.

    Another method that waits for data gains nothing. Measurements, saves and the refit are not compiled.
    """
    ratio = _steps_s(compiled) / _steps_s(results[method])
    changed = {}
    for name, result in results.items():
        is_waiting = name != method and (result.estimate.waiting_fraction or 0.0) >= DATA_LIMIT
        saved = 0.0 if is_waiting else 1.0 - ratio
        costs = {run: replace(cost, seconds=cost.seconds - saved * cost.steps_s) for run, cost in result.costs.items()}
        changed[name] = replace(result, costs=costs, compile_s=compiled.compile_s if name == method else 0.0)
    return changed


def _steps_s(result: ProjectedRun) -> float:
    return sum(cost.steps_s for cost in result.costs.values())
