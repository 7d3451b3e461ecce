"""Starts a Ray cluster of simulated nodes on this machine.

    python -m benchmarks.nodes COUNT

The script prints the address of the cluster. Every line of its standard input adds a node, with Ray's options for it if
the line is a JSON object. The end of the input stops the cluster. `simulated_nodes` does the same for Python code.

The driver of a job runs on the head node. Tests never kill this node, because that would be the same as killing the
driver. By default, every node has one CPU and so works on one shard at a time.
"""

import argparse
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

from benchmarks.shared.job import ROOT, TOKEN, environment
from benchmarks.shared.processes import Process, descendants, read_process
from gblend.workers.session import ONE_MACHINE_SETTINGS, offline_head_environment

OBJECT_STORE_BYTES = 100 * 2**20
"""Object store of a node. By default, every simulated node would reserve a share of the whole machine's memory."""

NODE_START_S = 60.0

SETTINGS = {"RAY_health_check_period_ms": "500"}
"""A killed node is noticed after five checks. By default, that takes 15 seconds."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Nodes:
    """A running cluster of simulated nodes."""

    address: str
    """Value of RAY_ADDRESS for a driver."""
    cluster_pid: int
    """Process id of this script, the ancestor of all nodes."""
    commands: IO[str]
    """Standard input of this script."""
    replies: IO[str]
    """Its standard output, which gets a line when a node has joined."""

    def raylets(self) -> list[Process]:
        """Return the raylet of every running node, the head node first."""
        raylets = [
            process for process in descendants(self.cluster_pid) if "/raylet/raylet" in process.command.split(" ")[0]
        ]
        return sorted(raylets, key=lambda process: process.born_ticks)

    def kill(self, raylet: Process) -> None:
        """Kill a node as a power cut does: its raylet and all processes below it at once."""
        for process in [raylet, *descendants(raylet.pid)]:
            with suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)

    def grow(self, count: int) -> None:
        """Add nodes until ``count`` of them run."""
        while len(self.raylets()) < count:
            self.add()

    def add(self, **options: Any) -> Process:
        """Add a node with options of Ray such as ``num_gpus``, and return its raylet."""
        before = {raylet.pid for raylet in self.raylets()}
        self.commands.write(f"{json.dumps(options)}\n")
        self.commands.flush()
        if not select.select([self.replies], [], [], NODE_START_S)[0] or not self.replies.readline():
            raise RuntimeError(f"a simulated node did not start within {NODE_START_S:g} s")
        return next(raylet for raylet in self.raylets() if raylet.pid not in before)


@contextmanager
def simulated_nodes(
    count: int,
    *,
    temporary: Path | None = None,
    root: str = ROOT,
    head_cpus: int = 1,
    program: tuple[str, ...] = ("-m", "benchmarks.shared.nodes"),
) -> Iterator[Nodes]:
    """Run a cluster of ``count`` nodes during a ``with`` block.

    ``temporary`` is TMPDIR of its workers, and ``root`` the checkout whose code they run. ``program`` has Python's
    arguments for a program that calls `main`.
    """
    # The path is short, because it is a part of the paths of Ray's sockets, whose length is limited. Every cluster has
    # its own directory, because Ray stores the address of the newest cluster there.
    scratch = tempfile.mkdtemp(prefix="gbn-", dir="/tmp")
    options = [] if head_cpus == 1 else ["--head-cpus", str(head_cpus)]  # An older checkout lacks the flag.
    process = subprocess.Popen(
        [sys.executable, *program, str(count), *options],
        env={
            **environment(root=root),
            **TOKEN,
            **ONE_MACHINE_SETTINGS,
            **SETTINGS,
            "RAY_TMPDIR": scratch,
            **({"TMPDIR": str(temporary)} if temporary else {}),
        },
        cwd=root,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        start_new_session=True,
    )
    try:
        assert process.stdout is not None
        address = process.stdout.readline().strip()
        if not address:
            raise RuntimeError(f"a cluster of {count} simulated nodes did not start")
        assert process.stdin is not None
        yield Nodes(address=address, cluster_pid=process.pid, commands=process.stdin, replies=process.stdout)
    finally:
        assert process.stdin is not None
        process.stdin.close()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            for node_process in [*descendants(process.pid), *filter(None, [read_process(process.pid)])]:
                with suppress(ProcessLookupError):
                    os.kill(node_process.pid, signal.SIGKILL)
            process.wait()
        shutil.rmtree(scratch, ignore_errors=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.nodes", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("count", type=int, help="number of nodes")
    parser.add_argument("--head-cpus", type=int, default=1)
    args = parser.parse_args()
    from ray.cluster_utils import Cluster

    settings = {"num_cpus": args.head_cpus, "object_store_memory": OBJECT_STORE_BYTES, "include_dashboard": False}
    with tempfile.TemporaryDirectory(dir=os.environ.get("RAY_TMPDIR")) as scratch:
        os.environ.update(offline_head_environment(scratch))
        cluster = Cluster(initialize_head=True, head_node_args=settings)
        for _ in range(args.count - 1):
            cluster.add_node(num_cpus=1, object_store_memory=OBJECT_STORE_BYTES)
        print(cluster.address, flush=True)
        for line in sys.stdin:
            options = json.loads(line) if line.startswith("{") else {}
            cluster.add_node(**{"num_cpus": 1, "object_store_memory": OBJECT_STORE_BYTES, **options})
            print("joined", flush=True)
        cluster.shutdown()


if __name__ == "__main__":
    main()
