"""Runs rows on Ray, and asks Ray's autoscalers which machines they would start for waiting tasks."""

import json
import os
import signal
import threading
import time

import pytest
import ray
import yaml
from ray.autoscaler._private import resource_demand_scheduler as v1
from ray.autoscaler.v2 import scheduler as v2
from ray.autoscaler.v2.instance_manager.config import NodeTypeConfig
from ray.autoscaler.v2.utils import ResourceRequestUtil
from ray.core.generated.autoscaler_pb2 import ResourceRequestByCount

from gblend.pipelines import ray_rows
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.ray_rows import (
    DeadlyRowError,
    attempt_row,
    count_attempts,
    make_rows,
    require_same_media,
    take_results,
    take_turns,
)
from gblend.process.logs import handle_log
from tests.support.paths import ROOT

SHARDS = 940
WORK_S = SHARDS * 3600.0
RESOURCES = {"m6i.xlarge": {"CPU": 4}, "c6i.4xlarge": {"CPU": 16}, "g5.12xlarge": {"CPU": 48, "GPU": 4}}
"""What AWS says of the machines in `aws.yaml`. ``ray up`` fills it in."""


@pytest.fixture
def aws() -> dict:
    """The configuration that ``ray up`` puts on the head node."""
    cluster = yaml.safe_load((ROOT / "jobs/cluster/aws.yaml").read_text())
    for name, node in cluster["available_node_types"].items():
        node["resources"] = {**RESOURCES[node["node_config"]["InstanceType"]], **node["resources"]}
        node.setdefault("max_workers", 0 if name == cluster["head_node_type"] else cluster["max_workers"])
    return cluster


def started_by_v1(cluster: dict, tasks: int) -> dict[str, int]:
    types, head = cluster["available_node_types"], cluster["head_node_type"]
    scheduler = v1.ResourceDemandScheduler(None, types, cluster["max_workers"], head, upscaling_speed=1000.0)
    nodes, _ = scheduler.get_nodes_to_launch([], {head: 1}, [{"CPU": 1.0}] * tasks, {}, [], {}, [], None)
    return nodes


def started_by_v2(cluster: dict, tasks: int) -> dict[str, int]:
    types = {
        name: NodeTypeConfig(
            name=name, min_worker_nodes=0, max_worker_nodes=node["max_workers"], resources=node["resources"]
        )
        for name, node in cluster["available_node_types"].items()
    }
    demand = ResourceRequestByCount(request=ResourceRequestUtil.make({"CPU": 1}), count=tasks)
    request = v2.SchedulingRequest(
        disable_launch_config_check=True,
        node_type_configs=types,
        max_num_nodes=cluster["max_workers"],
        resource_requests=[demand],
    )
    return {launch.instance_type: launch.count for launch in v2.ResourceDemandScheduler().schedule(request).to_launch}


def use_nodes(monkeypatch, nodes: dict[str, dict], *, free: dict) -> None:
    """Let Ray report these nodes."""
    described = [{"NodeID": name, "Alive": True, "Resources": resources} for name, resources in nodes.items()]
    monkeypatch.setattr(ray_rows.ray, "nodes", lambda: described)
    monkeypatch.setattr(ray_rows.ray, "available_resources", lambda: free)
    total = {name: sum(node.get(name, 0.0) for node in nodes.values()) for name in ("CPU", "GPU")}
    monkeypatch.setattr(ray_rows.ray, "cluster_resources", lambda: total)


@pytest.mark.parametrize("started", [started_by_v1, started_by_v2])
@pytest.mark.parametrize("labelled", [True, False])
def test_preprocessing_starts_no_gpu_machine_on_aws(aws, started, labelled, tmp_path, monkeypatch):
    """Without labels, the number of tasks alone has to keep Ray from starting GPU machines."""
    if not labelled:
        del aws["available_node_types"]["gpu"]["labels"]
    assert started(aws, SHARDS)["gpu"] > 0, "what a task for each shard would do"
    (tmp_path / "ray_bootstrap_config.yaml").write_text(json.dumps(aws))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAY_ADDRESS", "any")
    use_nodes(monkeypatch, {}, free={})
    assert started(aws, ray_rows.count_cpus(WORK_S)) == {"cpu": 16}
    assert started(aws, ray_rows.count_cpus(60.0)) == {"cpu": 1}
    nodes = {"cpu": {"CPU": 16.0}, "gpu": {"CPU": 48.0, "GPU": 4.0}}
    use_nodes(monkeypatch, nodes, free={"CPU": 60.0})
    # Four CPUs are in use, perhaps on the CPU machine.
    assert ray_rows.count_cpus(WORK_S) == 16 * 16 - (0 if labelled else 4)
    use_nodes(monkeypatch, nodes, free={})
    assert ray_rows.count_cpus(WORK_S) == 16 * 16 - (0 if labelled else 16), "the others can only be beside GPUs"


