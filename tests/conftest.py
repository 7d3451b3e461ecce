"""Fixtures shared by all tests: a private Ray cluster, an S3 server, and the media files beside the checkout."""

import functools
import gc
import multiprocessing
import os
import re
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass
from multiprocessing.context import BaseContext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.cases import load_profile
from tests.support.paths import ROOT, SHARED
from tests.support.type_checks import check_types

# Python's own default: the tests start hundreds of processes, and without `__pycache__` each would compile gblend.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False
if (TYPE_CHECKS := os.environ.get("GBLEND_TYPE_CHECKS")) != "0":  # They take time, so only the quick tests have them.
    check_types(of_all_modules=TYPE_CHECKS == "all")

# Several test processes share the cores, and say so as users do. Ray gets no settings here, which could hide a fault.
os.environ.setdefault("OMP_NUM_THREADS", "1")
# Without credentials, the clients of S3 and Google Cloud would ask a metadata address for some.
os.environ["AWS_EC2_METADATA_DISABLED"] = os.environ["NO_GCE_CHECK"] = "true"
# The servers of the tests listen on loopback, which a proxy cannot reach.
if any(name.lower().endswith("_proxy") for name in os.environ):
    for name in ("no_proxy", "NO_PROXY", "no_grpc_proxy"):
        os.environ[name] = ",".join(filter(None, [os.environ.get(name), "127.0.0.1,localhost,::1"]))

load_profile()

FIXTURES = SHARED / "fixtures"

FORKED_IMPORTS = [
    "gblend.process.fork_server_setup",
    "gblend.workers.local_worker",
    "gblend.data.shared_loader",
    "gblend.embedding.embed_dataset",
    "gblend.pipelines.decoding.subprocess_main",
    "pandas",
    "pytest",
    "s3fs",
    "torch._dynamo",
]
"""Modules that forked processes need."""


EXPENSIVE = ("ray_session", "undisturbed", "job_server")
"""Fixtures of the session that cost so much that only one of two test processes makes each."""

FIRST_FOLDERS = [ROOT / "tests" / name for name in ("", "releases", "properties", "pipelines", "jobs")]
"""They have the longest files, which one test process would otherwise still run when the other has finished."""

JOB_SERVER = ExitStack()
"""Ends the cluster of `job_server`, which takes a seventh of a core while it is idle."""


@functools.cache
def kind_of(file: Path) -> str:
    """Which of those fixtures a test file asks for; else whether it takes long ("slow"), or nothing."""
    text = file.read_text()
    for fixture in EXPENSIVE:
        if re.search(rf"def \w+\([^)]*\b{fixture}\b", text):
            return fixture
    return "slow" if re.search(r"pytest\.mark\.(slow|release)", text) else ""


