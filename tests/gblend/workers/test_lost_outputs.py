"""Jobs on a cluster whose output the workers do not see, or whose CPUs are taken."""

import logging
import os
import threading
from pathlib import Path

import pytest
import ray

import gblend
from gblend.errors import GblendError
from gblend.pipelines import ray_rows
from gblend.process.logs import handle_log
from tests.support.media import ordinary_clip
from tests.support.tiny_search import CONFIG, write_data

pytestmark = pytest.mark.slow


@pytest.fixture
def unshared(tmp_path, monkeypatch, ray_session) -> str:
    """A path that leads to an empty directory in this process, and to nothing in the workers."""
    (tmp_path / "local" / "disk").mkdir(parents=True)
    descriptor = os.dup2(opened := os.open(tmp_path / "local", os.O_RDONLY), 987, inheritable=False)
    os.close(opened)
    yield f"/proc/self/fd/{descriptor}/disk/out"
    os.close(descriptor)
    assert not list((tmp_path / "local").rglob("*.*"))


@pytest.fixture
def clips(tmp_path) -> gblend.Manifest:
    for name in ("a", "b"):
        ordinary_clip(tmp_path / "videos" / "train" / name / f"{name}.mp4")
    return gblend.Manifest.from_folder(tmp_path / "videos", val=0.0)


def test_preprocess_writes_no_shard_where_the_driver_would_not_find_it(clips, unshared):
    with pytest.raises(GblendError, match=f"the nodes do not share {unshared}"):
        gblend.preprocess(clips, out=unshared, modalities=["logmel"])


def test_training_does_not_start_where_the_driver_would_not_find_it(tmp_path, unshared):
    with pytest.raises(GblendError, match=f"the nodes do not share {unshared}"):
        gblend.fit(write_data(tmp_path / "data"), CONFIG, method="equal", out=unshared)


def test_preprocess_says_that_it_waits_for_cpus_and_goes_on_when_they_are_free(
    clips, tmp_path, monkeypatch, ray_session
):
    monkeypatch.setattr("gblend.pipelines.ray_rows.FIRST_LINE_S", 0.5)
    other_job, lines = ray.util.placement_group([{"CPU": 2}]), []
    assert other_job.wait(60)
    (backstop := threading.Timer(60, ray.util.remove_placement_group, [other_job])).start()

    def hear(record: logging.LogRecord) -> None:
        if record.getMessage().startswith("waiting"):
            lines.append(record.getMessage())
            backstop.cancel()
            ray.util.remove_placement_group(other_job)

    with handle_log(hear):
        assert len(gblend.preprocess(clips, out=tmp_path / "data", modalities=["logmel"])) == 2
    assert "other jobs use the CPUs (0 of 2 are free)" in lines[0]
    assert not list(Path(tmp_path, "data").glob(".*"))


def test_a_job_logs_that_the_cluster_lacks_the_resource_that_it_waits_for(ray_session, monkeypatch):
    monkeypatch.setattr("gblend.pipelines.ray_rows.FIRST_LINE_S", 0.0)
    done, lines = threading.Event(), []
    with handle_log(lambda record: (lines.append(record.getMessage()), done.set())):
        ray_rows._report_waits([("TPU", None)], done)
    assert lines == ["waiting for a TPU: the cluster has none; add a node with `ray start --address`"]
