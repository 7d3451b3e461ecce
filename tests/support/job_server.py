"""A cluster as the README starts it: `ray start` of a head and of a second node, jobs by `ray job submit`, each a
process of its own.
"""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from benchmarks.shared.processes import descendants
from gblend.demo.ray_head import free_port
from gblend.ray_internals.access import LOOPBACK_ENVIRONMENT, new_token_environment
from gblend.workers.session import ONE_MACHINE_SETTINGS, offline_head_environment
from tests.support import ray_worker
from tests.support.paths import ROOT

RAY = str(Path(sys.executable).with_name("ray"))

WITHOUT_CLIENT = """
from ray._private.node import Node
from ray.scripts.scripts import main
Node.start_ray_client_server = lambda node: None
main()
"""
"""The command `ray` without the server of Ray Client, which ends a head of Ray 2.55 that takes 30 s to start."""


@dataclass(frozen=True, kw_only=True, slots=True)
class JobServer:
    """Where jobs are submitted."""

    address: str
    """Of its head, for clients."""
    environment: dict[str, str]
    """Of its clients."""
    replace_node: Callable[[], None]
    """Kills all processes of the second node, and starts another node."""

    def submit(self, *command: str, cwd: Path = ROOT, **options) -> subprocess.Popen[str]:
        """`ray job submit` of a Python command, with the files below ``cwd``; it prints what the job prints."""
        line = [RAY, "job", "submit", f"--address={self.address}", "--working-dir=.", "--", sys.executable, *command]
        return subprocess.Popen(line, cwd=cwd, env=self.environment, text=True, **options)

    def ended(self, *command: str, cwd: Path = ROOT) -> subprocess.CompletedProcess[str]:
        """A job that was submitted, when it has ended."""
        client = self.submit(*command, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        logged, errors = client.communicate()
        return subprocess.CompletedProcess(client.args, client.returncode, logged, errors)

    def as_typed(self, *words: str) -> subprocess.CompletedProcess[str]:
        """`ray job submit` with these arguments in the checkout, when it has ended."""
        line = [RAY, "job", "submit", f"--address={self.address}", *words]
        return subprocess.run(line, cwd=ROOT, env=self.environment, capture_output=True, text=True, check=False)

    def done(self, line: str) -> str:
        """What a submitted job prints that ends well."""
        ended = self.ended("-m", *line.split())
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return ended.stdout


def responds(url: str, token: str) -> bool:
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    try:
        with urllib.request.urlopen(request, timeout=10):
            return True
    except OSError:
        return False


def kill(node: subprocess.Popen) -> None:
    """Asked to end, `ray start --block` takes half a minute to take leave of its parts."""
    for process in descendants(node.pid) if node.poll() is None else ():
        with suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)
    node.kill()
    node.wait()


def cluster_of_two() -> AbstractContextManager[JobServer]:
    """Two nodes of one core each."""
    return _cluster(lambda folder: [sys.executable, "-P", ray_worker.__file__, "start", folder, "--num-cpus=1"])


def plain_cluster_of_two() -> AbstractContextManager[JobServer]:
    """The same without forked workers, which need pytest and private names of the pinned Ray."""
    # uv compiles nothing. If each process of the dashboard had to, they would miss Ray's time limit on a busy machine.
    variables = {"PYTHONDONTWRITEBYTECODE": ""}
    return _cluster(
        lambda _: [sys.executable, "-P", "-c", WITHOUT_CLIENT, "start", "--num-cpus=1"], variables=variables
    )


def stock_cluster(python: Path, variables: Mapping[str, str]) -> AbstractContextManager[JobServer]:
    """One node of two cores, from an environment without gblend."""
    paths = [folder for folder in os.environ["PATH"].split(os.pathsep) if not Path(folder, "gblend").is_file()]
    variables = {"PATH": os.pathsep.join([str(python.parent), *paths]), "PYTHONPATH": "", **variables}
    line = [str(python), "-P", "-m", "ray.scripts.scripts", "start", "--num-cpus=2"]
    return _cluster(lambda _: line, variables=LOOPBACK_ENVIRONMENT | variables, has_second_node=False)


@contextmanager
def _cluster(
    command: Callable[[str], Sequence[str]], *, variables: Mapping[str, str] = {}, has_second_node: bool = True
) -> Iterator[JobServer]:
    """``command`` returns `ray start` for a node, and gets the name of a folder for it."""
    with (
        tempfile.TemporaryDirectory(prefix="gb-", dir="/tmp", ignore_cleanup_errors=True) as scratch,
        socket.socket() as no_prometheus,
    ):
        environment = {k: v for k, v in os.environ.items() if k != "RAY_ADDRESS"}
        environment |= new_token_environment() | ONE_MACHINE_SETTINGS | offline_head_environment(scratch)
        # The dashboard would query whatever listens on port 9090. This port refuses, as on a host without Prometheus.
        no_prometheus.bind(("127.0.0.1", 0))
        environment["RAY_PROMETHEUS_HOST"] = f"http://127.0.0.1:{no_prometheus.getsockname()[1]}"
        dashboard, port = free_port(), free_port()
        nodes: list[subprocess.Popen] = []

        def start(*arguments: str) -> None:
            line = [*command(f"{scratch}/program-{len(nodes)}")]
            line += ["--block", "--object-store-memory=200000000", *arguments]
            # A node empties the directory of uploaded packages when it starts: two on a host must not share it.
            line += [f"--dashboard-agent-listen-port={free_port()}", f"--temp-dir={scratch}/{len(nodes)}"]
            # Processes that only cost time here: one adds nodes, the other copies the output of workers to drivers.
            line += ["--no-monitor", "--include-log-monitor=false"]
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            nodes.append(subprocess.Popen(line, env={**environment, **variables}, start_new_session=True, **quiet))

        def replace_node() -> None:
            kill(nodes[-1])
            start(f"--address=127.0.0.1:{port}")

        try:
            start("--head", f"--port={port}", "--include-dashboard=true", f"--dashboard-port={dashboard}")
            deadline = time.monotonic() + 120
            while not responds(f"http://127.0.0.1:{dashboard}/api/jobs/", environment["RAY_AUTH_TOKEN"]):
                assert nodes[0].poll() is None, "ray start --head ended by itself"
                assert time.monotonic() < deadline, "the job server did not come up"
                time.sleep(0.2)
            if has_second_node:
                start(f"--address=127.0.0.1:{port}")
            # The first job waits for it: asking the cluster from here would cost another process.
            yield JobServer(address=f"http://127.0.0.1:{dashboard}", environment=environment, replace_node=replace_node)
        finally:
            for node in nodes:
                kill(node)
