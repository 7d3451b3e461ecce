"""What `gblend embed` refuses on a Ray cluster. `tests.pipelines.test_nodes` checks what it writes there."""

import time

import pytest
import ray

from gblend.jobs.cli import main
from tests.support import tiny_encoder

ENCODER = "tests.support.tiny_encoder:TinyEncoder"


@pytest.fixture
def command(ray_session, data, monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", "auto")
    return ["embed", "--data", str(data), "--encoder", ENCODER, "--name", "look"]


def test_a_worker_with_other_weights_is_refused_in_one_line(command, capsys, monkeypatch):
    monkeypatch.setattr(tiny_encoder, "SEED", 1)
    assert main(command) == 1
    error = capsys.readouterr().err.splitlines()[-1]
    assert f"{ENCODER} has other weights or code on " in error
    deadline = time.monotonic() + 60
    while ray.available_resources().get("CPU") != ray.cluster_resources()["CPU"]:
        assert time.monotonic() < deadline, "the workers of the failed job keep their CPUs"
        time.sleep(0.2)


def test_a_gpu_that_the_cluster_lacks_is_refused(command, capsys):
    assert main([*command, "--device", "cuda"]) == 1
    assert "device cuda: the cluster has no such GPU; leave --device out" in capsys.readouterr().err