def turn_of(file: Path) -> tuple[int, int]:
    """Return the key by which files are ordered.

    The cluster of `ray_session` takes CPU time from its start to the end of the tests. So it starts after the
    `FIRST_FOLDERS`, when enough short files remain to keep the other process busy.
    """
    kind = kind_of(file)
    if kind == "slow" and file.parent in FIRST_FOLDERS:
        return 1, FIRST_FOLDERS.index(file.parent)
    return {"undisturbed": 0, "job_server": 0, "ray_session": 2, "slow": 3, "": 4}[kind], 0


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """With two test processes (`pytest -n 2`), each has all files that share such a fixture; others go one by one.

    ``--dist loadgroup`` would not do: with the pinned versions of pytest and xdist, the groups have no effect.
    """
    from xdist.scheduler import LoadScopeScheduling

    class BySharedFixture(LoadScopeScheduling):
        def _split_scope(self, nodeid: str) -> str:
            file = nodeid.partition("::")[0]
            kind = kind_of(config.rootpath / file)
            return kind if kind in EXPENSIVE else file

    config.option.loadscopereorder = False
    return BySharedFixture(config, log)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Mark tests that need Ray or a server as slow, and put what takes longest first.

    So several test processes end at about the same time.
    """
    for item in items:
        if not {*EXPENSIVE, "s3_server"}.isdisjoint(getattr(item, "fixturenames", ())):
            item.add_marker(pytest.mark.slow)
    if hasattr(config, "workerinput"):
        items.sort(key=lambda item: turn_of(item.path))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Look for no garbage while tests are collected, and never among their modules, which takes a second each time."""
    from gblend.process.collector import collect_rarely

    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()
        collect_rarely()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Let jobs of tests that do not ask for the cluster work on this machine alone, as where nobody has started one.

    Else they would take longer, and other ways through the code, after a test that has started it in this process.
    This also applies the marks ``report``, ``in_process`` and ``real_decoders``, to the test and to the fixtures that
    it is first to use.
    """
    with pytest.MonkeyPatch.context() as patch:
        if "ray_session" not in getattr(item, "fixturenames", ()):
            patch.setattr("gblend.process.machine_limits.sys", SimpleNamespace(modules={}))
        if not item.get_closest_marker("report"):
            for module in ("training", "comparison"):
                patch.setattr(f"gblend.api.{module}.update_report", lambda *_, **__: None)
        if item.get_closest_marker("real_decoders"):
            from gblend.pipelines.decoding.subprocess_client import shared_decoder

            shared_decoder().close()  # An earlier test may have left a forked one.
        else:
            from tests.support.forked_decoder import FORKED

            patch.setattr("gblend.pipelines.decoding.subprocess_pipe.subprocess", FORKED)
        if item.get_closest_marker("in_process"):
            from gblend.workers import train_runs

            patch.setattr(train_runs, "train_here", lambda *work, **_: train_runs.train_in_process(*work))
        return (yield)


@pytest.fixture(scope="session")
def submitting_files(request: pytest.FixtureRequest) -> set[Path]:
    """The test files that need `job_server` and have not finished in this process."""
    return {item.path for item in request.session.items if "job_server" in getattr(item, "fixturenames", ())}


@pytest.fixture(scope="module", autouse=True)
def end_idle_job_server(request: pytest.FixtureRequest, submitting_files: set[Path]) -> Iterator[None]:
    """End that cluster after its last file. That of `ray_session` stays, or a leftover handle could start a new one."""
    yield
    submitting_files.discard(request.path)
    if not submitting_files:
        JOB_SERVER.close()


@pytest.fixture(scope="session", autouse=True)
def fork_server() -> Iterator[None]:
    """Let all forked processes come from one server that has imported what any of them needs.

    The first test that forks a process starts it, and would otherwise decide what it imports.
    """
    multiprocessing.set_forkserver_preload(FORKED_IMPORTS)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BaseContext, "set_forkserver_preload", lambda self, modules: None)
        yield


@pytest.fixture(autouse=True)
def one_thread() -> Iterator[None]:
    """Undo what a job has set for its process, because the last bits of a training depend on the number of threads."""
    yield
    if "torch" in sys.modules:
        sys.modules["torch"].set_num_threads(1)


@pytest.fixture
def lines() -> Iterator[list[str]]:
    """The lines that the library logs during a test."""
    from gblend.process.logs import redirect_log

    logged: list[str] = []
    with redirect_log(logged.append):
        yield logged


@pytest.fixture(scope="session", autouse=True)
def no_syncing() -> Iterator[None]:
    """Do not wait for the disk: no power failure is to be expected, and every tiny run would wait thirty times."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", lambda file: None)
        yield


@dataclass(frozen=True, kw_only=True, slots=True)
class S3Server:
    """A running server."""

    endpoint: str
    """Its address; the environment holds it, too."""
    log: Path
    """Where it writes a line for every request."""

    def requests(self) -> list[str]:
        """Method and path of every request so far, such as ``GET /bucket/key``."""
        text = re.sub(r"\x1b\[[0-9;]*m", "", self.log.read_text())
        lines = (line.split('"') for line in text.splitlines())
        return [parts[1].rsplit(" ", 1)[0] for parts in lines if len(parts) > 2]


