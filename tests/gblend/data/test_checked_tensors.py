"""The reader hashes a local file of tensors when it opens it: for every caller, and once."""

import hashlib
import multiprocessing
import pickle
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pyarrow as pa
import pytest
from torch.utils.data import DataLoader

import gblend as gb
from gblend.data.dataset_summary import leaked_labels
from gblend.data.export_source import ExportSource
from gblend.storage.hashed_files import HashedFiles
from tests.support import damaged_datasets as harm
from tests.support.edited_datasets import HERE, ON_FEATURES, Collection, read_clips

FILE = "train/00000/pose.arrow"


@pytest.fixture
def clips(one_process, tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    clips.store()
    harm.sync(clips.data, clips.root / "copy")
    clips.data = clips.root / "copy"  # This process has hashed none of its files.
    return clips


@pytest.fixture
def hashed(tmp_path, monkeypatch):
    """Return the SHA-256 of every file that this process and its forks have hashed."""
    log = tmp_path / "hashed"
    log.touch()

    def sha256(data):
        with open(log, "a") as file:
            print(hashlib.sha256(data).hexdigest(), file=file)
        return hashlib.sha256(data)

    monkeypatch.setattr("gblend.storage.shard_files.hashlib", SimpleNamespace(sha256=sha256))
    return lambda: log.read_text().split()


def checksum(file):
    return hashlib.sha256(Path(file).read_bytes()).hexdigest()


def export(data):
    source = ExportSource(str(data))
    return [list(source.clips("train", positions)) for positions in source.shards("train").values()]


@pytest.mark.parametrize("read", [read_clips, export])
def test_a_file_is_refused_while_it_is_damaged(clips, read):
    file, stored = clips.data / FILE, (clips.data / FILE).read_bytes()
    read(clips.data)
    harm.zero_values(file)
    with pytest.raises(gb.InputError, match=f"{FILE} is damaged"):
        read(clips.data)
    file.write_bytes(stored)
    read(clips.data)


@pytest.mark.parametrize("workers", [0, 1])
def test_a_file_is_hashed_once_in_all_epochs(clips, hashed, workers, monkeypatch):
    monkeypatch.setattr("gblend.data.shard_reader.OPEN_FILES", 1)
    dataset, context = gb.ClipDataset(clips.data), "fork" if workers else None
    for _ in range(2):
        list(DataLoader(dataset, shuffle=True, num_workers=workers, multiprocessing_context=context))
    counts = {split: hashed().count(checksum(clips.data / split / "00000/pose.arrow")) for split in ("train", "test")}
    assert counts == {"train": 1, "test": 0}


def test_a_look_at_some_clips_hashes_no_tensors(clips, hashed):
    leaked_labels(str(clips.data))
    assert checksum(clips.data / FILE) not in hashed()


def test_a_spawned_process_shares_what_it_has_hashed_and_a_pickle_does_not():
    files = HashedFiles(["a", "b"], ["x", "y"])
    process = multiprocessing.get_context("spawn").Process(target=files.add, args=("b", "x", 1))
    process.start()
    process.join()
    found = [files.has(*key) for key in (("b", "x", 1), ("b", "x", 2), ("a", "y", 1), ("b", "y", 1))]
    assert found == [True, False, False, False]
    assert not pickle.loads(pickle.dumps(files)).has("b", "x", 1)


def test_zeroed_flags_do_not_pass_for_clips_without_the_modality(one_process, tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    clips.add(depth=np.array([1, 2], np.float32))
    clips.store()
    file = clips.data / "train/00002/depth.arrow"
    stored = file.read_bytes()
    start = pa.ipc.open_file(stored).get_batch(0)["has_depth"].buffers()[1].address - pa.py_buffer(stored).address
    file.write_bytes(stored[:start] + bytes(1) + stored[start + 1 :])
    with pytest.raises(gb.InputError, match=r"depth\.arrow is damaged"):
        gb.ClipDataset(clips.data, missing="drop")


@pytest.mark.slow
def test_a_damaged_test_split_stops_a_run_before_it_trains(clips, tmp_path):
    harm.zero_values(clips.data / "test/00000/pose.arrow")
    compute = replace(HERE, memory_gib=0.0)
    with pytest.raises(gb.InputError, match=r"test/00000/pose\.arrow is damaged"):
        gb.fit(clips.data, ON_FEATURES, method="uni:pose", out=tmp_path / "run", compute=compute)
    assert not (tmp_path / "run/history.jsonl").exists()


class PickledByItself:
    """As a wrapper that uses cloudpickle does."""

    def __init__(self, files):
        self.files = files

    def __reduce__(self):
        return pickle.loads, (pickle.dumps(self.files),)


def test_another_pickler_can_pass_it_to_a_process_that_is_being_started():
    files = PickledByItself(HashedFiles(["a"], ["x"]))
    process = multiprocessing.get_context("spawn").Process(target=id, args=(files,))
    process.start()
    process.join()
    assert process.exitcode == 0
