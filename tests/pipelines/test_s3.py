"""Datasets on a local S3 server: the bytes are the same as on a disk, and no fault leaves half a shard."""

import multiprocessing
import random
from multiprocessing.connection import Connection

import pytest

from gblend.data.clip_index import read_index
from gblend.data.shard_reader import ClipReader
from gblend.errors import StoreError
from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import preprocess
from gblend.pipelines.decoding import subprocess_pipe
from gblend.pipelines.manifest import read_manifest, write_manifest
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.write_shard import write_shard
from gblend.storage.dataset_files import find_done, read_dataset_info
from gblend.storage.files import Store
from tests.support.forked_decoder import FORKED
from tests.support.s3_objects import objects, put
from tests.support.small_jobs import FEATURES, GOOD, contents
from tests.support.text_tables import parse_table

pytestmark = pytest.mark.slow

NAMES = [*GOOD[:6], "corrupt.mp4", "missing.mp4", "mute.mkv"]
SHARD = "train/00000"


@pytest.fixture
def rows():
    text = "path,split,label\n" + "".join(f"{n},train,{'ab'[i % 2]}\n" for i, n in enumerate(NAMES))
    return build_manifest(parse_table(text, what="x"), files=NAMES)[0]


def shard_config(out, videos):
    return PreprocessConfig(manifest="", out=str(out), videos=str(videos), features=FEATURES)


def upload(client, bucket, folder, prefix):
    for path in folder.iterdir():
        put(client, bucket, f"{prefix}/{path.name}", path.read_bytes())


def config(root, manifest, out, **changes):
    values = {"features": FEATURES, "clips_per_shard": 2, "max_error_rate": 0.5, **changes}
    return PreprocessConfig(manifest=str(manifest), videos=str(root), out=str(out), **values)


def quietly(settings):
    return preprocess(settings)


@pytest.fixture
def manifest(tmp_path):
    text = "path,split,label\n" + "".join(
        f"{n},{('train', 'train', 'val', 'test')[i % 4]},{'ab'[i % 2]}\n" for i, n in enumerate(NAMES)
    )
    table, _ = build_manifest(parse_table(text, what="x"), files=NAMES)
    write_manifest(table, str(tmp_path / "clips.parquet"))
    return tmp_path / "clips.parquet"


def test_a_job_on_s3_gives_the_bytes_that_a_job_on_a_disk_gives(
    ray_session, s3_server, s3_client, s3_bucket, videos, manifest, tmp_path
):
    upload(s3_client, s3_bucket, videos, "videos")
    write_manifest(read_manifest(str(manifest)).table, f"s3://{s3_bucket}/clips.parquet")
    settings = config(f"s3://{s3_bucket}/videos/", f"s3://{s3_bucket}/clips.parquet", f"s3://{s3_bucket}/data/")
    made = quietly(settings)
    assert made.reasons == {"unreadable": 1, "missing-file": 1}
    quietly(config(videos, manifest, tmp_path / "data"))
    remote, local = objects(s3_client, s3_bucket, "data"), contents(tmp_path / "data")
    assert {name: data for name, data in remote.items() if name != "media.parquet"} == local
    for name, data in remote.items():
        for secret in (s3_server.endpoint, "127.0.0.1", "test-access-key", "test-secret-key"):
            assert secret.encode() not in data, name

    again = quietly(settings)
    assert again.kept_shards == again.shards
    data = f"s3://{s3_bucket}/data"
    s3_client.delete_object(Bucket=s3_bucket, Key="data/train/00000/done.json")
    put(s3_client, s3_bucket, "data/val/00000/rgb.arrow", b"torn")
    repaired = quietly(settings)
    assert repaired.kept_shards == repaired.shards - 2
    assert objects(s3_client, s3_bucket, "data") == remote

    info = read_dataset_info(data)
    assert info == read_dataset_info(str(tmp_path / "data"))
    index = read_index(data, info, "train", ("rgb", "flow", "logmel"))
    assert index.clip_ids == read_index(str(tmp_path / "data"), info, "train", ("rgb",)).clip_ids
    remote_reader = ClipReader(data, info, ("rgb", "logmel"))
    local_reader = ClipReader(str(tmp_path / "data"), info, ("rgb", "logmel"))
    for shard, row in zip(index.shards, index.rows.tolist(), strict=True):
        far, near = remote_reader.read(shard, row), local_reader.read(shard, row)
        assert [bytes(image) for image in far.rgb] == [bytes(image) for image in near.rgb]
        assert (far.logmel is None) == (near.logmel is None)
        assert far.logmel is None or (far.logmel == near.logmel).all()


def test_a_root_and_a_dataset_may_be_whole_buckets(s3_client, s3_bucket, videos, rows, tmp_path):
    upload(s3_client, s3_bucket, videos, "v")
    write_shard(SHARD, rows, shard_config(f"s3://{s3_bucket}", f"s3://{s3_bucket}/v"))
    write_shard(SHARD, rows, shard_config(tmp_path, videos))
    assert objects(s3_client, s3_bucket, SHARD) == contents(tmp_path / SHARD)
    assert find_done(Store(f"s3://{s3_bucket}/"), SHARD) is not None
    assert Store(f"s3://{s3_bucket}").directories("") == ["train", "v"]


