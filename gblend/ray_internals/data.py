"""Settings of Ray Data that older versions of Ray lack, or with which they fail."""

import inspect
import logging
from functools import cache
from importlib import import_module
from typing import Any

from gblend.ray_internals.names import find
from gblend.supported import minor_version

NOISY_LOGGERS = ("ray.data._internal.progress", "ray.data._internal.execution.resource_manager")
"""They warn that progress bars are off, and in Ray 2.55 that the object store has its default size."""

LOG_LEVELS = {"ray.data": logging.WARNING, **dict.fromkeys(NOISY_LOGGERS, logging.ERROR)}
"""For a process that executes datasets. Ray Data would log several lines for each, and gblend shows the progress."""

SPARE_RULE = "ray.data._internal.cluster_autoscaler.rate_based_cluster_autoscaler:select_over_utilized_shapes"
"""Since Ray 2.61, it requests one more task or actor of each shape of resources that fills half of its nodes."""

AUTOSCALER_FACTORY = "ray.data._internal.execution.streaming_executor:create_cluster_autoscaler"
"""Makes the object that sends the requests of one dataset."""

NO_SPARE_NODES = "gblend.no_spare_nodes"
"""Key in the ``DataContext`` of the datasets for which `SPARE_RULE` is off."""


def request_no_spare_nodes(context: Any) -> None:
    """Keep the dataset with this ``DataContext`` from asking the autoscaler for nodes that it will not use.

    `SPARE_RULE` ignores the limits of pools and datasets. Below the cluster's limit, a node then idles for the whole
    job. At the limit, the autoscaler drops the whole request, also the nodes that it could add. Ray Data's requests by
    throughput stay, and other datasets of the process keep the rule.
    """
    if find(SPARE_RULE) is not None and find(AUTOSCALER_FACTORY) is not None:
        _wrap_autoscaler_factory()
        context.set_config(NO_SPARE_NODES, True)


@cache
def _wrap_autoscaler_factory() -> None:
    module, _, name = AUTOSCALER_FACTORY.partition(":")
    create = find(AUTOSCALER_FACTORY)

    def create_without_spare_rule(*arguments: Any, **options: Any) -> Any:
        from ray.data import DataContext

        autoscaler = create(*arguments, **options)
        contexts = [each for each in (*arguments, *options.values()) if isinstance(each, DataContext)]
        if any(context.get_config(NO_SPARE_NODES) for context in contexts):
            # Only the rule reads this view of the nodes, and it selects no shape if the view is empty.
            autoscaler._get_node_resources = dict
        return autoscaler

    setattr(import_module(module), name, create_without_spare_rule)


def reserve_nothing(context: Any) -> None:
    """Keep the steps of a dataset with this ``DataContext`` from reserving shares of the cluster."""
    context.op_resource_reservation_enabled = False
    if _is_ray_2_55():
        # Its policy for these shares raises an AttributeError if there are none. The others limit the number of tasks.
        policies = import_module("ray.data._internal.execution.backpressure_policy")
        failing = policies.ResourceBudgetBackpressurePolicy
        kept = [policy for policy in policies.ENABLED_BACKPRESSURE_POLICIES if policy is not failing]
        context.set_config(policies.ENABLED_BACKPRESSURE_POLICIES_CONFIG_KEY, kept)


def request_cpu_nodes(context: Any, label_selector: dict[str, str]) -> None:
    """Let Ray Data ask the autoscaler only for nodes with these labels, for a dataset whose steps need no GPU.

    Each step needs the selector too, because Ray 2.55 has none for a whole dataset.
    """
    options = context.execution_options
    if _is_ray_2_55():
        options.resource_limits = options.resource_limits.copy(gpu=0)
    else:
        options.label_selector = label_selector


def concurrency_options(calls: int) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the options of an ``ActorPoolStrategy``, and of its step, for actors that take several calls at a time.

    Before 2.59, Ray has only the option of the step, which later versions deprecate.
    """
    from ray.data import ActorPoolStrategy

    of_pool: dict[str, Any] = {"enable_true_multi_threading": True}
    if "max_concurrent_calls_per_actor" in inspect.signature(ActorPoolStrategy).parameters:
        return {**of_pool, "max_concurrent_calls_per_actor": calls}, {}
    return of_pool, {"max_concurrency": calls}


def requests_gpu_type() -> bool:
    """Whether Ray Data names the type of GPU when it asks the autoscaler for more machines."""
    import ray

    return minor_version(ray.__version__) >= (2, 61)


def _is_ray_2_55() -> bool:
    import ray

    return minor_version(ray.__version__) == (2, 55)
