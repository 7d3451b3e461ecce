"""Training reads remote data through a cache as it reads a disk, and its files are fetched ahead of the batches."""

import threading
import time
from pathlib import Path

import fsspec
import pytest

from gblend.config import InputConfig, TrainConfig
from gblend.data.batches import training_batches, training_loader
from gblend.data.clip_index import read_index
from gblend.data.prefetch import Prefetch
from gblend.data.run_data import load_run_data
from gblend.data.shard_reader import ClipReader
from gblend.data.shared_loader import LoaderSettings, describe_reading
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.shard_cache import ShardCache, StoredFile
from gblend.storage.shard_files import ShardFiles
from tests.support.shards import gradient_clip, write_dataset, write_done
from tests.support.small_cache import make_cache, name, names, wait_for

CONFIG = TrainConfig(name="test", input=InputConfig(frames=3, crop_px=16, mel_frames=10), modalities=("rgb", "logmel"))


@pytest.fixture(scope="module")
def local(tmp_path_factory) -> Path:
    """A dataset of 8 shards on a disk."""
    root = tmp_path_factory.mktemp("data")
    clips = [gradient_clip(f"c{i}", seed=i, label=i % 3) for i in range(28)]
    tests = [gradient_clip(f"t{i}", seed=i) for i in range(2)]
    write_dataset(root, {"train": clips, "test": tests}, spec=FeatureSpec(rgb=RgbSpec(fps=20.0)), per_shard=4)
    write_done(root)
    return root


@pytest.fixture
def remote(source, local) -> str:
    """The same dataset in the remote directory."""
    fsspec.filesystem("memory").put(f"{local}/", "/source/data/", recursive=True)
    return f"{source}/data"


def join(prefetch):
    for thread in prefetch._threads:
        thread.join()


def test_local_files_are_read_where_they_are(local, tmp_path):
    info = read_dataset_info(str(local))
    for data in (str(local), f"file://{local}"):
        files = ShardFiles(data, make_cache(tmp_path))
        assert len(read_index(files, info, "train", ("rgb",))) == 28
        assert ClipReader(files, info, ("rgb",)).read("train/00000", 0).rgb
    assert not (tmp_path / "cache").exists()


def batches_of(data, feeding=None):
    run = load_run_data(data, CONFIG, feeding)
    batches = training_batches(len(run.train), batch_size=6, entropy=(0,), rank=0, world=1)
    return list(training_loader(run.train, batches, (0,)))


def assert_same(some, others) -> None:
    assert len(some) == len(others) > 1
    for one, other in zip(some, others, strict=True):
        assert one.position.tolist() == other.position.tolist()
        for modality, values in one.arrays.items():
            assert values.equal(other.arrays[modality])


@pytest.mark.guarantee("batches")
def test_training_reads_the_same_through_a_cache_and_only_what_it_trains_on(local, remote, tmp_path):
    cache = ShardCache(str(tmp_path / "cache"), limit_bytes=2**30)
    assert_same(batches_of(str(local)), batches_of(remote, LoaderSettings(cache=cache)))
    files = ShardFiles(remote)
    shards = [shard.name for shard in read_dataset_info(remote).shards]
    read = {(shard, file) for shard in shards for file in ("clips.arrow", "rgb.arrow", "logmel.arrow")}
    unread = {("test/00000", "rgb.arrow"), ("test/00000", "logmel.arrow")}
    assert names(tmp_path) == {name(files.stored(*one)) for one in read - unread}


def test_a_cache_smaller_than_the_data_is_enough(local, remote, tmp_path):
    files = ShardFiles(remote)
    largest = max(files.stored(f"train/{i:05d}", "rgb.arrow").size for i in range(7))
    cache = ShardCache(str(tmp_path / "cache"), limit_bytes=4 * largest)
    assert_same(batches_of(str(local)), batches_of(remote, LoaderSettings(cache=cache)))
    assert sum(path.stat().st_size for path in (tmp_path / "cache").iterdir()) <= 4 * largest


