"""A dataset that is larger than the cache is read by byte ranges, and gives the batches of a local disk."""

import shutil
from dataclasses import replace
from pathlib import Path

import fsspec
import fsspec.config
import numpy as np
import pyarrow as pa
import pytest
import torch
from torch.utils.data import DataLoader

from benchmarks.shared.object_store import object_store
from gblend import ClipDataset
from gblend.config import InputConfig, TrainConfig
from gblend.data.batches import measuring_loader, training_batches, training_loader
from gblend.data.choose_window import Views
from gblend.data.run_data import load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.storage import range_file, store_errors
from gblend.storage.range_file import request_pool
from gblend.storage.range_index import make_range_index, parse_range_index
from gblend.storage.shard_cache import ShardCache
from tests.support.shards import Clip, write_dataset, write_done

FRAMES = 200
WINDOW = InputConfig(frames=4, frame_step=2, crop_px=32, scale_px=40, mel_frames=20)
CONFIG = TrainConfig(name="test", input=WINDOW, missing="zero")
SPEC = FeatureSpec(rgb=RgbSpec(fps=20.0, short_side_px=48))


def noise(name: str, seed: int, *, frames: int = FRAMES, video: bool = True, audio: bool = True) -> Clip:
    rng = np.random.default_rng(seed)
    return Clip(
        name=name,
        label=seed % 3,
        frames=rng.integers(256, size=(frames, 48, 56, 3), dtype=np.uint8) if video else None,
        flow=rng.integers(256, size=(frames - 1, 96, 56), dtype=np.uint8) if video else None,
        logmel=rng.normal(size=(5 * frames, 40)).astype(np.float16) if audio else None,
    )


@pytest.fixture(scope="module")
def local(tmp_path_factory) -> Path:
    """A dataset without indexes, as earlier releases wrote it. Some clips are short or lack a modality."""
    root = tmp_path_factory.mktemp("data")
    clips = [noise(f"c{i}", i) for i in range(9)]
    clips += [noise("short", 9, frames=3), noise("no video", 10, video=False), noise("no audio", 11, audio=False)]
    write_dataset(root, {"train": clips, "test": [noise("t0", 12), noise("t1", 13)]}, spec=SPEC, per_shard=4)
    write_done(root)
    return root


@pytest.fixture
def store(local, tmp_path, monkeypatch):
    """A server whose bucket ``b`` has a copy of the dataset."""
    shutil.copytree(local, tmp_path / "b" / "data")
    monkeypatch.setattr(store_errors, "WAITS_S", (0.0, 0.0, 0.0))
    with object_store(tmp_path) as server:
        monkeypatch.setitem(fsspec.config.conf, "s3", {"endpoint_url": server.endpoint})
        yield server
        request_pool().shutdown()  # Requests for later batches would otherwise go on without a server.
        range_file._pool.cache_clear()


@pytest.fixture
def remote(source, local) -> str:
    fsspec.filesystem("memory").put(f"{local}/", "/source/data/", recursive=True)
    return f"{source}/data"


def size_of(root: Path) -> int:
    return sum(path.stat().st_size for path in root.rglob("*.arrow"))


