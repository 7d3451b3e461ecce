"""The batch script for Slurm, among stand-ins for the programs that it calls."""

import os
import re
import signal
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

PROGRAMS = {
    "scontrol": r"""[ "$2" = hostnames ] && printf 'n1\nn2\n'
        [ "$2 $3" = "node n2" ] && echo "   NodeAddr=${ADDRESS_OF_N2-127.0.0.3} NodeHostName=n2"; true""",
    "srun": "",
    "ray": r"printf 'Active:\n 1 node_a\n 1 node_b\nPending:\n'",
    "gblend": """[ "$1" = fails ] && exit 1
        trap 'sleep 0.2; exit 143' TERM; echo "$RAY_ADDRESS"; for _ in $(seq 600); do sleep 0.05; done""",
}
SLURM = {"JOB_ID": "7", "JOB_NODELIST": "n[1-2]", "JOB_NUM_NODES": "2", "CPUS_PER_TASK": "4", "MEM_PER_NODE": "1000"}


@pytest.fixture
def sbatch(tmp_path):
    for name, text in PROGRAMS.items():
        (tmp_path / name).write_text(f'#!/bin/bash\necho {name} "$@" >> {tmp_path}/calls\n{text}\n')
        (tmp_path / name).chmod(0o755)
    path = f"{tmp_path}:{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
    environment = {"PATH": path, **{f"SLURM_{k}": v for k, v in SLURM.items()}}
    command = ["bash", ROOT / "jobs/cluster/slurm.sbatch"]
    return lambda *arguments, **variables: subprocess.Popen(
        [*command, *arguments], env=environment | variables, stdout=subprocess.PIPE
    )


def test_before_the_time_limit_the_job_saves_and_is_requeued(sbatch, tmp_path):
    with sbatch("train", "small-cpu") as script:
        assert script.stdout.readline() == b"127.0.0.1:20007\n"
        script.send_signal(signal.SIGUSR1)
    calls = (tmp_path / "calls").read_text().splitlines()
    assert (script.returncode, calls[-1]) == (143, "scontrol requeue 7")
    assert "gblend train small-cpu" in calls
    assert sum("ray start --block --num-cpus=4" in call for call in calls) == 2


def test_a_job_that_fails_is_not_requeued(sbatch, tmp_path):
    with sbatch("fails") as script:
        assert script.wait() == 1
    assert "requeue" not in (tmp_path / "calls").read_text()


def test_nothing_starts_without_an_address_for_the_head(sbatch, tmp_path, capfd):
    with sbatch("train", ADDRESS_OF_N2="") as script:
        assert script.wait() == 1
    assert capfd.readouterr().err.startswith("error: python3 on n1 finds no IPv4 route to n2")
    assert "srun" not in (tmp_path / "calls").read_text()


@pytest.mark.parametrize(
    ("variables", "store_bytes"),
    [
        ({"SLURM_MEM_PER_CPU": "250"}, [4 * 250 * 2**20 // 10]),
        ({"SLURM_MEM_PER_GPU": "300", "SLURM_GPUS_ON_NODE": "2"}, [2 * 300 * 2**20 // 10]),
        ({"SLURM_MEM_PER_NODE": "0"}, []),
    ],
)
def test_memory_may_be_given_per_cpu_or_gpu_or_be_that_of_the_node(sbatch, tmp_path, variables, store_bytes):
    with sbatch("fails", **{"SLURM_MEM_PER_NODE": "", **variables}) as script:
        script.wait()
    sizes = re.findall(r"--object-store-memory=(\d+)", (tmp_path / "calls").read_text())
    assert [*{*map(int, sizes)}] == store_bytes
