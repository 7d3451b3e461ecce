"""`gblend embed` on a Ray cluster. In `tests.pipelines.test_nodes`, it loses a worker and a node."""

import time
from types import SimpleNamespace

import pytest
import ray

import gblend as gb
from gblend.embedding.extractor import MOTION
from gblend.jobs.cli import main
from tests.gblend.embedding.test_motion import STORED, write_pan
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
    assert main([*command, "--accelerator-type", "A100"]) == 1
    assert "--accelerator-type A100: no node of a Ray cluster has this type of GPU" in capsys.readouterr().err


@pytest.mark.release
def test_motion_has_the_bytes_of_one_machine(ray_session, tmp_path, monkeypatch):
    for seed in range(4):
        write_pan(tmp_path / f"media/{seed % 2}/{seed}.mkv", seed=seed)
    clips = gb.Manifest.from_folder(tmp_path / "media")

    def written(out):
        data = gb.preprocess(clips, out=out, modalities=["flow"], rgb=STORED.rgb, flow=STORED.flow)
        assert data.extract(MOTION, name="motion").counts["present"] == 4
        return [file.read_bytes() for file in sorted(out.rglob("motion.arrow"))]

    on_cluster = written(tmp_path / "cluster")
    monkeypatch.setattr("gblend.process.machine_limits.sys", SimpleNamespace(modules={}))
    assert written(tmp_path / "alone") == on_cluster != []
