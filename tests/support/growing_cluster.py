"""A Ray cluster on this machine that starts empty. Its autoscaler starts simulated machines, with and without GPUs."""

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from benchmarks.shared.job import TOKEN, environment
from benchmarks.shared.processes import descendants
from gblend.ray_internals.access import LOOPBACK_ENVIRONMENT
from gblend.workers.session import ONE_MACHINE_SETTINGS, offline_head_environment
from tests.support.job_server import RAY, free_port

OBJECT_STORE_BYTES = 80 * 2**20
HEAD_TYPE = "ray.head.default"
HEAD_ID = "f" * 51 + "00000"
"""Names that Ray's provider of simulated nodes expects of the head."""

TYPES = {
    "cpu": {"resources": {"CPU": 1}, "max_workers": 2},
    "gpu": {
        "resources": {"CPU": 1, "GPU": 1, "accelerator_type:L4": 1},
        "max_workers": 1,
        "labels": {"gblend-gpu": "yes"},
    },
}
"""Machines that can be added."""


@dataclass(frozen=True, kw_only=True, slots=True)
class GrowingCluster:
    """A running cluster."""

    environment: dict[str, str]
    """Environment variables of its drivers, whose home has the file that ``ray up`` writes."""
    logs: Path
    """Ray's log files."""
    head_pid: int

    def kill_a_node(self) -> None:
        """Kill the oldest node beside the head, with all its processes."""
        raylets = [each for each in descendants(self.head_pid) if "/raylet/raylet" in each.command.split(" ")[0]]
        raylet = sorted(raylets, key=lambda each: each.born_ticks)[1]
        for process in [raylet, *descendants(raylet.pid)]:
            with suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)

    def added(self) -> list[tuple[str, int]]:
        """Return the machines that the autoscaler has decided to add: type and number, by decision."""
        decisions = re.findall(r"Adding (\d+) node\(s\) of type (\w+)", (self.logs / "monitor.log").read_text())
        return [(name, int(count)) for count, name in decisions]

    def last_added_s(self) -> float:
        """Return the time of the last such decision, in seconds since the epoch."""
        times = re.findall(r"^(\S+ \S+)\s.*Adding \d+ node\(s\)", (self.logs / "monitor.log").read_text(), re.MULTILINE)
        return datetime.fromisoformat(times[-1]).timestamp()


@contextmanager
def growing_cluster(node_types: dict = TYPES, *, may_lose_nodes: bool = False) -> Iterator[GrowingCluster]:
    """Run a cluster for the time of a ``with`` block. Only one that ``may_lose_nodes`` notices a killed node."""
    scratch = Path(tempfile.mkdtemp(prefix="gb-", dir="/tmp"))  # Short, because it is a part of the paths of sockets.
    port = free_port()
    provider = {
        "type": "external",
        "module": "tests.support.node_provider.ForkingProvider",
        "use_node_id_as_ip": True,
        "disable_node_updaters": True,
        "disable_launch_config_check": True,
        "launch_multiple": True,
        "head_node_id": HEAD_ID,
        "gcs_address": f"127.0.0.1:{port}",
    }
    store = {"object_store_memory": OBJECT_STORE_BYTES}
    types = {
        name: {**kind, "resources": {**kind["resources"], **store}, "node_config": {}, "min_workers": 0}
        for name, kind in node_types.items()
    }
    types[HEAD_TYPE] = {"resources": {"CPU": 0}, "node_config": {}, "max_workers": 0}
    unused = ("initialization_commands", "setup_commands", "head_setup_commands", "worker_setup_commands")
    unused += ("head_start_ray_commands", "worker_start_ray_commands", "cluster_synced_files", "rsync_exclude")
    cluster = {
        "cluster_name": "growing",
        "provider": provider,
        "available_node_types": types,
        "head_node_type": HEAD_TYPE,
        "max_workers": 8,
        "upscaling_speed": 10.0,
        "idle_timeout_minutes": 5,
        "auth": {},
        "docker": {},
        "file_mounts": {},
        "file_mounts_sync_continuously": False,
        "rsync_filter": [],
        **{name: [] for name in unused},
    }
    offline = offline_head_environment(scratch)
    home = Path(offline["HOME"])
    (home / "ray_bootstrap_config.yaml").write_text(json.dumps(cluster))
    settings = {
        **TOKEN,
        **ONE_MACHINE_SETTINGS,
        **LOOPBACK_ENVIRONMENT,
        "AUTOSCALER_UPDATE_INTERVAL_S": "1",
        "RAY_FAKE_CLUSTER": "1",
        "RAY_enable_autoscaler_v2": "1",
        "RAY_CLOUD_INSTANCE_ID": HEAD_ID,
        "RAY_OVERRIDE_NODE_ID_FOR_TESTING": HEAD_ID,
        # Otherwise, a machine that responds late because the cores are busy counts as lost, and another one is added.
        "RAY_health_check_failure_threshold": "10" if may_lose_nodes else "1000",
        "RAY_TMPDIR": str(scratch),
    }
    command = [RAY, "start", "--head", "--block", "--node-ip-address=127.0.0.1", f"--port={port}", "--num-cpus=0"]
    command += ["--include-dashboard=false", f"--object-store-memory={OBJECT_STORE_BYTES}", f"--temp-dir={scratch}/ray"]
    command += [f"--autoscaling-config={home}/ray_bootstrap_config.yaml"]
    with (scratch / "start.log").open("wb") as log:
        head = subprocess.Popen(
            command, env={**environment(), **offline, **settings}, stdout=log, stderr=log, start_new_session=True
        )
    try:
        deadline_s = time.monotonic() + 60
        while "Ray runtime started" not in (text := (scratch / "start.log").read_text()):
            assert head.poll() is None, text
            assert time.monotonic() < deadline_s, text
            time.sleep(0.2)
        yield GrowingCluster(
            environment={**environment(f"127.0.0.1:{port}"), **LOOPBACK_ENVIRONMENT, "HOME": str(home)},
            logs=scratch / "ray" / "session_latest" / "logs",
            head_pid=head.pid,
        )
    finally:
        for process in [*descendants(head.pid)]:
            with suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)
        head.kill()
        head.wait()
        shutil.rmtree(scratch, ignore_errors=True)