@pytest.mark.parametrize("lost", range(6))
def test_a_shard_whose_files_stop_arriving_is_not_there_and_the_rerun_makes_it(
    s3_client, s3_bucket, videos, rows, tmp_path, monkeypatch, lost
):
    write_shard(SHARD, rows, shard_config(tmp_path, videos))
    whole = contents(tmp_path / SHARD)
    settings = shard_config(f"s3://{s3_bucket}/data", videos)
    store = Store(settings.out)
    write_shard(SHARD, rows.slice(1), settings)  # Files of other rows must not make the half shard readable either.
    sent = []
    put_file = store.fs.put_file

    def failing(local, path):
        if len(sent) == lost:
            raise ConnectionResetError("the network is gone")
        sent.append(path)
        return put_file(local, path)

    with monkeypatch.context() as patch:
        patch.setattr(store.fs, "put_file", failing)
        patch.setattr("time.sleep", lambda seconds: None)
        with pytest.raises(StoreError, match=r"s3://.*/data cannot be used, 7 attempts failed: ConnectionResetError; "):
            write_shard(SHARD, rows, settings)
    assert len(sent) == lost
    assert find_done(store, SHARD) is None
    assert "done.json" not in objects(s3_client, s3_bucket, f"data/{SHARD}")
    write_shard(SHARD, rows, settings)
    assert objects(s3_client, s3_bucket, f"data/{SHARD}") == whole


def write_and_tell(told: Connection, *work) -> None:
    """Write a shard, and say when that begins and ends. This function runs in a process of its own."""
    subprocess_pipe.subprocess = FORKED
    told.send("ready")
    write_shard(*work)
    told.send("done")


def test_a_writer_killed_at_any_moment_leaves_no_readable_half_shard(
    s3_server, s3_client, s3_bucket, videos, rows, tmp_path
):
    write_shard(SHARD, rows, shard_config(tmp_path, videos))
    whole = contents(tmp_path / SHARD)
    settings = shard_config(f"s3://{s3_bucket}/data", videos)
    store = Store(settings.out)

    def writer():
        """Return a process that is about to write the shard anew, and what hears of its end."""
        s3_client.delete_object(Bucket=s3_bucket, Key=f"data/{SHARD}/done.json")
        told, tells = multiprocessing.Pipe(duplex=False)
        process = multiprocessing.get_context("forkserver").Process(
            target=write_and_tell, args=(tells, SHARD, rows, settings)
        )
        process.start()
        assert told.recv() == "ready"
        return process, told

    first, told = writer()
    before = len(s3_server.requests())
    assert told.recv() == "done"
    needed = len(s3_server.requests()) - before
    first.join()
    rng = random.Random(0)
    outcomes = []
    for _ in range(5):
        process, told = writer()
        last = len(s3_server.requests()) + rng.randrange(1, needed)
        while len(s3_server.requests()) < last and not told.poll(0.01):
            pass
        process.kill()
        process.join()
        left = objects(s3_client, s3_bucket, f"data/{SHARD}")
        done = find_done(store, SHARD)
        assert all(whole[name] == data for name, data in left.items())
        assert done is None or left == whole
        outcomes.append(done is None)
    assert any(outcomes), "no kill came in time to prove anything"
    write_shard(SHARD, rows, settings)
    assert objects(s3_client, s3_bucket, f"data/{SHARD}") == whole


def test_a_bucket_that_does_not_exist_is_said_and_not_made(s3_client, videos, rows, manifest):
    store = Store("s3://no-such-bucket/data")
    for use in (
        lambda: store.write("x", b"1"),
        lambda: find_done(store, SHARD),
        lambda: write_shard(SHARD, rows, shard_config(store.url, videos)),
        lambda: quietly(config(videos, manifest, store.url)),
        lambda: quietly(config("s3://no-such-bucket/videos", manifest, "/nowhere")),
    ):
        with pytest.raises(StoreError, match=r"s3://no-such-bucket/\w+ cannot be used: there is no such bucket; make"):
            use()
    assert "no-such-bucket" not in {b["Name"] for b in s3_client.list_buckets()["Buckets"]}


def test_a_tree_on_s3_becomes_a_manifest_on_s3(s3_client, s3_bucket):
    for name in ("dog/a.mp4", "dog/b.mp4", "cat/c#1.mp4", "cat/notes.txt"):
        put(s3_client, s3_bucket, name, b"1")
    files = list_root(MediaRoot(url=f"s3://{s3_bucket}")).files
    assert files.to_pylist() == ["cat/c#1.mp4", "cat/notes.txt", "dog/a.mp4", "dog/b.mp4"]
    table, _ = build_manifest(from_folder(files), files=files)
    write_manifest(table, f"s3://{s3_bucket}/out/clips.parquet")
    assert sorted(read_manifest(f"s3://{s3_bucket}/out/clips.parquet").table["uri"].to_pylist()) == [
        "cat/c#1.mp4",
        "dog/a.mp4",
        "dog/b.mp4",
    ]
    assert [name for name in objects(s3_client, s3_bucket, "out")] == ["clips.parquet"]