def small_cache(folder: Path, local: Path) -> LoaderSettings:
    return LoaderSettings(cache=ShardCache(str(folder), limit_bytes=size_of(local) // 100), memory_bytes=0)


def epoch(data: str, feeding: LoaderSettings | None = None, config: TrainConfig = CONFIG) -> list[torch.Tensor]:
    """Return the arrays of random windows of T, and of central windows of V and test."""
    run = load_run_data(data, config, feeding)
    order = training_batches(len(run.train), batch_size=3, entropy=(0,), rank=0, world=1)
    batches = list(training_loader(run.train, order, (0,)))
    for clips in (run.heldout, run.splits["test"]):
        batches += measuring_loader(clips, range(len(clips)), batch_size=4, rank=0, world=1)
    return [values for batch in batches for values in (*batch.arrays.values(), *batch.present.values())]


def assert_same(first, second) -> None:
    assert len(first) == len(second)
    assert all(map(torch.equal, first, second))


def test_an_index_points_to_the_bytes_that_arrow_reads(local):
    path = local / "train/00002/rgb.arrow"
    with path.open("rb") as file:
        entries, schema = parse_range_index(pa.py_buffer(make_range_index(file)[0]))
    stored, table = path.read_bytes(), pa.ipc.open_file(path).read_all()
    assert schema.equals(table.schema, check_metadata=True)
    for entry, frames in zip(entries.to_pylist(), table["frames"].to_pylist(), strict=True):
        assert entry["image_bytes"] == (frames and [len(frame) for frame in frames])
        assert stored[entry["data_start"] : entry["end"]].startswith(b"".join(frames or []))


@pytest.mark.parametrize("alignment", ["stretch", "exact"])
def test_batches_are_those_of_a_local_disk(local, remote, tmp_path, alignment):
    config = replace(CONFIG, input=replace(WINDOW, mel_alignment=alignment))
    assert_same(epoch(remote, small_cache(tmp_path, local), config), epoch(str(local), None, config))


def test_h264_windows_are_fetched_from_their_key_frame(source, tmp_path):
    local, spec = tmp_path / "data", replace(SPEC, modalities=("rgb", "logmel"), rgb=replace(SPEC.rgb, codec="h264"))
    clips = [noise(f"c{i}", i, frames=60) for i in range(9)]
    write_dataset(local, {"train": [*clips, noise("short", 9, frames=3)], "test": [noise("t", 10)]}, spec=spec)
    write_done(local)
    fsspec.filesystem("memory").put(f"{local}/", "/source/data/", recursive=True)
    assert_same(epoch(f"{source}/data", small_cache(tmp_path / "cache", local)), epoch(str(local)))
    assert not list((tmp_path / "cache").glob("*.arrow"))


def test_the_first_node_adds_indexes_and_others_fetch_a_small_part_of_the_dataset(local, store, tmp_path):
    expected = epoch(str(local))
    assert_same(epoch("s3://b/data", small_cache(tmp_path / "first", local)), expected)
    assert len(list((tmp_path / "b").rglob("*.index"))) == 3 * 4
    store.take_counts()
    assert_same(epoch("s3://b/data", small_cache(tmp_path / "second", local)), expected)
    assert store.take_counts()["bytes"] < 0.1 * size_of(local)  # A window spans 7 of 200 frames.
    assert sum(path.stat().st_size for path in (tmp_path / "second").glob("*.index")) <= size_of(local) // 100


def test_throttling_and_dropped_connections_change_no_batch(local, store, tmp_path):
    store.take_counts(throttle_every=23, drop_every=17)
    assert_same(epoch("s3://b/data", small_cache(tmp_path / "cache", local)), epoch(str(local)))
    assert store.take_counts()["faults"] >= 4


def overwrite(path: Path) -> None:
    stored = bytearray(path.read_bytes())
    stored[5000:-1000:4000] = bytes(255 - value for value in stored[5000:-1000:4000])
    path.write_bytes(stored)


@pytest.mark.parametrize("has_index", [True, False])
@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (overwrite, "has changed or is damaged"),
        (lambda path: path.write_bytes(path.read_bytes()[:999]), "has changed or is damaged"),
        (Path.unlink, "is missing"),
    ],
    ids=["changed", "cut", "deleted"],
)
def test_a_damaged_file_is_never_trained_on(local, store, tmp_path, damage, message, has_index):
    path = tmp_path / "b/data/train/00001/logmel.arrow"
    if has_index:
        with path.open("rb") as file:
            path.with_suffix(".index").write_bytes(make_range_index(file)[0])
    damage(path)
    with pytest.raises(
        ValueError, match=rf"^s3://b/data/train/00001/logmel.arrow .*{message}.*preprocess` with logmel"
    ):
        epoch("s3://b/data", small_cache(tmp_path / "cache", local))


def test_a_damaged_index_or_that_of_another_file_is_made_again(local, remote, tmp_path):
    epoch(remote, small_cache(tmp_path / "first", local))
    fs, first, second = fsspec.filesystem("memory"), *(f"/source/data/train/0000{i}/rgb.index" for i in (0, 1))
    right = fs.cat([first, second])
    fs.pipe({first: right[second], second: right[second][:-40] + bytes(40)})
    assert_same(epoch(remote, small_cache(tmp_path / "second", local)), epoch(str(local)))
    assert fs.cat([first, second]) == right


def test_a_store_that_cannot_be_written_is_read_all_the_same(local, remote, tmp_path, monkeypatch, caplog):
    def deny(*_, **__):
        raise PermissionError

    monkeypatch.setattr(type(fsspec.filesystem("memory")), "pipe_file", deny)
    monkeypatch.setattr("gblend.storage.range_file._read_only", set())
    assert_same(epoch(remote, small_cache(tmp_path, local)), epoch(str(local)))
    assert "every node makes its own" in caplog.text


def test_several_views_of_a_clip_are_those_of_a_local_disk(local, remote, tmp_path):
    def views(data, feeding):
        clips = load_run_data(data, CONFIG, feeding).splits["test"].select_modalities(("flow", "logmel"))
        clips.views, clips.feed = Views(windows_in_time=3, crops="three"), None
        batches = measuring_loader(clips, range(len(clips)), batch_size=4, rank=0, world=1)
        return [values for batch in batches for values in batch.arrays.values()]

    assert_same(views(remote, small_cache(tmp_path, local)), views(str(local), None))


@pytest.mark.parametrize("window", [WINDOW, None])
def test_a_clip_dataset_reads_by_ranges_also_in_forked_processes(local, remote, tmp_path, window):
    def inputs(data, **options):
        clips = ClipDataset(data, split="test", window=window, cache_dir=str(tmp_path), cache_gib=1e-5)
        batches = [clips[1], *DataLoader(clips, batch_size=2, collate_fn=ClipDataset.collate, **options)]
        return [values for batch in batches for values in batch["inputs"].values()]

    assert_same(inputs(remote, num_workers=1, multiprocessing_context="fork"), inputs(str(local)))
    assert not list(tmp_path.glob("*.arrow"))