@pytest.fixture(scope="session", autouse=True)
def s3_socket() -> Iterator[socket.socket]:
    """The socket of an S3 server that may be started later, and the environment that leads to it.

    Ray's workers and loader processes inherit the environment of the moment when Ray or their fork server was started,
    by whichever test, so it is set before the first one.
    """
    with socket.create_server(("127.0.0.1", 0)) as listening, pytest.MonkeyPatch.context() as environment:
        environment.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{listening.getsockname()[1]}")
        environment.setenv("AWS_ACCESS_KEY_ID", "test-access-key")
        environment.setenv("AWS_SECRET_ACCESS_KEY", "test-secret-key")
        environment.setenv("AWS_DEFAULT_REGION", "us-east-1")
        for name in ("AWS_PROFILE", "AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL_S3"):
            environment.delenv(name, raising=False)
        yield listening


@pytest.fixture(scope="session")
def s3_server(s3_socket: socket.socket, tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    """An S3 server of our own on loopback, in a process of its own."""
    pytest.importorskip("moto", reason="the S3 tests need moto[server]")
    log = tmp_path_factory.mktemp("s3") / "requests.log"
    descriptor = s3_socket.fileno()
    with log.open("w") as lines:
        server = subprocess.Popen(
            [sys.executable, "-m", "tests.support.s3_server", str(descriptor)],
            cwd=ROOT,
            pass_fds=[descriptor],
            stderr=lines,
        )
        try:
            yield S3Server(endpoint=os.environ["AWS_ENDPOINT_URL"], log=log)
        finally:
            server.terminate()
            server.wait()


@pytest.fixture(scope="session")
def s3_client(s3_server: S3Server) -> Any:
    """Another client of that server than the one under test."""
    return pytest.importorskip("boto3").client("s3")


@pytest.fixture
def s3_bucket(s3_client: Any) -> str:
    """The name of a new, empty bucket."""
    name = f"bucket-{uuid.uuid4().hex[:12]}"
    s3_client.create_bucket(Bucket=name)
    return name


@pytest.fixture(scope="session")
def ray_session(s3_socket: socket.socket, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """A private local cluster with two CPUs, started once, whatever clusters run on the host."""
    from gblend.workers.session import connect
    from tests.support.ray_worker import can_fork, forked_workers

    address = os.environ.pop("RAY_ADDRESS", None)
    forked = forked_workers(tmp_path_factory.mktemp("ray"), FORKED_IMPORTS) if can_fork() else nullcontext()
    with forked, connect(num_cpus=2):
        yield
    if address is not None:
        os.environ["RAY_ADDRESS"] = address


@pytest.fixture(scope="session")
def job_server(s3_socket: socket.socket) -> Iterator[Any]:
    """A cluster of two nodes to which jobs are submitted (`tests.support.job_server.JobServer`)."""
    from tests.support.job_server import cluster_of_two

    with JOB_SERVER as stack:
        yield stack.enter_context(cluster_of_two())


@pytest.fixture(scope="session")
def undisturbed(tmp_path_factory: pytest.TempPathFactory) -> Any:
    """Clips, and what a preprocessing job that nobody disturbs makes of them (`benchmarks.faults.kills.Reference`)."""
    from benchmarks.faults.kills import make_reference

    return make_reference(tmp_path_factory.mktemp("undisturbed"), clips=16, seconds=0.6)


@pytest.fixture(scope="session")
def media_fixtures() -> Path:
    """The folder of good, odd and broken media files beside the checkout."""
    if not (FIXTURES / "expected.json").is_file():
        pytest.skip(f"no media fixtures at {FIXTURES}")
    return FIXTURES


@pytest.fixture
def one_process(monkeypatch):
    """Write the shards in this process, one after another."""
    from tests.support.one_process import write_in_one_process

    write_in_one_process(monkeypatch)
