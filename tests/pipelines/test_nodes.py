"""Kills the driver, a worker and a node of jobs on a cluster. Their datasets must equal those of one machine."""

import random
import shutil
import sys

import pytest

from benchmarks.faults.kills import Strike, describe_job, run_with_kills, temporary_files
from benchmarks.shared.nodes import simulated_nodes
from gblend.embedding.embed_dataset import EmbedConfig, embed_dataset
from tests.support.ray_worker import FORKING_NODES

pytestmark = pytest.mark.slow

DRIVER = (Strike(kind="driver", moment=0.2),)
"""The same command is run again after it."""

CLUSTER = (Strike(kind="worker", moment=0.4), Strike(kind="node", moment=0.6))
"""The command has to overcome them by itself."""

ENCODER = "tests.support.tiny_encoder:SlowEncoder"


@pytest.fixture(scope="module")
def nodes(undisturbed):
    with simulated_nodes(2, temporary=temporary_files(undisturbed), program=FORKING_NODES) as nodes:
        yield nodes


@pytest.fixture
def embedded(undisturbed):
    """A job that embeds those clips, and what it writes in this process."""
    data, alone = undisturbed.folder / "reference", undisturbed.folder / "embedded"
    shutil.copytree(data, alone)
    config = EmbedConfig(data=str(alone), encoder=ENCODER, name="look", fps=10.0, batch_size=8)
    embed_dataset(config, step=lambda *_: None)

    def command(out):
        options = ["--encoder", ENCODER, "--name", "look", "--fps", "10", "--batch-size", "8"]
        return [sys.executable, "-m", "gblend.jobs.embed", "--data", str(out), *options]

    return describe_job(command, alone, folder=undisturbed.folder, extends=data)


@pytest.mark.parametrize(
    ("job", "strikes"),
    [("undisturbed", DRIVER + CLUSTER), pytest.param("embedded", CLUSTER, marks=pytest.mark.release)],
)
def test_a_job_that_loses_its_driver_a_worker_and_a_node_gives_the_bytes_of_one_machine(job, strikes, nodes, request):
    """Both work on a cluster with `gblend.pipelines.ray_rows`, so that only one of them loses its driver, too.

    `tests.gblend.embedding.test_embed_kill` kills the process that embeds at every change of a file.
    """
    nodes.grow(2)
    outcome = run_with_kills(request.getfixturevalue(job), strikes, rng=random.Random(job), nodes=nodes)
    assert outcome.hit, outcome
    assert outcome.identical, outcome
    assert outcome.untouched, outcome
    assert outcome.leftovers == ()
    assert outcome.reruns == (1 if strikes[0].kind == "driver" else 0), outcome
