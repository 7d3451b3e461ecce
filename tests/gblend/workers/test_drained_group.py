"""A group that waits for its next task while the cloud announces the end of its node."""

import subprocess
import sys
import time
from dataclasses import dataclass

import pytest
import ray

from benchmarks.shared.job import environment
from benchmarks.shared.nodes import simulated_nodes
from gblend.config import ComputeConfig
from gblend.networks import distributed
from gblend.process.logs import redirect_log
from gblend.ray_internals.access import LOOPBACK_ENVIRONMENT
from gblend.workers.ray_group import RayGroup
from gblend.workers.session import connect
from gblend.workers.worker_log import listen_to_workers
from tests.support.job_server import RAY
from tests.support.ray_worker import FORKING_NODES

WORKERS = 4
"""With fewer, the calls of dead and of new workers leave a thread of the relay free."""


@dataclass(frozen=True, kw_only=True)
class Where:
    """A task that returns its node and the size of its group."""

    title: str = "where"

    def work(self, process):
        return f"{ray.get_runtime_context().get_node_id()} {distributed.world_size()}"


def wait_until(is_reached):
    while not is_reached():
        time.sleep(0.1)


def drive(storage):
    """Print where a group works, when it waits for a node, and where it works then."""
    compute = ComputeConfig(workers=WORKERS, restarts=0)  # So only Ray Train can replace its workers.
    lines = []
    with connect(), listen_to_workers(compute) as listener:
        group = RayGroup("", compute=compute, listener=listener, storage=storage)
        group.start()
        print(group.run(Where(), print), flush=True)
        with redirect_log(lines.append):
            wait_until(lambda: lines)
        print(lines[0], flush=True)
        wait_until(lambda: listener.workers)
        time.sleep(5)  # All new workers have asked for a task.
        print(group.run(Where(), print), flush=True)
        group.stop()


@pytest.mark.release
@pytest.mark.timeout(300)
def test_an_idle_group_of_four_works_on_after_ray_train_has_replaced_its_workers(tmp_path, monkeypatch):
    for name, value in LOOPBACK_ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    with simulated_nodes(1, head_cpus=0, program=FORKING_NODES) as nodes:
        spot = nodes.add(num_cpus=WORKERS)
        # The simulated nodes turn the watcher off, which is on in a real cluster.
        variables = {**environment(nodes.address), "RAY_TRAIN_ENABLE_PREEMPTION_WATCHER": "1"}
        program = f"from tests.gblend.workers.test_drained_group import drive; drive({str(tmp_path)!r})"
        driver = subprocess.Popen([sys.executable, "-c", program], env=variables, stdout=subprocess.PIPE, text=True)
        try:
            node, _ = driver.stdout.readline().split()
            notice = "--reason DRAIN_NODE_REASON_PREEMPTION --reason-message spot --deadline-remaining-seconds 10"
            drain = [RAY, "drain-node", "--address", nodes.address, "--node-id", node, *notice.split()]
            subprocess.run(drain, env=variables, check=True)
            assert driver.stdout.readline().startswith("no workers yet")
            nodes.kill(spot)
            nodes.add(num_cpus=WORKERS)
            new_node, workers = driver.stdout.readline().split()
            assert driver.wait() == 0
        finally:
            driver.kill()
            driver.communicate()
    assert new_node != node
    assert int(workers) == WORKERS
