"""The demo on machines with little memory, a low ``ulimit -u``, or a path of Python that the shell would split."""

import json
import subprocess
import sys
import sysconfig
import venv

import pytest

from gblend.demo.machine import prepare_machine
from gblend.demo.ray_log import with_errors_of_ray
from gblend.errors import ClusterError, InputError, JobError
from gblend.jobs.cli import main
from gblend.process import system
from gblend.workers import session
from gblend.workers.head_needs import prepare_for_head
from tests.support.paths import ROOT


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """Shows this process 16 cores and a /proc/meminfo."""

    def show(meminfo):
        (tmp_path / "proc").mkdir()
        (tmp_path / "proc/meminfo").write_text(meminfo)
        monkeypatch.setattr(system, "PROC", tmp_path / "proc")
        monkeypatch.setattr(system, "CGROUP", tmp_path / "cgroup")
        monkeypatch.setattr(system, "count_cores", lambda: 16)
        monkeypatch.setattr(system, "user_id", lambda: 0)

    return show


@pytest.mark.parametrize("flag", ["--keypad", "--ray"])
def test_too_little_memory_is_refused_before_the_first_step(flag, machine, tmp_path, capsys):
    machine("MemAvailable: 3300000 kB")
    assert main(["demo", flag, "--out", str(tmp_path / "out")]) == 1
    output = capsys.readouterr()
    assert "needs 4 GB of free memory, and there are 3.3;" in output.err
    assert "== 1/" not in output.out + output.err
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(("free_kb", "cpus"), [(4_000_000, 2), (6_000_000, 4), (64_000_000, 16)])
def test_the_cluster_has_the_cpus_that_fit_into_the_memory(free_kb, cpus, machine):
    machine(f"MemAvailable: {free_kb} kB")
    assert prepare_machine() == cpus


def test_memory_that_cannot_be_read_refuses_nothing(machine, monkeypatch):
    machine("")
    monkeypatch.setattr("os.sysconf", lambda _: 0)
    assert prepare_machine() == 2


LIMITED = """
import resource, sys
from gblend.process import system
user, platform, hard = sys.argv[1:]
from gblend.workers.head_needs import prepare_for_head
system.user_id, sys.platform = lambda: int(user), platform
resource.setrlimit(resource.RLIMIT_NPROC, (100, int(hard)))
prepare_for_head(threads=400)
print(resource.getrlimit(resource.RLIMIT_NPROC)[0])
"""


@pytest.mark.parametrize(
    ("user", "platform", "hard", "said"),
    [
        (4246, "linux", 400, "400"),
        (4246, "linux", 399, "InputError: `ulimit -u` allows you 399 processes and threads, but Ray needs about 400;"),
        (0, "linux", 399, "100"),
        (4246, "darwin", 399, "100"),
    ],
)
def test_the_limit_of_threads_is_raised_or_named(user, platform, hard, said):
    command = [sys.executable, "-c", LIMITED, str(user), platform, str(hard)]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert said in (ended.stdout + ended.stderr).splitlines()[-1]


@pytest.mark.parametrize(("line", "mount"), [("0::/job/task", ""), ("8:pids:/job/task", "pids")])
def test_the_limit_of_threads_of_a_cgroup_is_named_also_for_root(line, mount, tmp_path, monkeypatch):
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text(f"{line}\n")
    job = tmp_path / "cgroup" / mount / "job"
    (job / "task").mkdir(parents=True)
    for name, text in {"task/pids.max": "max", "pids.max": "450", "pids.current": "50"}.items():
        (job / name).write_text(f"{text}\n")
    monkeypatch.setattr(system, "PROC", tmp_path / "proc")
    monkeypatch.setattr(system, "CGROUP", tmp_path / "cgroup")
    monkeypatch.setattr(system, "user_id", lambda: 0)
    prepare_for_head(threads=400)
    with pytest.raises(InputError, match=r"pids\.max of your cgroup allows 450 .* 50 are in use, .* about 401;"):
        prepare_for_head(threads=401)


