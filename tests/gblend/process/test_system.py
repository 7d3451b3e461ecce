"""Limits of an allocation, from files as the kernel shows them, and systems that lack a part of Linux."""

import os
import subprocess
import sys

import pytest

from gblend.process import system
from gblend.storage.shared_memory import memory_limit
from tests.support.other_systems import NO_LOCKS, WINDOWS, environment_with
from tests.support.paths import ROOT

GB = 10**9


@pytest.fixture
def allocate(tmp_path, monkeypatch):
    """Puts this process into cgroups with some files, on a machine with 64 cores and 100 GB of free memory."""

    def allocate(own: str, files: dict[str, object]) -> None:
        files = {f"cgroup/{name}": text for name, text in files.items()}
        for name, text in {"proc/self/cgroup": own, "proc/meminfo": "MemAvailable: 97656250 kB", **files}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{text}\n")

    monkeypatch.setattr(system, "PROC", tmp_path / "proc")
    monkeypatch.setattr(system, "CGROUP", tmp_path / "cgroup")
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)))
    return allocate


SLURM_2 = {
    "job_7/memory.max": GB,
    "job_7/memory.current": GB,
    "job_7/memory.stat": f"file {GB}\nshmem {GB // 4}\nactive_file {GB // 2}\ninactive_file {GB // 4}",
    "job_7/cpu.max": "400000 100000",
    "job_7/step/task_0/memory.max": "max",
    "job_7/step/task_0/cpu.max": "max 100000",
    "job_8/memory.max": 5,
}
SLURM_1 = {
    "memory/memory.limit_in_bytes": 9223372036854771712,
    "memory/slurm/job_7/memory.limit_in_bytes": 8 * GB,
    "memory/slurm/job_7/memory.usage_in_bytes": 5 * GB,
    "memory/slurm/job_7/memory.stat": f"inactive_file 1\ntotal_inactive_file {GB}\ntotal_active_file {GB}",
    "cpu,cpuacct/slurm/cpu.cfs_quota_us": 250000,
    "cpu,cpuacct/slurm/cpu.cfs_period_us": 100000,
    "cpu,cpuacct/slurm/job_7/cpu.cfs_quota_us": -1,
    "cpu,cpuacct/slurm/job_7/cpu.cfs_period_us": 100000,
}


@pytest.mark.parametrize(
    ("own", "files", "cores", "free_bytes"),
    [
        ("0::/job_7/step/task_0", SLURM_2, 4, 3 * GB // 4),
        ("4:memory:/slurm/job_7/step_0\n2:cpu,cpuacct:/slurm/job_7\n0::/", SLURM_1, 2, 5 * GB),
        ("0::/", {"memory.max": 4 * GB, "memory.current": GB, "cpu.max": "50000 100000"}, 1, 3 * GB),
        ("4:memory:/docker/abc", {"memory/memory.limit_in_bytes": 2 * GB}, 64, 2 * GB),
        ("0::/user", {"user/memory.max": "max", "user/memory.high": GB, "user/memory.current": 2 * GB}, 64, 0),
        ("0::/user", {}, 64, 100 * GB),
    ],
    ids=["slurm-2", "slurm-1", "container-2", "container-1", "throttled", "unlimited"],
)
def test_the_smallest_limit_of_all_cgroups_counts(allocate, own, files, cores, free_bytes):
    allocate(own, files)
    assert (system.count_cores(), system.free_memory_bytes()) == (cores, free_bytes)
    assert memory_limit(None) <= free_bytes / 2


def run(program: str, environment: dict[str, str], *arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program, *map(str, arguments)]
    return subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, check=False)


WITHOUT_LOCKS = """
import os, sys
from gblend.storage import shared_memory
from gblend.storage.scratch import make_scratch
from gblend.storage.shard_cache import ShardCache

first, second = make_scratch("x-"), make_scratch("x-")
assert os.path.isdir(first.path) and first.path.startswith(os.environ["TMPDIR"])
first.remove(), second.remove()
shared_memory.MEMORY_FOLDER = "/nowhere"
assert shared_memory.SharedMemory(sys.argv[1]).array("a", (2,), lambda array: array.fill(7)).tolist() == [7, 7]
assert not ShardCache(limit_bytes=9).directory.startswith(os.environ["TMPDIR"])
ShardCache(os.environ["TMPDIR"], limit_bytes=9).open_derived("a.index", bytes)
"""


def test_what_needs_locks_avoids_a_tmpdir_without_them(tmp_path):
    (scratch := tmp_path / "scratch").mkdir()
    ended = run(WITHOUT_LOCKS, environment_with(tmp_path, NO_LOCKS, TMPDIR=str(scratch)), tmp_path)
    assert ended.stderr.endswith("cannot lock files; choose a --cache-dir on a local disk\n"), ended.stderr
    assert os.listdir(scratch) == []


ON_WINDOWS = """
import sys
import torch, fsspec, pyarrow.parquet
import multiprocessing.context, os, select

del os.getuid, os.pread, os.pwrite, os.sysconf, os.sched_getaffinity, select.poll
del multiprocessing.context.ForkServerContext, multiprocessing.context.ForkServerProcess
from gblend import ClipDataset, OnlineBlend, load_network, make_model
from gblend.jobs.cli import main

root = sys.argv[1]
assert ClipDataset(f"{root}/tiny", modalities=["logmel"])[0]
assert main(["manifest", "folder", "--videos", f"{root}/videos", "--out", f"{root}/clips.parquet", "--quiet"]) == 0
for line in (
    f"preprocess --manifest {root}/clips.parquet --videos {root}/videos --out {root}/out --modalities logmel",
    f"train small-cpu --data {root}/tiny --out {root}/out --method uni:logmel --modalities logmel",
):
    assert main([*line.split(), "--quiet"]) == 1
"""


@pytest.mark.slow
def test_on_windows_the_library_reads_clips_and_jobs_that_cannot_work_say_so(tmp_path):
    from tests.support.media import ordinary_clip
    from tests.support.tiny_search import write_data

    write_data(tmp_path / "tiny")
    for name in ("train/a/1", "train/b/2"):
        ordinary_clip(tmp_path / "videos" / f"{name}.mp4")
    ended = run(ON_WINDOWS, environment_with(tmp_path, WINDOWS), tmp_path)
    assert ended.returncode == 0, ended.stderr
    assert [line.partition(" needs ")[2] for line in ended.stderr.splitlines()] == [
        "Linux or macOS; on Windows, run gblend in WSL 2"
    ] * 2
    assert not (tmp_path / "out").exists()
