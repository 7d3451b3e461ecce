"""A reader with more files than it keeps mapped reads each index once, and still notices what has changed."""

import os
import pickle
import shutil
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest

from gblend.data import shard_reader
from gblend.data.shard_reader import ClipReader
from gblend.errors import InputError
from gblend.storage import mapped_file
from gblend.storage.dataset_files import DamagedFileError, read_dataset_info
from tests.support import small_jobs

MODALITIES = ("rgb", "logmel")


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shards")
    small_jobs.write_videos(folder)
    small_jobs.run(small_jobs.config(folder, folder, small_jobs.GOOD))
    return folder / "data"


@pytest.fixture
def reader(stored, tmp_path, monkeypatch):
    """A reader that has read every clip, and keeps two files mapped."""
    monkeypatch.setattr(shard_reader, "OPEN_FILES", 2)
    data = str(shutil.copytree(stored, tmp_path / "data"))
    opened = ClipReader(data, read_dataset_info(data), MODALITIES)
    read_all(opened)
    return opened


@pytest.fixture
def mapped(monkeypatch):
    paths, memory_map = [], pa.memory_map
    monkeypatch.setattr(pa, "memory_map", lambda path: paths.append(path) or memory_map(path))
    return paths


def read_all(reader):
    clips = [reader.read(shard.name, row) for shard in reader.info.shards for row in range(shard.clips)]
    return [([bytes(image) for image in clip.rgb], clip.logmel.tobytes()) for clip in clips]


def first_file(reader, name):
    return Path(reader.files.path(reader.info.shards[0].name, name))


def plain_clips(reader):
    folders = [Path(reader.files.data, shard.name) for shard in reader.info.shards]
    rgb, logmel = (
        pa.concat_tables(pa.ipc.open_file(pa.OSFile(f"{folder}/{name}.arrow")).read_all() for folder in folders)
        for name in MODALITIES
    )
    return [
        (frames.as_py(), np.asarray(values.values).tobytes())
        for frames, values in zip(rgb.columns[-1], logmel.columns[-1], strict=True)
    ]


def test_a_second_pass_maps_no_index_and_holds_no_descriptor(reader, mapped):
    descriptors = len(os.listdir("/dev/fd"))
    assert read_all(reader) == plain_clips(reader)
    assert [Path(path).name for path in mapped] == ["rgb.arrow", "logmel.arrow"] * len(reader.info.shards)
    assert len(os.listdir("/dev/fd")) <= descriptors


def test_indexes_beyond_the_limit_are_mapped_again(reader, mapped, monkeypatch):
    monkeypatch.setattr(mapped_file, "MAX_KEPT_INDEXES", 0)
    copy = pickle.loads(pickle.dumps(reader))
    assert read_all(copy) == read_all(copy) == plain_clips(reader)
    assert sum(path.endswith(".index") for path in mapped) == 2 * len(MODALITIES) * len(reader.info.shards)


@pytest.mark.parametrize("contents", [None, b"", b"damaged" * 100])
def test_an_index_that_is_lost_later_costs_no_clip(reader, contents):
    index = first_file(reader, "rgb.index")
    if contents is None:
        index.unlink()
    else:
        index.write_bytes(contents)
    assert read_all(reader) == plain_clips(reader)


def test_bytes_that_are_damaged_later_are_noticed(reader):
    path = first_file(reader, "rgb.arrow")
    contents = bytearray(path.read_bytes())
    contents[len(contents) // 2] ^= 1
    path.write_bytes(contents)
    with pytest.raises(DamagedFileError, match=r"rgb\.arrow"):
        read_all(reader)


def test_a_shard_that_is_replaced_later_is_noticed(reader):
    first, last = (Path(reader.files.data, reader.info.shards[at].name) for at in (0, -1))
    shutil.rmtree(first)
    shutil.copytree(last, first)
    with pytest.raises(InputError, match="has changed since this job began"):
        read_all(reader)
