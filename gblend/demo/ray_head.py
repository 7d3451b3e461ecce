"""A Ray head with a job server and a dashboard, for the time of the demo.

It is protected as the private cluster of `gblend.workers.session` is, and shares no port, file or setting with another
cluster. It comes from ``ray start``: on a head of ``ray.init()``, a submitted job may join any cluster of the machine.
"""

import json
import logging
import os
import shutil
import socket
import subprocess
import sys
import sysconfig
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from importlib import metadata
from pathlib import Path
from typing import Any

from gblend.demo import supervisor
from gblend.demo.ray_jobs import SUBMIT
from gblend.demo.ray_log import with_errors_of_ray
from gblend.errors import ClusterError, InputError, JobError
from gblend.process.brief_log import BRIEF_VARIABLE
from gblend.process.logs import RELAYED
from gblend.process.termination import GRACE_S, Terminated
from gblend.ray_internals.access import new_token_environment
from gblend.storage.shared_memory import remove_unused_memory
from gblend.supported import RAY_REMEDY
from gblend.workers.head_needs import quoted_python
from gblend.workers.session import (
    make_head_directory,
    memory_of_allocation,
    private_head_environment,
    warn_of_untested_ray,
)

logger = logging.getLogger(__name__)

HOST = "127.0.0.1"

ENDED = ("SUCCEEDED", "FAILED", "STOPPED")

POLL_S = 0.5

START_FLAGS = (
    "--head",
    "--include-dashboard=true",
    f"--dashboard-host={HOST}",
    # The system chooses these ports. Ray's defaults may be those of another cluster.
    "--port=0",
    "--dashboard-agent-listen-port=0",
    "--min-worker-port=0",
    "--max-worker-port=0",
    # Processes without work here: one adds nodes, the other copies the logs of workers to drivers.
    "--no-monitor",
    "--include-log-monitor=false",
)


@dataclass(frozen=True, kw_only=True, slots=True)
class RayHead:
    """A running head."""

    address: str
    """URL of its job server and dashboard."""
    token_file: Path
    """File with the token, which only the user can read."""
    environment: dict[str, str] = field(repr=False)
    """Environment of its clients."""
    is_brief: bool
    """Whether its jobs print only their progress, warnings and results."""

    def submit(self, command: Sequence[str]) -> None:
        """Run a command with ``ray job submit``, and log its output. Raise `JobError` unless it succeeds."""
        earlier, title = self._jobs(), " ".join(command[:2])
        flags = [f"--runtime-env-json={json.dumps(quoted_python())}"] if quoted_python() else []
        line = [*SUBMIT[:-1], *flags, SUBMIT[-1], *command]
        client = subprocess.run(line, env=self.environment, capture_output=True, errors="replace")
        if client.returncode != 0:
            raise ClusterError(f"`{title}` could not be submitted: {_last_line(client.stdout + client.stderr)}")
        name = next(name for name in self._jobs() if name not in earlier)
        try:
            job = self._follow(name)
        except (KeyboardInterrupt, Terminated):
            self._stop(name)
            raise
        if job["status"] != "SUCCEEDED":
            raise JobError(f"`{title}` has the status {job['status']}: {_last_line(job['message'])}")

    def _follow(self, name: str) -> dict[str, Any]:
        """Log the lines of a job until it ends, and return its details."""
        shown = 0
        while True:
            time.sleep(POLL_S)
            job = self._request("GET", name)
            text = "" if job["status"] == "PENDING" else self._request("GET", f"{name}/logs")["logs"]
            if self.is_brief:
                text = _after_preamble(text, name, has_failed=job["status"] == "FAILED")
            complete = len(text) if job["status"] in ENDED else text.rfind("\n") + 1
            for line in text[shown:complete].splitlines():
                logging.getLogger(RELAYED).info(line)
            shown = complete
            if job["status"] in ENDED:
                return job

    def _stop(self, name: str) -> None:
        """Stop a job, and wait for it to save its work."""
        deadline_s = time.monotonic() + GRACE_S
        try:
            self._request("POST", f"{name}/stop")
            while self._request("GET", name)["status"] == "RUNNING" and time.monotonic() < deadline_s:
                time.sleep(POLL_S)
        except ClusterError as error:  # It must not replace the reason for the stop.
            logger.warning(f"the job will continue from its last save: {error}")

    def _jobs(self) -> list[str]:
        """Return the ids of the submitted jobs, the oldest first."""
        jobs = [job for job in self._request("GET", "") if job["submission_id"]]
        return [job["submission_id"] for job in sorted(jobs, key=lambda job: job["start_time"])]

    def _request(self, method: str, path: str) -> Any:
        """Call Ray's REST API for jobs. Its Python client would take address and token from this process."""
        headers = {"Authorization": f"Bearer {self.environment['RAY_AUTH_TOKEN']}"}
        request = urllib.request.Request(f"{self.address}/api/jobs/{path}", headers=headers, method=method)
        try:
            with _open_directly(request) as response:
                return json.load(response)
        except OSError as error:
            raise ClusterError(
                f"the job server at {self.address} does not respond ({error}); the same command continues"
            ) from error


