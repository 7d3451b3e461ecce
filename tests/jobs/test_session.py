import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
from contextlib import nullcontext
from typing import Any

import pytest
import ray
from ray.exceptions import AuthenticationError

from gblend.process.termination import stop_on_sigterm
from gblend.workers.session import connect
from tests.support.paths import ROOT


@pytest.fixture
def init(monkeypatch) -> dict[str, Any]:
    """What `ray.init` was called with, instead of a cluster, and the number of threads that its processes inherit.

    It raises the exception under ``raises``.
    """
    called: dict[str, Any] = {}

    def fake(**arguments: Any) -> None:
        called.update(arguments, threads=os.environ.get("OMP_NUM_THREADS"))
        if "raises" in called:
            raise called["raises"]

    monkeypatch.setattr(ray, "init", fake)
    # Other tests may have connected this process to a cluster, whose token it must keep.
    monkeypatch.setattr("gblend.workers.session.private_access", nullcontext)
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "shutdown", lambda: None)
    for name in ("RAY_ADDRESS", "RAY_AUTH_MODE", "OMP_NUM_THREADS", "RAY_JOB_CONFIG_JSON_ENV_VAR"):
        monkeypatch.setenv(name, "")  # so that it is put back
        monkeypatch.delenv(name)
    return called


def test_only_the_processes_of_a_private_cluster_are_told_to_use_one_thread(init):
    with connect():
        assert init["threads"] == "1"
        assert "OMP_NUM_THREADS" not in os.environ


def test_a_private_cluster_has_the_cores_and_the_memory_of_the_allocation(init, monkeypatch, tmp_path):
    (tmp_path / "memory.max").write_text(str(10**9))
    monkeypatch.setattr("gblend.process.system.CGROUP", tmp_path)
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, [min(cores)])
    try:
        with connect():
            assert (init["num_cpus"], init["object_store_memory"] + init["_memory"]) == (1, 10**9)
    finally:
        os.sched_setaffinity(0, cores)


def mode() -> str | None:
    return os.environ.get("RAY_AUTH_MODE")


@pytest.mark.parametrize("chosen", ["token", None])
def test_the_mode_for_a_cluster_to_join_is_left_alone(init, monkeypatch, chosen):
    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    if chosen:
        monkeypatch.setenv("RAY_AUTH_MODE", chosen)
    with connect():
        assert mode() == chosen


@pytest.mark.parametrize(
    ("name", "value", "sent"),
    [
        ("OTHER", "", {"OMP_NUM_THREADS": "1"}),
        ("OMP_NUM_THREADS", "4", {}),
        ("RAY_JOB_CONFIG_JSON_ENV_VAR", json.dumps({"runtime_env": {"env_vars": {"OMP_NUM_THREADS": "4"}}}), {}),
        ("RAY_JOB_CONFIG_JSON_ENV_VAR", json.dumps({"runtime_env": {}}), {"OMP_NUM_THREADS": "1"}),
    ],
)
def test_threads_that_a_submitted_job_has_set_are_not_set_again(init, monkeypatch, name, value, sent):
    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    monkeypatch.setenv(name, value)
    with connect():
        assert init["runtime_env"]["env_vars"] == sent


@pytest.mark.parametrize(("of_job", "sent"), [({}, f"{ROOT}:${{PYTHONPATH}}"), ({"PYTHONPATH": "mine"}, None)])
def test_beside_a_clone_workers_get_the_path_of_gblend_unless_they_have_one(init, monkeypatch, tmp_path, of_job, sent):
    (tmp_path / "gblend").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    monkeypatch.setenv("RAY_JOB_CONFIG_JSON_ENV_VAR", json.dumps({"runtime_env": {"env_vars": of_job}}))
    with connect():
        assert init["runtime_env"]["env_vars"].get("PYTHONPATH") == sent


