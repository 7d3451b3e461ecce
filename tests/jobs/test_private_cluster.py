"""Who may use a private cluster. Each test starts one in a new process, with the environment of a user."""

import ipaddress
import json
import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

JOB = """
import contextlib, json, os, sys
import ray  # Before gblend, as a user's program may do.
import psutil  # That of Ray.
from gblend.workers.session import connect

before = dict(os.environ)
for _ in range(int(sys.argv[1])):
    with connect(num_cpus=1):
        token = ray.get(ray.remote(lambda: os.environ["RAY_AUTH_TOKEN"]).remote())
        cluster = {"address": ray.get_runtime_context().gcs_address, "token": token, "hosts": [], "commands": []}
        for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
            with contextlib.suppress(psutil.NoSuchProcess):  # Ray ends idle workers.
                cluster["hosts"] += [each.laddr.ip for each in process.net_connections() if each.status == "LISTEN"]
                cluster["commands"].append(" ".join(process.cmdline()))
        cluster["mode"] = os.stat(os.path.dirname(ray._private.worker._global_node.get_temp_dir_path())).st_mode
        print(json.dumps(cluster), flush=True)
        sys.stdin.readline()
token_now = ray._raylet.AuthenticationTokenLoader.instance().has_token(ignore_auth_mode=True)
token_now = token_now and ray._raylet.AuthenticationTokenLoader.instance().get_raw_token()
changed = [name for name in os.environ if "AUTH" in name and os.environ[name] != before.get(name)]
print(json.dumps([token_now, changed]))
"""

USERS_TOKEN = "the-token-of-the-users-other-cluster"


def start_job(home, clusters: int, **variables: str) -> subprocess.Popen[str]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RAY_", "OMP_"))}
    environment |= {"HOME": str(home), **variables}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    return subprocess.Popen([sys.executable, "-c", JOB, str(clusters)], env=environment, cwd=ROOT, **pipes)


def status_of_client(address: str, token: str | None) -> str:
    """Ask the head for its id, as every client does, and return the status of gRPC."""
    import grpc

    assert address.startswith("127.0.0.1:")
    with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/ray.rpc.NodeInfoGcsService/GetClusterId")
        try:
            call(b"", timeout=60, metadata=[("authorization", f"Bearer {token}")] if token else [])
        except grpc.RpcError as error:
            return error.code().name
    return "OK"


def is_loopback(host: str) -> bool:
    return ipaddress.ip_address(host.removeprefix("::ffff:")).is_loopback


def test_a_private_cluster_listens_on_loopback_and_refuses_clients_without_its_token(tmp_path):
    """Even if the user has turned authentication off for other clusters."""
    with start_job(tmp_path, 1, RAY_AUTH_MODE="disabled") as job:
        cluster = json.loads(job.stdout.readline())
        assert {*map(is_loopback, cluster["hosts"])} == {True}
        assert cluster["mode"] & 0o777 == 0o700
        assert status_of_client(cluster["address"], cluster["token"]) == "OK"
        assert status_of_client(cluster["address"], None) == "UNAUTHENTICATED"
        assert not any(cluster["token"] in command for command in cluster["commands"])
        assert json.loads(job.communicate("\n")[0]) == [False, []]
    assert not (tmp_path / ".ray").exists()


@pytest.mark.release
def test_every_private_cluster_has_a_new_token_and_that_of_the_user_holds_afterwards(tmp_path):
    with start_job(tmp_path, 2, RAY_AUTH_MODE="token", RAY_AUTH_TOKEN=USERS_TOKEN) as job:
        first = json.loads(job.stdout.readline())
        job.stdin.write("\n")
        second = json.loads(job.stdout.readline())
        statuses = [status_of_client(second["address"], token) for token in (USERS_TOKEN, first["token"])]
        assert statuses == ["UNAUTHENTICATED"] * 2
        assert json.loads(job.communicate("\n")[0]) == [USERS_TOKEN, []]


@pytest.mark.release
def test_under_uv_run_workers_are_in_the_current_folder_and_not_in_an_upload_of_it(tmp_path):
    with (tmp_path / "footage.mp4").open("wb") as video:
        video.truncate(600 * 2**20)  # More than Ray uploads.
    job = "import os, ray; from gblend.workers.session import connect\n"
    job += "with connect(num_cpus=1): print(ray.get(ray.remote(lambda: os.getcwd()).remote()))"
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
    environment |= {"UV_OFFLINE": "1", "VIRTUAL_ENV": sys.prefix, "PYTHONPATH": str(ROOT)}
    line = [pytest.importorskip("uv").find_uv_bin(), "run", "--no-project", "python", "-c", job]
    ended = subprocess.run(line, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ended.stdout.split() == [str(tmp_path)], ended.stderr
