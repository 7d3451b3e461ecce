"""`gblend predict` on simulated nodes loses its driver or nodes, and gives the rows of one machine."""

import subprocess
import sys
import time

import pytest

import gblend as gb
from benchmarks.shared.job import environment
from benchmarks.shared.nodes import simulated_nodes
from benchmarks.shared.processes import descendants
from gblend.inference.parquet.directory import read_parts
from tests.support.paths import ROOT
from tests.support.ray_worker import FORKING_NODES
from tests.support.simulated_gpu import GATE, picky_run, write_plain_video
from tests.support.small_classifiers import photo_model, write_photos

pytestmark = pytest.mark.release


def wait_until(condition, job):
    while not condition():
        assert job.poll() is None, "the job has ended before it could be disturbed"
        time.sleep(0.1)


def is_decoding(raylet) -> bool:
    return any("subprocess_main" in process.command for process in descendants(raylet.pid))


def test_a_killed_driver_and_a_killed_node_change_no_row(tmp_path, s3_client, s3_bucket, monkeypatch):
    run = photo_model(tmp_path, "tests.support.slow_colours:encode")
    for file in write_photos(tmp_path / "new", count=40).glob("*/*"):
        s3_client.upload_file(str(file), s3_bucket, f"new/{file.parent.name}/{file.name}")
    s3_client.put_object(Bucket=s3_bucket, Key="new/broken.png", Body=b"\1" * 3000)
    media, out = f"s3://{s3_bucket}/new", f"s3://{s3_bucket}/out.parquet"
    expected = gb.load_run(run).write_predictions(media, out=tmp_path / "alone").to_arrow()
    assert expected["label"].to_pylist() == ["blue"] * 40 + [None] + ["red"] * 40

    def parts():
        listed = s3_client.list_objects_v2(Bucket=s3_bucket, Prefix="out.parquet/part-").get("Contents", [])
        return {each["Key"]: each["LastModified"] for each in listed}

    monkeypatch.setenv("ENCODER_PAUSE_S", "0.3")
    with simulated_nodes(2, program=FORKING_NODES) as nodes:
        command = [sys.executable, "-m", "gblend.jobs.predict", "--run", run.path, media, "--out", out]
        with subprocess.Popen(command, cwd=ROOT, env=environment(nodes.address)) as job:
            wait_until(lambda: len(parts()) >= 2, job)
            job.kill()
        finished, other = parts(), nodes.raylets()[1]
        wait_for_idle = time.monotonic() + 60
        while is_decoding(other) and time.monotonic() < wait_for_idle:  # The workers of the killed driver end.
            time.sleep(0.1)
        with subprocess.Popen(command, cwd=ROOT, env=environment(nodes.address)) as job:
            wait_until(lambda: is_decoding(other), job)
            nodes.kill(other)
            assert len(parts()) < len([*(tmp_path / "alone").glob("part-*")])
            assert job.wait() == 0
    assert read_parts(out) == expected
    assert finished.items() < parts().items()


def test_a_node_without_a_gpu_decodes_for_one_with_a_gpu_and_either_may_be_killed(tmp_path, monkeypatch):
    run, media, out, gate = picky_run(tmp_path), tmp_path / "videos", tmp_path / "out.parquet", tmp_path / "gate"
    write_plain_video(media / "z-black.mkv", 0)  # The encoder waits at this clip, which is in the last part.
    write_plain_video(media / "test-white.mkv", 255)  # It raises for this one.
    (media / "train-broken.mkv").write_bytes(b"\1" * 3000)
    with run:
        expected = run.write_predictions(media, out=tmp_path / "alone").to_arrow().to_pylist()
    gate.mkdir()
    monkeypatch.setenv(GATE, str(gate))
    # The head only runs the driver. The first GPU has the wrong type.
    with simulated_nodes(1, head_cpus=0, program=FORKING_NODES) as nodes:
        with_cpu = nodes.add(num_cpus=2)  # Of four CPUs, the actor reserves one.
        nodes.add(num_cpus=0, num_gpus=1, resources={"accelerator_type:T4": 1})
        gpu_node = {"num_cpus": 2, "num_gpus": 1, "resources": {"accelerator_type:L4": 1}}
        with_gpu = nodes.add(**gpu_node)
        command = [sys.executable, "-m", "gblend.jobs.predict", "--run", run.path, media, "--out", out]
        command += ["--device", "cuda", "--accelerator-type", "L4"]
        with subprocess.Popen(command, cwd=ROOT, env=environment(nodes.address)) as job:
            try:
                wait_until(lambda: is_decoding(with_cpu), job)
                nodes.kill(with_cpu)
                wait_until(lambda: (gate / "waiting").exists() and any(out.glob("part-*")), job)
                assert is_decoding(with_gpu)
                nodes.kill(with_gpu)
                (gate / "open").touch()
                nodes.add(**gpu_node)
                assert job.wait(600) == 0
            finally:
                job.kill()
    assert [file.name for file in gate.glob("accelerator_type:*")] == ["accelerator_type:L4"]
    assert [row["reason"] for row in expected if row["reason"]] == ["internal-error", "unreadable"]
    for row, alone in zip(read_parts(str(out)).to_pylist(), expected, strict=True):
        assert row == {name: pytest.approx(cell, abs=1e-5) for name, cell in alone.items()}
