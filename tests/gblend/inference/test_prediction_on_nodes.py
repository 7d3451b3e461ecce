"""`gblend predict` on two simulated nodes with S3 loses its driver and a node, and gives the rows of one machine."""

import subprocess
import sys
import time

import pytest

import gblend as gb
from benchmarks.shared.job import environment
from benchmarks.shared.nodes import simulated_nodes
from benchmarks.shared.processes import descendants
from gblend.inference.prediction_directory import read_parts
from tests.support.paths import ROOT
from tests.support.small_classifiers import photo_model, write_photos


@pytest.mark.slow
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

    def wait_until(condition, job):
        while not condition():
            assert job.poll() is None, "the job has ended before it could be disturbed"
            time.sleep(0.1)

    monkeypatch.setenv("ENCODER_PAUSE_S", "0.3")
    with simulated_nodes(2) as nodes:
        command = [sys.executable, "-m", "gblend.jobs.predict", "--run", run.path, media, "--out", out]
        with subprocess.Popen(command, cwd=ROOT, env=environment(nodes.address)) as job:
            wait_until(lambda: len(parts()) >= 2, job)
            job.kill()
        finished, other = parts(), nodes.raylets()[1]
        wait_for_idle = time.monotonic() + 60

        def is_decoding():
            return any("subprocess_main" in process.command for process in descendants(other.pid))

        while is_decoding() and time.monotonic() < wait_for_idle:  # The workers of the killed driver end.
            time.sleep(0.1)
        with subprocess.Popen(command, cwd=ROOT, env=environment(nodes.address)) as job:
            wait_until(is_decoding, job)
            nodes.kill(other)
            assert len(parts()) < len([*(tmp_path / "alone").glob("part-*")])
            assert job.wait() == 0
    assert read_parts(out) == expected
    assert finished.items() < parts().items()