def test_the_threads_of_the_users_other_programs_count(tmp_path, monkeypatch):
    for pid, (user, threads) in {"9000001": (7, 30), "9000002": (8, 500), "9000003": (7, 1)}.items():
        (tmp_path / pid).mkdir()
        (tmp_path / pid / "status").write_text(f"Name:\tx\nUid:\t{user}\t0\t0\t0\nThreads:\t{threads}\n")
    monkeypatch.setattr(system, "PROC", tmp_path)
    monkeypatch.setattr(system, "user_id", lambda: 7)
    assert system.count_user_threads() == 31


@pytest.mark.parametrize("python", ["/d'archives/bin/python", "/home/lab\\ann/bin/python"])
def test_a_path_from_which_ray_cannot_start_is_refused_before_the_first_step(python, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(sys, "executable", python)
    assert main(["demo", "--keypad", "--out", str(tmp_path / "out")]) == 1
    assert f"has an apostrophe or a backslash: {python};" in capsys.readouterr().err
    assert not (tmp_path / "out").exists()


def test_a_cluster_that_is_only_joined_keeps_its_own_python(monkeypatch):
    monkeypatch.setattr(sys, "executable", "/my projects/bin/python")
    assert "py_executable" not in session._added_runtime_env()


@pytest.mark.parametrize("kind", [JobError, ClusterError])
@pytest.mark.parametrize(
    ("log", "added"),
    [
        ("", ""),
        (
            "old\n" + "[2027-01-05 E 1 1] (raylet) pool.cc:5: no worker\nbash: /my: not found\n\nagain\n" * 50,
            " (the last errors in Ray's log: raylet.err: no worker; raylet.err: bash: /my: not found; "
            "raylet.err: again)",
        ),
    ],
    ids=["empty", "repeated"],
)
def test_a_failure_has_the_last_errors_of_rays_log(kind, log, added, tmp_path):
    (tmp_path / "session_latest/logs").mkdir(parents=True)
    (tmp_path / "session_latest/logs/raylet.err").write_text(log)
    with pytest.raises(kind) as raised, with_errors_of_ray(tmp_path):
        raise kind("it has failed")
    assert str(raised.value) == f"it has failed{added}"


ON_BOTH_CLUSTERS = """
import json, sys
from pathlib import Path
import ray
from gblend.demo.ray_head import start_head
from gblend.workers.session import connect

with connect(num_cpus=1):
    print(json.dumps(ray.get(ray.remote(lambda: sys.executable).remote(), timeout=120)))
with start_head(num_cpus=1) as head:
    head.submit(["touch", sys.argv[1]])
    (log,) = Path(head.token_file).parent.glob("r/session_latest/logs/raylet.err")
    log.write_text("an error of the raylet")
    head.submit(["false"])
"""


@pytest.mark.release
def test_both_clusters_work_from_a_path_with_characters_of_the_shell(tmp_path):
    place = tmp_path / "my projects & more (1)" / ".venv"
    venv.create(place, symlinks=True)
    (packages,) = place.glob("lib/python*/site-packages")
    packages.rmdir()
    packages.symlink_to(sysconfig.get_path("purelib"))
    for name, module in {"gblend": "gblend", "ray": "ray.scripts.scripts"}.items():
        (place / "bin" / name).write_text(f'#!/bin/sh\nexec "$(dirname "$0")/python" -m {module} "$@"\n')
        (place / "bin" / name).chmod(0o755)
    command = [place / "bin/python", "-c", ON_BOTH_CLUSTERS, tmp_path / "done"]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert json.loads(ended.stdout.splitlines()[0]) == str(place / "bin/python")
    assert (tmp_path / "done").exists(), ended.stderr
    assert "(the last errors in Ray's log: raylet.err: an error of the raylet)" in ended.stderr