@pytest.mark.parametrize(
    ("nodes", "selector"),
    [
        ([{}, {"gblend-gpu": "yes"}], {"gblend-gpu": "!yes"}),
        ([{"gblend-gpu": "yes"}], {}),
    ],
)
def test_work_for_cpus_stays_away_from_labelled_gpu_nodes_unless_there_are_no_others(monkeypatch, nodes, selector):
    described = [{"NodeID": "a", "Alive": True, "Resources": {"CPU": 4.0}, "Labels": labels} for labels in nodes]
    monkeypatch.setattr(ray_rows.ray, "nodes", lambda: described)
    assert ray_rows.cpu_nodes_only() == selector


def sleep(row):
    time.sleep(row["seconds"])
    return row


def test_results_come_as_they_are_finished_and_closing_ends_the_tasks(ray_session):
    results = take_results(make_rows([{"seconds": 600}, *[{"seconds": 0}] * 20]).map(sleep))
    assert next(results) == {"seconds": 0}
    results.close()
    end_s = time.monotonic() + 60
    while ray.available_resources().get("CPU") != 2.0:
        assert time.monotonic() < end_s, "a task goes on"
        time.sleep(0.1)


def test_a_row_that_always_kills_its_worker_ends_with_a_problem(ray_session, tmp_path):
    attempts = count_attempts()

    def die(row):
        try:
            with attempt_row(attempts, row["name"]):
                (tmp_path / str(time.time_ns())).touch()
                os.kill(os.getpid(), signal.SIGKILL)
        except DeadlyRowError as error:
            return {"problem": str(error)}

    results = list(take_results(make_rows([{"name": "train/00007"}]).map(die)))
    assert results == [{"problem": "its worker died 4 times, probably for lack of memory"}]
    assert len(list(tmp_path.iterdir())) == 4


@pytest.mark.slow
def test_rows_wait_for_their_turn_while_the_next_step_has_no_actor(ray_session, tmp_path):
    turns, gate = take_turns(), tmp_path / "open"

    def first(row):
        (tmp_path / str(row["at"])).touch()
        ray.get(turns.wait.remote(row["at"]))
        return {**row, "is_early": not gate.exists()}

    class Late:
        def __init__(self):
            while not (tmp_path / "4").exists():  # Two CPUs allow four rows.
                time.sleep(0.1)
            time.sleep(1)
            gate.touch()

        def __call__(self, row):
            return row

    rows = make_rows([{"at": at} for at in range(12)], limits_memory=True).map(first)
    results = []
    for row in take_results(rows.map(Late, compute=ray_rows.actor_pool(1, most=1), num_cpus=0)):
        results.append(row)
        turns.set_finished.remote(len(results))
    assert len(results) == 12
    assert {row["at"] for row in results if row["is_early"]} <= {0, 1, 2, 3}


def test_a_wait_for_a_type_of_gpu_that_is_not_there_names_the_types(monkeypatch):
    resources = {"CPU": 8.0, "GPU": 8.0, "accelerator_type:T4": 1.0, "accelerator_type:A10G": 1.0}
    monkeypatch.setattr(ray_rows.ray, "cluster_resources", lambda: resources)
    monkeypatch.setattr(ray_rows.ray, "available_resources", lambda: resources)
    monkeypatch.setattr(ray_rows, "_for_workers", resources.get)
    monkeypatch.setattr(ray_rows, "can_add_nodes", lambda: True)
    monkeypatch.setattr(ray_rows, "FIRST_LINE_S", 0.0)
    done, lines = threading.Event(), []
    with handle_log(lambda record: (lines.append(record.getMessage()), done.set())):
        ray_rows._report_waits([("GPU", None)], done, ["accelerator_type:A10"])
    assert lines == [
        "waiting for a GPU of type A10: the cluster has A10G, T4; check --accelerator-type, or nodes may be starting"
    ]
    assert ray_rows._lack_of_type(["accelerator_type:A10G"]) is None


def test_media_that_change_for_all_nodes_during_a_job_are_no_fault_of_one(ray_session, tmp_path):
    for name in ("replaced", "deleted"):
        (tmp_path / name).write_bytes(b"old")
    root = MediaRoot(url=str(tmp_path))
    planned = root.digests(["replaced", "deleted", "missing"])
    (tmp_path / "replaced").write_bytes(b"new")
    (tmp_path / "deleted").unlink()
    require_same_media(count_attempts(), {root: planned})
