"""A dataset that `preprocess` has made is opened from its indexes, without a request per shard."""

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem

from gblend import ClipDataset
from gblend.config import InputConfig
from gblend.jobs.cli import main
from tests.support.media import moving_square, steady, tone, write_media

PRESENT = [{"rgb": i != 1, "logmel": i != 2} for i in range(6)]
WINDOW = InputConfig(frames=2, crop_px=16, mel_frames=8)


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    root = tmp_path_factory.mktemp("indexed")
    for i, has in enumerate(PRESENT):
        frames, audio = steady(0.4) if has["rgb"] else None, tone(300.0 + i, seconds=0.4) if has["logmel"] else None
        write_media(root / f"{i}.mkv", pts_s=frames, image=moving_square, waveform=audio)
    (root / "clips.csv").write_text("path,split,label\n" + "".join(f"{i}.mkv,train,{i % 2}\n" for i in range(6)))
    videos = ["--videos", str(root)]
    assert main(["manifest", "csv", "--annotations", f"{root}/clips.csv", *videos, "--out", f"{root}/m.parquet"]) == 0
    flags = ["--modalities", "rgb", "logmel", "--rgb.short-side-px", "16", "--clips-per-shard", "2"]
    assert main(["preprocess", "--manifest", f"{root}/m.parquet", *videos, "--out", f"{root}/data", *flags]) == 0
    return root / "data"


@pytest.mark.parametrize("is_damaged", [False, True])
def test_only_a_dataset_without_its_index_is_opened_shard_by_shard(local, tmp_path, monkeypatch, is_damaged):
    fs, data, read = fsspec.filesystem("memory"), f"memory://{tmp_path.name}", []
    fs.put(f"{local}/", f"{data}/", recursive=True)
    if is_damaged:
        fs.pipe(f"{data}/index.parquet", b"PAR1")
    cat_file = MemoryFileSystem.cat_file
    monkeypatch.setattr(
        MemoryFileSystem, "cat_file", lambda fs, path, **at: read.append(path) or cat_file(fs, path, **at)
    )
    options = {"window": WINDOW, "cache_dir": str(tmp_path), "cache_gib": 1e-9}
    assert ClipDataset(data, missing="drop", **options).clip_ids == ("0.mkv", "3.mkv", "4.mkv", "5.mkv")
    assert any("/train/" in path for path in read) == is_damaged
    monkeypatch.setattr("gblend.storage.range_file.make_range_index", pytest.fail)  # Preprocessing has made them.
    assert [clip["present"] for clip in ClipDataset(data, **options)] == PRESENT
    fs.rm(data, recursive=True)
