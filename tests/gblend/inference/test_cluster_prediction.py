"""Which tasks decode for the GPUs of a cluster, and where."""

from functools import partial

import pyarrow as pa
import pytest
import ray
from hypothesis import given, strategies as st

from gblend.errors import JobError
from gblend.inference.inputs.clip_keys import Clip
from gblend.inference.inputs.sources import Source
from gblend.inference.parquet.decoding_tasks import plan_tasks
from gblend.inference.parquet.ray_gpus import _complete_parts, attempt_files, decoding_nodes
from gblend.inference.parquet.writer import Part, by_download
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.ray_rows import MAX_ATTEMPTS, count_attempts
from gblend.workers.actor_pool import spread_rows
from tests.support.cases import examples
from tests.support.media import steady, write_media
from tests.support.small_classifiers import photo_model


def source(name: str, *, root: str = "/videos", start_s: float | None = None, length_s: float = 10.0) -> Source:
    end_s = None if start_s is None else start_s + length_s
    return Source(name=name, entry=MediaRoot(url=root).entry(name), start_s=start_s, end_s=end_s)


@pytest.mark.parametrize(
    ("root", "name", "count", "length_s", "sizes"),
    [
        ("/videos", "a.mp4", 360, 10.0, [3] * 120),
        ("/videos", "a.mp4", 5, 60.0, [1] * 5),
        ("/videos", "a.mp4", 5, 1.0, [5]),
        ("s3://bucket", "a.mp4", 360, 10.0, [90] * 4),
        ("/videos", "a.MPG", 360, 10.0, [360]),
        ("s3://bucket", "a.ts", 360, 10.0, [360]),
    ],
)
def test_a_video_is_divided_by_seconds_unless_each_task_would_read_all_of_it(root, name, count, length_s, sizes):
    segments = [(row, source(name, root=root, start_s=row * length_s, length_s=length_s)) for row in range(count)]
    tasks = [*plan_tasks([dict(segments[first : first + 6]) for first in reversed(range(0, count, 6))])]
    assert [*map(len, tasks)] == sizes
    assert [row for task in tasks for row in task] == [*range(count)]


@pytest.mark.parametrize("start_s", [None, 20.0])
def test_short_files_share_tasks(start_s):
    part = {row: source(f"{row}.mp4", start_s=start_s) for row in range(66)}
    assert [*map(len, plan_tasks([part]))] == [22] * 3


SOURCES = st.builds(
    source,
    st.sampled_from(["a.mp4", "b.mp4", "c.ts"]),
    root=st.sampled_from(["/videos", "s3://bucket"]),
    start_s=st.none() | st.floats(0, 100),
    length_s=st.floats(1, 40),
)


@examples(30)
@given(st.lists(st.lists(SOURCES, min_size=1, max_size=40), min_size=1, max_size=4))
def test_the_rows_of_the_tasks_complete_every_part_even_if_they_come_twice(of_parts):
    rows = iter(range(1000))
    parts = [{next(rows): each for each in sources} for sources in of_parts]
    tasks = [*plan_tasks(parts)]
    assert sorted(row for task in tasks for row in task) == [row for part in parts for row in part]
    completed = _complete_parts((pa.table({"row": task}) for task in tasks for _ in range(2)), parts)
    assert sorted((at, table["row"].to_pylist()) for at, table in completed) == [*enumerate(map(list, parts))]


@examples(30)
@given(st.lists(st.tuples(SOURCES, st.integers(1, 40)), min_size=1, max_size=4), st.integers(1, 16))
def test_workers_share_the_parts_of_remote_videos_with_few_downloads(files, workers):
    clips = [Clip(source=each, versions=[], key="") for each, count in files for _ in range(count)]
    parts = [Part(name=str(row), rows=[row], clips=[clip]) for row, clip in enumerate(clips)]
    groups = [*by_download(parts, workers=workers)]
    assert [part for group in groups for part in group] == parts
    assert max(map(len, groups)) < len(parts) / workers + 1
    assert sum(group[0].first_source.is_remote for group in groups) < len(files) + workers


@pytest.mark.parametrize(("flags", "selector"), [("--no-monitor", {"gblend-gpu": "!yes"}), ("", {})])
def test_gpu_nodes_decode_unless_kubernetes_would_start_them_for_that(monkeypatch, tmp_path, flags, selector):
    nodes = [
        {"NodeID": "a", "Alive": True, "Resources": {"CPU": 4.0}, "Labels": labels}
        for labels in ({}, {"gblend-gpu": "yes"})
    ]
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAY_ADDRESS", "any")
    monkeypatch.setenv("KUBERAY_GEN_RAY_START_CMD", f"ray start --head {flags}")
    assert decoding_nodes() == selector


def test_a_finished_job_needs_no_gpu():
    assert [*spread_rows([], object, lambda device, attempts: (), device="cuda")] == []


@pytest.mark.slow
def test_files_whose_attempts_never_end_are_named(ray_session):
    attempts, sources = count_attempts(), [source("a.mp4", start_s=0.0), source("a.mp4", start_s=9.0), source("b.mp4")]
    for _ in range(MAX_ATTEMPTS + 1):  # Finished attempts do not count.
        with attempt_files(attempts, "0", sources):
            pass
    ray.get([attempts.begin.remote("0", None) for _ in range(MAX_ATTEMPTS)])
    with pytest.raises(JobError, match=r"died 4 times.* one of a\.mp4, b\.mp4$"), attempt_files(attempts, "0", sources):
        pass


@pytest.mark.release
def test_the_warnings_of_actors_reach_the_driver_once(ray_session, tmp_path, monkeypatch, lines):
    run = photo_model(tmp_path, "tests.support.small_classifiers:WarningColours")
    monkeypatch.setenv("RAY_ADDRESS", ray.get_runtime_context().gcs_address)
    video = write_media(tmp_path / "a.mkv", pts_s=steady(2, 2))
    for predict in (partial(run.write_predictions, out=tmp_path / "out"), run.detect_events):
        lines.clear()
        predict([video, video])
        assert "engine of predict: Ray Data" in lines
        assert lines.count("the encoder warns") == 1
