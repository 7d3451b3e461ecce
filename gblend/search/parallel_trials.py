"""How many trials train at the same time. Ray Tune does not see the workers of a trial, so it cannot tell."""

import logging
from collections.abc import Sequence
from dataclasses import replace

from gblend.config import ComputeConfig
from gblend.process.machine_limits import can_add_nodes, free_memory_bytes
from gblend.runs.plan import Plan
from gblend.search.search_config import SearchOptions
from gblend.workers.placement import (
    Resources,
    amounts_text,
    count_fitting_workers,
    driver_bytes_of,
    fitting_runs,
    needs_text,
    resources_of,
    without_clips,
)
from gblend.workers.resources import added_runs, cluster_nodes

logger = logging.getLogger(__name__)

SINGLE_DRIVER_BYTES = 150_000_000
"""Memory that a trial of one worker takes on the driver's node, where it has only Tune's process."""


def with_parallel_trials(
    options: SearchOptions, compute: ComputeConfig, plan: Plan, *, asked: int | None
) -> SearchOptions:
    """Return the options with the numbers of parallel runs on the connected cluster, and log the reason."""
    nodes = cluster_nodes()
    count, why = max_parallel_trials(nodes, compute, asked, plan, driver_bytes=free_memory_bytes())
    if can_add_nodes() and not (asked or compute.parallel_runs):
        why += "; the autoscaler adds the nodes of one trial, or with --max-concurrent of more"
    logger.info(why)
    on_added_nodes = added_runs(compute, [plan], requested_runs=asked)
    in_race = compute.parallel_runs or max(_count_in_memory(nodes, compute, plan), on_added_nodes)
    return replace(options, max_concurrent=count, race_runs_at_once=min(count, in_race))


def max_parallel_trials(
    nodes: Sequence[Resources],
    compute: ComputeConfig,
    asked: int | None,
    plan: Plan | None = None,
    *,
    driver_bytes: int | None = None,
) -> tuple[int, str]:
    """Return how many trials can run in parallel, and a sentence that explains the number.

    It is at least one, because `gblend.workers.resources.require_room` has refused a cluster that cannot grow to that.
    The user can ask for more. ``plan`` has runs that need as much memory as the trials, and ``driver_bytes`` is the
    free memory of the driver's node.

    >>> max_parallel_trials([{"CPU": 4.0}, {"CPU": 5.0}], ComputeConfig(workers=2), None)
    (4, '4 trials side by side: the cluster has room for 9 workers of 1 CPU, and a trial has 2')
    """
    worker = resources_of(compute)
    workers = count_fitting_workers(nodes, worker)
    why = f"the cluster has room for {workers} workers of {amounts_text(worker)}, and a trial has {compute.world_size}"
    if asked := asked or compute.parallel_runs:
        return asked, f"{_side_by_side(asked)}: {why} (as asked for)"
    count = max(1, workers // compute.world_size)
    trial_bytes = _trial_bytes(compute)
    if plan is not None and (in_memory := _count_in_memory(nodes, compute, plan)) < count:
        count = in_memory
        why = _memory_text(needs_text(memory_bytes=plan.memory_bytes, driver_bytes=trial_bytes))
    if driver_bytes is not None and (on_driver := max(1, driver_bytes // trial_bytes)) < count:
        count = on_driver
        why = _memory_text(
            f"each takes {trial_bytes / 1e9:g} GB of the {driver_bytes / 1e9:.1f} free on the driver's node"
        )
    return count, f"{_side_by_side(count)}: {why}"


def _count_in_memory(nodes: Sequence[Resources], compute: ComputeConfig, plan: Plan) -> int:
    nodes = without_clips(nodes, compute, [plan])
    return fitting_runs(nodes, compute, memory_bytes=plan.memory_bytes, driver_bytes=_trial_bytes(compute))


def _trial_bytes(compute: ComputeConfig) -> int:
    return driver_bytes_of(compute) or SINGLE_DRIVER_BYTES


def _side_by_side(count: int) -> str:
    return f"{count} trial{'s' if count > 1 else ''} side by side"


def _memory_text(reason: str) -> str:
    return f"memory limits them, because {reason}; --max-concurrent sets another number"
