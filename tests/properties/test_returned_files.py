"""A missing file changes no stored count. Once it is back, the dataset is as if it had never been gone."""

import json
import random
import shutil

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.data.clip_index import resolve_modalities
from gblend.storage.dataset_files import read_dataset_info
from tests.support.cases import seeds
from tests.support.edited_datasets import Collection, Levels, files_in, read_clips

SPLITS = ("train", "val", "test")


class LevelsOfLongClips(Levels):
    def __call__(self, clip):
        return super().__call__(clip) if len(clip.rgb) > 1 else None


def with_column(root, owners):
    """Return clips of which some have the column ``size``."""
    clips = Collection(root, has_videos=False, sizes=(8, 4, 4))
    ids = [f"clip{number:02}" for number in owners]
    pq.write_table(pa.table({"clip_id": ids, "size": [[float(n), 1.0] for n in owners]}), root / "values.parquet")
    clips.store().add_column(root / "values.parquet", name="size")
    return clips


def stored_counts(data, name="size"):
    present = json.loads((data / "dataset.json").read_text())["present"]
    return {split: counts[name] for split, counts in present.items() if name in counts}


def read_by_default(data):
    return resolve_modalities(read_dataset_info(str(data)), ())


def check_edit_without_files(clips, draw, name, edit):
    copy = shutil.copytree(clips.data, clips.root / "copy")
    files = sorted(copy.glob(f"*/*/{name}.arrow"))
    lost = {file: file.read_bytes() for file in draw.sample(files, len(files) - draw.randint(0, 1))}
    for file in lost:
        file.unlink()
    some = [f"clip{number:02}" for number in (draw.randrange(8), draw.randrange(8, 12), draw.randrange(12, 16))]
    for clip, split in zip(some, ("val", "test", "train"), strict=True):
        if edit == "remove":
            clips.remove(clip)
        else:
            clips.rows[clip]["split"] = split
    for data in (clips.data, copy):
        clips.store(data)
    counts = stored_counts(copy, name)
    assert counts.items() <= stored_counts(clips.data, name).items()

    clips.rows["clip00" if "clip00" in clips.rows else "clip01"]["label"] = "dawn"
    for data in (clips.data, copy):
        clips.store(data)
    assert stored_counts(copy, name) == counts
    for file, stored in lost.items():
        file.write_bytes(stored)
    assert (read_by_default(copy), read_clips(copy)) == (read_by_default(clips.data), read_clips(clips.data))
    clips.store(copy)
    assert (copy / "dataset.json").read_text() == (clips.data / "dataset.json").read_text()


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("edit", ["move", pytest.param("remove", marks=pytest.mark.slow)])
def test_an_edit_without_the_files_of_a_column(one_process, tmp_path, edit, seed):
    draw = random.Random(seed)
    owners = [first + at for first in range(0, 16, 4) for at in draw.sample(range(4), draw.randint(1, 3))]
    check_edit_without_files(with_column(tmp_path, owners), draw, "size", edit)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1))
def test_an_edit_without_the_files_of_an_embedding(one_process, tmp_path, seed):
    clips = Collection(tmp_path, sizes=(8, 4, 4))
    for number in range(0, 16, 4):
        clips.write(f"clip{number:02}", length_s=0.1)
    clips.store().extract(LevelsOfLongClips(), name="levels", device="cpu")
    check_edit_without_files(clips, random.Random(seed), "levels", "move")


def test_a_split_with_the_same_clips_keeps_its_count(one_process, tmp_path):
    clips = with_column(tmp_path, range(0, 16, 2))
    clips.rows["clip00"]["split"], clips.rows["clip12"]["split"] = "val", "train"
    clips.store()
    for file in clips.data.glob("*/*/size.arrow"):
        file.unlink()
    clips.rows["clip01"]["split"] = "test"
    data = clips.store()
    assert stored_counts(clips.data) == {"val": 3}
    assert "?" in str(data.summary())


@pytest.mark.parametrize("is_back", [True, False])
def test_the_zeros_that_0_17_0_has_stored_hide_no_column(one_process, tmp_path, is_back):
    clips = with_column(tmp_path, [1, 9, 13])
    info = json.loads((clips.data / "dataset.json").read_text())
    info["present"] = {split: counts | {"size": 0} for split, counts in info["present"].items()}
    (clips.data / "dataset.json").write_text(json.dumps(info))
    for file in () if is_back else clips.data.glob("*/*/size.arrow"):
        file.unlink()
    assert read_by_default(clips.data) == ("pose", "size")


def test_a_column_of_removed_clips_stays_unread(one_process, tmp_path):
    clips = with_column(tmp_path, [1])
    clips.remove("clip01")
    clips.store()
    assert (read_by_default(clips.data), stored_counts(clips.data)) == (("pose",), dict.fromkeys(SPLITS, 0))


def test_a_file_that_was_lost_with_its_done_json_may_return(one_process, tmp_path):
    clips = with_column(tmp_path, [1, 2])
    before, info, shard = read_clips(clips.data), files_in(clips.data)["dataset.json"], clips.data / "train/00000"
    (shard / "size.arrow").rename(tmp_path / "away")
    (shard / "done.json").unlink()
    clips.store()
    assert stored_counts(clips.data) == {"train": 2, "val": 0, "test": 0}
    (tmp_path / "away").rename(shard / "size.arrow")
    with pytest.raises(gb.InputError, match=r"size\.arrow has no checksum.*rerun `gblend preprocess`"):
        read_clips(clips.data)
    clips.store()
    assert (read_clips(clips.data), files_in(clips.data)["dataset.json"]) == (before, info)