def test_a_driver_of_ray_data_gives_up_silent_connections_sooner_unless_the_user_decides(init, monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    monkeypatch.setenv("RAY_grpc_client_keepalive_timeout_ms", "7")
    with connect(uses_ray_data=True):
        assert [os.environ[f"RAY_grpc_client_keepalive_{name}_ms"] for name in ("time", "timeout")] == ["60000", "7"]


@pytest.mark.parametrize("runtime_env", [{}, {"worker_process_setup_hook": "mine.set_up"}])
def test_a_submitted_job_gets_a_setup_hook_unless_it_has_one(init, monkeypatch, runtime_env):
    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    monkeypatch.setenv("RAY_JOB_CONFIG_JSON_ENV_VAR", json.dumps({"runtime_env": runtime_env}))
    with connect():
        assert ("worker_process_setup_hook" in init["runtime_env"]) == (not runtime_env)


@pytest.mark.parametrize(
    "error", [RuntimeError("x"), ConnectionError("x"), AuthenticationError("x"), ValueError("x"), Exception("x")]
)
def test_a_cluster_that_cannot_be_joined_is_named(init, monkeypatch, error):
    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    init["raises"] = error
    with (
        pytest.raises(ConnectionError, match=r"cannot join the Ray cluster at head:6379 \(from RAY_ADDRESS\): "),
        connect(),
    ):
        raise AssertionError("connected")


PRIVATE_CLUSTER = """
import os, pathlib, time
import ray
from gblend.workers.session import connect

with connect(num_cpus=1):
    print(ray.get(ray.remote(lambda: os.path.expanduser("~")).remote()))
    ray.data.range(1).take_all()  # For its usage statistics, the driver would query a Prometheus server.
    log = pathlib.Path(ray._private.worker._global_node.get_logs_dir_path(), "dashboard.log")
    while "Usage reporting is" not in (text := log.read_text()):  # The requests come before this line.
        time.sleep(0.1)
    print("Usage reporting is disabled" in text)
"""


@pytest.mark.slow
def test_a_private_cluster_sends_no_request_and_its_workers_have_the_home_of_the_user(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as proxy:  # Any HTTP request would come here instead of leaving.
        environment = {name: value for name, value in os.environ.items() if not re.match(r"(?i)RAY_|.*_proxy$", name)}
        address = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        environment |= {"http_proxy": address, "https_proxy": address, "HOME": str(tmp_path)}
        environment["RAY_USAGE_STATS_ENABLED"] = "1"
        command = [sys.executable, "-c", PRIVATE_CLUSTER]
        ended = subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, check=False)
        assert ended.stdout.split() == [str(tmp_path), "True"], ended.stderr
        assert select.select([proxy], [], [], 0)[0] == []


GARBAGE_IN_A_THREAD = """
import gc, threading, time, ray
from gblend.workers.session import connect

def make_garbage():
    while references:
        cycle = [references.pop()]
        cycle.append(cycle)
        time.sleep(1e-5)

with connect():
    value = ray.put(0)
    references = [ray.ObjectRef(value.binary()) for _ in range(100_000)]
    gc.set_threshold(1)
    threading.Thread(target=make_garbage, daemon=True).start()
print(gc.isenabled())
"""


@pytest.mark.slow
def test_a_thread_that_collects_references_while_ray_shuts_down_does_not_end_the_job(tmp_path):
    environment = {name: value for name, value in os.environ.items() if name != "RAY_ADDRESS"}
    command = [sys.executable, "-c", GARBAGE_IN_A_THREAD]
    assert subprocess.check_output(command, cwd=tmp_path, env=environment, text=True).strip() == "True"


def test_the_handler_of_sigterm_outlasts_the_connection(init, monkeypatch):
    monkeypatch.setattr(ray, "shutdown", lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))
    with stop_on_sigterm():
        handler = signal.getsignal(signal.SIGTERM)
        with connect():
            pass
        assert signal.getsignal(signal.SIGTERM) is handler is not signal.SIG_DFL
