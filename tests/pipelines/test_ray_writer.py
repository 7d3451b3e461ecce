"""Preprocesses on a cluster that starts empty, whose autoscaler adds simulated machines."""

import subprocess
import sys

import pytest
import torch
from torchvision.models.optical_flow import raft_small

from benchmarks.shared.job import ROOT, checksums, make_manifest, preprocess_command
from benchmarks.shared.media import write_clips
from gblend.jobs.cli import main
from tests.support.growing_cluster import growing_cluster

pytestmark = pytest.mark.slow

LONG_JOB = """
import runpy
from gblend.pipelines import job_estimate, ray_rows
job_estimate.WORTH_TRYING, ray_rows.WORTH_A_CPU_S = 1, 1e-3
runpy.run_module("gblend.jobs.preprocess", run_name="__main__")
"""
"""`gblend preprocess`, which takes these few clips for work that is worth many machines."""


@pytest.fixture(scope="module")
def cluster():
    with growing_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def preprocess(tmp_path_factory):
    """Return a function that preprocesses six clips on a cluster, or without one from this process.

    It returns the checksums of all files and the log.
    """
    folder = tmp_path_factory.mktemp("growing")
    names = write_clips(folder / "videos", clips=6, distinct=6, seconds=0.3, height=48, width=64, fps=10)
    manifest = make_manifest(names, videos=folder / "videos", out=folder / "clips.parquet")
    torch.manual_seed(0)
    torch.save(raft_small().state_dict(), folder / "raft.pt")

    def run(out, cluster, *options):
        command = preprocess_command(
            manifest, folder / "videos", folder / out, "--rgb.short-side-px", "48", *options, clips_per_shard=2
        )
        if cluster is None:
            assert main(["preprocess", *command[3:]]) == 0
            return checksums(folder / out), ""
        line, variables = [sys.executable, "-c", LONG_JOB, *command[3:]], cluster.environment
        done = subprocess.run(line, env=variables, cwd=ROOT, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return checksums(folder / out), done.stderr

    run.folder = folder
    run.raft = ("--flow.algorithm", "raft", "--flow.raft-weights", str(folder / "raft.pt"))
    return run


@pytest.mark.release
def test_all_cpu_machines_are_asked_for_at_once_and_no_gpu_machine(cluster, preprocess):
    """`tests.pipelines.test_nodes` compares the files with those of one machine."""
    _, log = preprocess("cluster", cluster)
    # The autoscaler may poll between the two requests. Ray Data's default would ask again only after the first shard.
    assert cluster.added() in ([("cpu", 2)], [("cpu", 1), ("cpu", 1)])
    assert cluster.last_added_s() < min(
        done.stat().st_mtime for done in preprocess.folder.glob("cluster/*/*/done.json")
    )
    assert " on 2 CPU cores and " in log


@pytest.mark.release
def test_gpu_machines_add_the_flow_of_a_network_to_the_shards_of_cpu_machines(cluster, preprocess):
    before = len(cluster.added())
    written, log = preprocess("cluster-raft", cluster, *preprocess.raft)
    assert ("gpu", 1) in cluster.added()[before:]
    assert ", without the flow, which GPUs compute" in log
    assert written == preprocess("alone-raft", None, *preprocess.raft)[0]
