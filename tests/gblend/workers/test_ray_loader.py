"""Runs whose clips are read by Ray Data, in processes anywhere on the cluster."""

from dataclasses import replace
from pathlib import Path

import pytest
import torch

from gblend.config import ComputeConfig
from gblend.data.batches import Batch
from gblend.data.run_data import load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.methods import RunSpec
from gblend.runs.plan import make_plan
from gblend.runs.runner import Runner
from gblend.storage.shard_cache import ShardCache
from gblend.workers.ray_loader import feed_from_ray
from gblend.workers.train_runs import train_on_cluster
from tests.support.interrupted_runs import assert_same_run
from tests.support.shards import gradient_clip, write_dataset, write_done
from tests.support.tiny_search import CONFIG

pytestmark = pytest.mark.slow

NAIVE = RunSpec(method="naive", seed=0)
CPU = torch.device("cpu")


@pytest.fixture
def data(tmp_path) -> Path:
    """A dataset in which one clip has no audio."""
    counts = {"train": 12, "test": 6}
    clips = {
        split: [gradient_clip(f"{split}{i}", seed=3 * i, label=i % 3) for i in range(count)]
        for split, count in counts.items()
    }
    clips["train"][0] = replace(clips["train"][0], logmel=None)
    root = Path(write_dataset(tmp_path / "data", clips))
    write_done(root)
    return root


@pytest.mark.release
def test_runs_read_by_ray_data_from_s3_are_those_read_from_a_disk(ray_session, data, s3_client, s3_bucket, tmp_path):
    for file in filter(Path.is_file, data.rglob("*")):
        s3_client.upload_file(str(file), s3_bucket, f"data/{file.relative_to(data)}")
    cache = ShardCache(str(tmp_path / "cache"), limit_bytes=1 << 30, sharers=1)
    remote = load_run_data(f"s3://{s3_bucket}/data", CONFIG, LoaderSettings(cache=cache))
    feed_from_ray(remote, readers=2, device=CPU)
    for name, clips in {"ray": remote, "alone": load_run_data(str(data), CONFIG)}.items():
        Runner(data=clips, config=CONFIG, data_path="the same").run(NAIVE, str(tmp_path / name))
    assert_same_run(tmp_path / "ray", tmp_path / "alone")


def test_a_file_that_cannot_be_read_is_one_readable_error(ray_session, data, tmp_path):
    clips = load_run_data(str(data), CONFIG)
    feed_from_ray(clips, readers=1, device=CPU)
    shard = next(data.glob("train/*/rgb.arrow"))
    shard.write_bytes(shard.read_bytes()[: shard.stat().st_size // 2])
    with pytest.raises(ValueError, match=r"rgb\.arrow is not a whole Arrow file") as caught:
        Runner(data=clips, config=CONFIG, data_path="").run(NAIVE, str(tmp_path / "run"))
    assert "\n" not in str(caught.value)


def test_batches_are_pinned_for_a_gpu(ray_session, data, monkeypatch):
    """Pinning itself needs a GPU."""
    monkeypatch.setattr(Batch, "pin_memory", lambda batch: "pinned")
    clips = load_run_data(str(data), CONFIG)
    feed_from_ray(clips, readers=1, device=torch.device("cuda"))
    assert [*clips.train.feed(("rgb",), [([0], None), ([1], None)])] == ["pinned", "pinned"]


def test_ray_data_without_a_cpu_for_each_worker_is_refused_with_the_hint(ray_session, data, tmp_path):
    compute = ComputeConfig(workers=2, ingest="ray")
    plan = make_plan(
        str(data), CONFIG, ["uni:rgb"], [0], compute=compute, directory_of=lambda run: str(tmp_path / run.name)
    )
    with pytest.raises(ValueError, match=r"2 workers with 1 each leave 0; add CPU nodes, use fewer workers, or use"):
        train_on_cluster([plan], compute, storage=str(tmp_path / "ray"))