@contextmanager
def start_head(*, num_cpus: int, is_brief: bool = False) -> Iterator[RayHead]:
    """Run a head during a ``with`` block. Afterwards, none of its processes and files is left."""
    warn_of_untested_ray(metadata.version("ray"))
    with ExitStack() as stack:
        scratch, directory = make_head_directory()
        stack.callback(scratch.remove)
        stack.enter_context(with_errors_of_ray(Path(directory)))
        stack.callback(remove_unused_memory)  # A job that is killed leaves its clips there.
        # The dashboard would query whatever listens on port 9090. This port refuses, as on a host without Prometheus.
        no_prometheus = stack.enter_context(socket.socket())
        no_prometheus.bind((HOST, 0))
        port = free_port()
        address = f"http://{HOST}:{port}"
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("RAY_")},
            **private_head_environment(scratch.path),
            **new_token_environment(),
            # A proxy must not get the token.
            **dict.fromkeys(("no_proxy", "NO_PROXY", "no_grpc_proxy"), f"{HOST},localhost"),
            **({BRIEF_VARIABLE: "1"} if is_brief else {}),
            "PATH": _path_with_scripts(),
            "PYTHONUNBUFFERED": "1",
            "TMPDIR": scratch.path,
            "RAY_API_SERVER_ADDRESS": address,
            "RAY_GRAFANA_HOST": "DISABLED",
            "RAY_PROMETHEUS_HOST": f"http://{HOST}:{no_prometheus.getsockname()[1]}",
            "RAY_JOB_STOP_WAIT_TIME_S": f"{GRACE_S:.0f}",
        }
        ports = {"dashboard_port": port, "ray_client_server_port": free_port()}
        options = {"num_cpus": num_cpus, **ports, "temp_dir": directory, **memory_of_allocation()}
        flags = [f"--{name.strip('_').replace('_', '-')}={value}" for name, value in options.items()]
        log, token_file = Path(scratch.path, "start.log"), Path(scratch.path, "token")
        token_file.write_text(f"{environment['RAY_AUTH_TOKEN']}\n")
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", supervisor.__name__, "ray", "start", *START_FLAGS, *flags],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stack.enter_context(log.open("w")),
            start_new_session=True,
        )
        stack.callback(supervisor.kill_session, process.pid)  # In case the supervisor itself was killed.
        stack.callback(process.communicate)
        assert process.stdout is not None
        if process.stdout.readline().strip() != b"0":
            raise ClusterError(f"cannot start a Ray head: {_last_line(log.read_text(errors='replace'))}")
        require_token_check(address)
        yield RayHead(address=address, token_file=token_file, environment=environment, is_brief=is_brief)


def require_token_check(address: str) -> None:
    """Raise `ClusterError` unless the job server at this URL refuses a request without a token."""
    try:
        _open_directly(urllib.request.Request(f"{address}/api/jobs/")).close()
    except OSError as error:
        if isinstance(error, urllib.error.HTTPError) and error.code in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            return
        raise ClusterError(f"cannot start a Ray head: its job server does not respond ({error})") from error
    raise ClusterError(f"the job server of Ray {metadata.version('ray')} does not ask for its token; {RAY_REMEDY}")


def _open_directly(request: urllib.request.Request) -> Any:
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60)


def free_port() -> int:
    """Return a port on which nothing listens now."""
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return probe.getsockname()[1]


def _path_with_scripts() -> str:
    """Return a ``PATH`` with the commands of this Python, whose virtual environment may not be active."""
    path = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    for name in ("ray", "gblend"):
        if shutil.which(name, path=path) is None:
            raise InputError(f"the command {name} is neither beside {sys.executable} nor on PATH; add its directory")
    return path


def _after_preamble(log: str, name: str, *, has_failed: bool) -> str:
    r"""Return what a job itself has printed. Ray's own lines come first, and end with one that has the job's id.

    Without that line, the job has not started, and the log matters only if it tells why.

    >>> _after_preamble("setting up\nentrypoint of job_1: echo done\ndone\n", "job_1", has_failed=False)
    'done\n'
    >>> [_after_preamble("setting up\n", "job_1", has_failed=has_failed) for has_failed in (False, True)]
    ['', 'setting up\n']
    """
    _, found, rest = log.partition(name)
    return log if has_failed and not found else rest.partition("\n")[2]


def _last_line(text: str | None) -> str:
    return (text or "").strip().rpartition("\n")[2] or "Ray gives no reason"
