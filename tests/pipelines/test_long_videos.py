"""A remote video whose clips fill several shards is transferred once."""

import glob
from dataclasses import replace
from pathlib import Path

import fsspec
import fsspec.config
import pytest

from benchmarks.shared.object_store import object_store
from gblend.pipelines import dataset, engines
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import PreprocessConfig, ShardError
from gblend.pipelines.decoding.clip_types import ClipRequest, DecodeJob, DecodeLimits, SourceRequest
from gblend.pipelines.decoding.errors import DecoderStartError
from gblend.pipelines.decoding.subprocess_client import DecoderClient
from gblend.pipelines.manifest import write_manifest
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.shards import shard_task
from gblend.storage.scratch import process_scratch
from tests.support.media import ordinary_clip
from tests.support.small_jobs import FEATURES, contents, run
from tests.support.text_tables import parse_table

pytestmark = pytest.mark.slow

NAMES = ["a.mp4", "b.mp4"]


@pytest.fixture(scope="module")
def root(tmp_path_factory) -> Path:
    """Two videos in a bucket, each with clips for three shards of train and one of val."""
    root = tmp_path_factory.mktemp("long")
    for name, hz in zip(NAMES, (440.0, 550.0), strict=True):
        ordinary_clip(root / "b/videos" / name, seconds=4.0, hz=hz)
    rows = [f"{name},{i / 2},{i / 2 + 0.4},{'train' if i < 6 else 'val'},x\n" for i in range(8) for name in NAMES]
    table, _ = build_manifest(parse_table("path,start,end,split,label\n" + "".join(rows), what="x"), files=NAMES)
    write_manifest(table, str(root / "clips.parquet"))
    return root


@pytest.fixture(scope="module")
def expected(root) -> dict[str, bytes]:
    run(replace(settings(root, root / "local"), videos=str(root / "b/videos")))
    return contents(root / "local")


@pytest.fixture
def store(root, monkeypatch):
    with object_store(root) as server:
        monkeypatch.setitem(fsspec.config.conf, "s3", {"endpoint_url": server.endpoint})
        yield server


def settings(root: Path, out: Path, **changes) -> PreprocessConfig:
    paths = {"manifest": str(root / "clips.parquet"), "videos": "s3://b/videos", "out": str(out)}
    return PreprocessConfig(features=FEATURES, clips_per_shard=2, **paths, **changes)


def source_bytes(root: Path) -> int:
    return sum((root / "b/videos" / name).stat().st_size for name in NAMES)


@pytest.mark.parametrize("threads", [1, 3])
def test_threads_share_one_download_and_write_the_bytes_of_a_local_disk(
    root, expected, store, tmp_path, monkeypatch, threads
):
    monkeypatch.setattr(engines, "count_cores", lambda: threads)
    run(settings(root, tmp_path))
    assert store.take_counts()["bytes"] == source_bytes(root)
    assert contents(tmp_path) == expected
    assert not glob.glob(f"{process_scratch()}/*/media.mp4")


def test_a_stopped_job_downloads_only_the_video_that_it_still_needs(root, expected, store, tmp_path, monkeypatch):
    def stop_at_sixth(name, rows, config):
        begun.append(name)
        if len(begun) == 6:
            raise OSError("stopped")
        return write_shard(name, rows, config)

    begun, write_shard = [], shard_task.write_shard
    monkeypatch.setattr(engines, "count_cores", lambda: 1)
    monkeypatch.setattr(shard_task, "write_shard", stop_at_sixth)
    with pytest.raises(ShardError):
        run(settings(root, tmp_path))
    assert not glob.glob(f"{process_scratch()}/*/media.mp4")
    store.take_counts()
    run(settings(root, tmp_path))
    assert store.take_counts()["reads"] == 1
    assert contents(tmp_path) == expected


def test_a_ray_task_writes_all_shards_of_a_video(
    root, expected, tmp_path, monkeypatch, ray_session, s3_server, s3_client, s3_bucket
):
    for name in NAMES:
        s3_client.upload_file(str(root / "b/videos" / name), s3_bucket, f"videos/{name}")
    monkeypatch.setattr(engines, "MAX_THREADS", 0)
    run(replace(settings(root, tmp_path), videos=f"s3://{s3_bucket}/videos"))
    assert [s3_server.requests().count(f"GET /{s3_bucket}/videos/{name}") for name in NAMES] == [1, 1]
    assert contents(tmp_path) == expected


@pytest.mark.release
def test_on_ray_progress_moves_with_every_shard_of_a_video(tmp_path, monkeypatch, ray_session, s3_client, s3_bucket):
    def step(done, *_):
        written.append(len(list((tmp_path / "data").glob("train/*/done.json"))))

    video, written, shards = ordinary_clip(tmp_path / "a.mp4", seconds=4.0), [], 60
    s3_client.upload_file(str(video), s3_bucket, "a.mp4")
    rows = "".join(f"a.mp4,{at / 100},{3 + at / 100},train,x\n" for at in range(shards))
    table, _ = build_manifest(parse_table(f"path,start,end,split,label\n{rows}", what="x"), files=["a.mp4"])
    write_manifest(table, str(tmp_path / "clips.parquet"))
    monkeypatch.setattr(engines, "MAX_THREADS", 0)
    config = replace(settings(tmp_path, tmp_path / "data"), videos=f"s3://{s3_bucket}", clips_per_shard=1)
    dataset.preprocess(config, step=step)
    assert len(written) == shards
    assert written[0] < shards, "the first shard was reported only after the task had written all"


def test_on_ray_the_longest_video_bounds_the_estimate(root, store, tmp_path, monkeypatch):
    monkeypatch.setattr(engines, "MAX_THREADS", 0)
    estimate, _ = dataset.preview(settings(root, tmp_path))
    assert estimate.longest_fraction == pytest.approx(0.5, abs=0.01)
    of_hours = replace(estimate, work_s=estimate.work_s._replace(low=36_000.0, high=36_000.0))
    assert "about 5.0 h on 64 CPU cores" in of_hours.text(cores=64)
    assert "the longest video or shard bounds it" in of_hours.text(cores=64)


def test_a_download_may_take_longer_than_the_limit_for_decoding(root, store, monkeypatch):
    monkeypatch.setattr("gblend.pipelines.decoding.subprocess_client.GRACE_S", 0.0)
    store.take_counts(latency_s=0.8)  # For each of two requests.
    job = DecodeJob(features=FEATURES, limits=DecodeLimits(max_decode_s=1.5))
    request = SourceRequest(
        entry=MediaRoot(url="s3://b/videos").entry("a.mp4"),
        clips=(ClipRequest(clip_id="a", start_s=0, end_s=0.4),),
        modalities=("rgb",),
    )
    decoder = DecoderClient()
    (result,) = decoder.clips(request, job)
    assert result.outcome.presence["frames"] == 4
    decoder.stop()
    store.take_counts()
    with pytest.raises(DecoderStartError):  # The end of a job also ends a download, and is no failure of the clip.
        list(decoder.clips(replace(request, entry=request.entry.root.entry("b.mp4")), job))
    decoder.close()


@pytest.mark.release
def test_the_estimate_counts_a_download_once_for_all_clips_of_its_video(root, store, tmp_path):
    store.take_counts(latency_s=2.0)  # Much longer than a slow, busy machine takes to decode a clip.
    estimate, _ = dataset.preview(settings(root, tmp_path))
    assert estimate is not None
    assert sum(estimate.work_s) / 2 < 16 * 4.0  # A download takes two requests, and there are 16 clips.