@pytest.mark.parametrize(("spare", "choice"), [(0, "each node copies"), (-1, "windows are read by byte ranges: about")])
def test_a_dataset_is_copied_if_it_fits_into_the_cache(local, remote, tmp_path, spare, choice):
    needed = sum(path.stat().st_size for name in ("rgb", "logmel") for path in local.glob(f"*/*/{name}.arrow"))
    cache = ShardCache(str(tmp_path / "cache"), limit_bytes=needed + spare)
    assert choice in describe_reading(load_run_data(remote, CONFIG, LoaderSettings(cache=cache)).train)
    assert describe_reading(load_run_data(str(local), CONFIG, LoaderSettings(cache=cache)).train) is None


def test_a_shard_that_is_not_finished_is_one_line(remote, tmp_path):
    fsspec.filesystem("memory").rm("/source/data/train/00003/done.json")
    with pytest.raises(
        ValueError, match=r"^memory://source/data/train/00003/done.json is missing or damaged; .*preprocess`$"
    ):
        batches_of(remote, LoaderSettings(cache=make_cache(tmp_path, files=100)))


def test_prefetching_stays_ahead_of_the_batches_by_so_many_bytes(remote, tmp_path):
    files = ShardFiles(remote, ShardCache(str(tmp_path / "cache"), limit_bytes=2**30))
    steps = [[(f"train/{i:05d}", "rgb.arrow")] for i in (3, 1, 3, 0, 2, 5)]
    sizes = [files.stored(*step[0]).size for step in steps]

    def cached() -> int:
        return len(names(tmp_path)) if (tmp_path / "cache").exists() else 0

    prefetch = Prefetch(files, steps, ahead_bytes=sizes[0] + sizes[1])
    wait_for(lambda: cached() == 2)
    time.sleep(0.1)
    assert names(tmp_path) == {name(files.stored(*steps[i][0])) for i in (0, 1)}
    prefetch.reached(2)
    wait_for(lambda: cached() == 4)
    prefetch.reached(5)
    join(prefetch)
    assert cached() == 5


def test_what_prefetching_cannot_have_is_told_by_the_reader(remote, tmp_path):
    fsspec.filesystem("memory").rm("/source/data/train/00002/rgb.arrow")
    with pytest.raises(ValueError, match=r"^memory://source/data/train/00002/rgb.arrow is missing; copy it from"):
        batches_of(remote, LoaderSettings(cache=make_cache(tmp_path, files=100)))


def test_loader_processes_share_a_cache_of_s3(local, s3_server, s3_client, s3_bucket, tmp_path):
    for path in local.rglob("*.*"):
        s3_client.put_object(Bucket=s3_bucket, Key=f"data/{path.relative_to(local)}", Body=path.read_bytes())
    before = len(s3_server.requests())
    cache = ShardCache(str(tmp_path / "cache"), limit_bytes=2**30, sharers=2)
    got = batches_of(f"s3://{s3_bucket}/data", LoaderSettings(processes=2, cache=cache))
    assert_same(batches_of(str(local)), got)
    fetched = [r for r in s3_server.requests()[before:] if r.startswith("GET") and r.endswith("rgb.arrow")]
    assert len(fetched) == len(set(fetched)) == 7


@pytest.fixture
def died(monkeypatch) -> list:
    """Errors that have ended a thread."""
    errors: list = []
    monkeypatch.setattr(threading, "excepthook", lambda args: errors.append(args.exc_value))
    return errors


def test_threads_that_fetch_ahead_agree_on_where_they_are(died):
    fetched: list = []
    files = ShardFiles("memory://flaky", ShardCache(limit_bytes=1))
    files.cache.fetch = fetched.append
    files.stored = lambda shard, name: StoredFile(url=name, sha256="", size=1)
    names = [f"{i:03d}.arrow" for i in range(200)]
    join(Prefetch(files, [[("train/00000", name)] for name in names], ahead_bytes=1000))
    assert (died, sorted(file.url for file in fetched)) == ([], names)


def test_a_source_that_does_not_respond_ends_fetching_ahead_without_a_traceback(flaky, died):
    flaky.period = 1
    files = ShardFiles("memory://flaky", ShardCache(limit_bytes=1))
    files.cache.fetch = pytest.fail
    join(Prefetch(files, [[("train/00000", "rgb.arrow")]], ahead_bytes=10))
    assert died == []
    assert flaky.requests == 7
