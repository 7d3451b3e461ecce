"""An elastic group asks for a number of workers that Ray's autoscaler does not drop."""

from hypothesis import given, strategies as st
from ray.autoscaler.v2.instance_manager.config import NodeTypeConfig
from ray.autoscaler.v2.scheduler import ResourceDemandScheduler, SchedulingRequest
from ray.autoscaler.v2.utils import ResourceRequestUtil
from ray.core.generated.autoscaler_pb2 import ClusterResourceConstraint, ResourceRequestByCount

from gblend.config import ComputeConfig
from gblend.process.machine_limits import NodeTypes
from gblend.workers.placement import count_workers_at_limit, resources_of
from tests.support.cases import examples

GPUS = st.sampled_from([{}, {"GPU": 1, "accelerator_type:L4": 1}, {"GPU": 4, "accelerator_type:A10G": 1}])
TYPES = st.builds(
    lambda cpus, gpus, most: {"resources": {"CPU": cpus, **gpus}, "max_workers": most},
    st.sampled_from([2, 4, 12]),
    GPUS,
    st.integers(0, 3),
)
WORKERS = st.builds(
    lambda cpus, gpus: resources_of(ComputeConfig(cpus_per_worker=cpus, **gpus)),
    st.sampled_from([1.0, 3.0]),
    st.sampled_from([{}, {"gpus_per_worker": 1.0}, {"gpus_per_worker": 1.0, "accelerator_type": "L4"}]),
)


def is_met(count, worker, types, most_nodes):
    """Ask the scheduler of the autoscaler, on an empty cluster."""
    known = {
        name: NodeTypeConfig(
            name=name, resources=each["resources"], min_worker_nodes=0, max_worker_nodes=each["max_workers"]
        )
        for name, each in types.items()
    }
    wanted = ResourceRequestByCount(request=ResourceRequestUtil.make(worker), count=count)
    request = SchedulingRequest(
        disable_launch_config_check=True,
        node_type_configs=known,
        max_num_nodes=most_nodes,
        cluster_resource_constraints=[ClusterResourceConstraint(resource_requests=[wanted])],
    )
    return not ResourceDemandScheduler().schedule(request).infeasible_cluster_resource_constraints


@examples(100)
@given(types=st.lists(TYPES, min_size=1, max_size=3), most_nodes=st.integers(1, 9), worker=WORKERS)
def test_the_autoscaler_meets_a_request_at_the_limit(types, most_nodes, worker):
    types = {f"type{at}": each for at, each in enumerate(types)}
    cluster = {"head_node_type": "head", "available_node_types": {"head": {}, **types}, "max_workers": most_nodes}
    limit = count_workers_at_limit(NodeTypes.of(cluster), worker)
    assert limit == 0 or is_met(limit, worker, types, most_nodes)
    if len(types) == 1 or most_nodes >= sum(each["max_workers"] for each in types.values()):
        assert not is_met(limit + 1, worker, types, most_nodes)
