"""A shard that the dataset has left behind is never used again, whatever has kept its directory."""

import json
import shutil

import pytest

import gblend as gb
from tests.support import damaged_datasets as harm
from tests.support.edited_datasets import Collection, files_in
from tests.support.media import tone, write_media


@pytest.fixture
def clips(one_process, tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    clips.store()
    harm.sync(clips.data, tmp_path / "mirror")
    return clips


def replace_clip(clips, times=1):
    for _ in range(times):
        clips.write("clip01")
        clips.rows["clip02"]["group"] = f"person{clips.written}"  # So each generation is made of other rows.
        clips.store(on_change="redo")


def shards_in(data):
    return sorted(f"{path.parent.name}/{path.name}" for path in data.glob("*/0*"))


@pytest.mark.guarantee("lost-files")
@pytest.mark.parametrize("lost", ["nothing", "former.json", "dataset.json"])
@pytest.mark.parametrize("times", [1, 3])
def test_a_replaced_shard_does_not_return_in_a_mirror(clips, lines, times, lost):
    mirror = clips.root / "mirror"
    replace_clip(clips, times)
    harm.sync(clips.data, mirror)
    (mirror / lost).unlink(missing_ok=True)
    for _ in range(2):
        lines.clear()
        data = clips.store(mirror)
        assert harm.values_in_use(mirror) == harm.values_in_use(clips.data)
    for said in (lines, data.summary().findings):
        assert any(
            "1 former shard is still stored (train/00000)" in each and "--erase-removed" in each for each in said
        )
    clips.store(mirror, erase_removed=True)
    assert shards_in(mirror) == shards_in(clips.data)
    assert harm.values_in_use(mirror) == harm.values_in_use(clips.data)


def test_a_shard_that_was_erased_whole_does_not_return(clips):
    mirror, rows = clips.root / "mirror", dict(clips.rows)
    for clip in ("clip00", "clip01", "clip02", "clip03"):
        clips.remove(clip)
    clips.store(erase_removed=True)
    clips.rows = rows
    clips.write("clip01")
    clips.store()
    harm.sync(clips.data, mirror)
    for _ in range(2):
        clips.store(mirror)
        assert harm.values_in_use(mirror) == harm.values_in_use(clips.data)


@pytest.mark.parametrize("times", [1, 2])
def test_if_a_shard_and_its_replacement_are_named_the_replacement_stays(clips, times):
    """Release 0.16.0 left that in a mirror, and its next job used the former shard."""
    mirror = clips.root / "mirror"
    former = json.loads((mirror / "dataset.json").read_text())
    replace_clip(clips, times)
    harm.sync(clips.data, mirror)
    (mirror / "former.json").unlink()
    info = json.loads((mirror / "dataset.json").read_text())
    info |= {"shards": [former["shards"][0], *info["shards"]], "annotations": former["annotations"]}
    (mirror / "dataset.json").write_text(json.dumps(info))
    clips.store(mirror)
    assert harm.values_in_use(mirror) == harm.values_in_use(clips.data)


def test_inspect_counts_a_shard_whose_deletion_was_stopped(clips):
    clips.remove("clip01")
    data = clips.store(erase_removed=True)
    shutil.copytree(clips.root / "mirror/train/00000", clips.data / "train/00000")
    (clips.data / "train/00000/done.json").unlink()
    assert any("1 former shard is still stored" in finding for finding in data.summary().findings)
    clips.store(erase_removed=True)
    assert not any(b"clip01" in stored for stored in files_in(clips.data).values())


def test_a_former_shard_stays_while_its_replacement_lacks_a_file(clips):
    mirror = clips.root / "mirror"
    clips.add_column(gb.Dataset(clips.data))
    harm.sync(clips.data, mirror)
    replace_clip(clips)
    harm.sync(clips.data, mirror)
    (mirror / "train/00002/size.arrow").unlink()
    with pytest.raises(gb.InputError, match="only intact bytes"):
        clips.store(mirror, erase_removed=True)
    assert (mirror / "train/00000/size.arrow").exists()


def test_another_shard_with_the_name_of_a_former_one_is_taken_over(clips):
    replace_clip(clips)
    rows, clips.rows = clips.rows, {}
    new = clips.add()
    clips.store(clips.root / "other")
    (clips.root / "other/train/00000").rename(clips.data / "train/00000")
    clips.rows |= rows
    manifest = clips.manifest()
    clips.file(new).unlink()
    assert clips.store(manifest=manifest).counts["failed"] == 0


def test_a_shard_with_other_audio_is_not_the_source_of_a_copy(one_process, tmp_path):
    """Release 0.16.0 gave the name of a deleted shard to a new one, here for the same videos with audio files."""
    clips = Collection(tmp_path, modalities=("logmel",), sizes=(4, 2, 0))
    clips.store()
    clips.remove("clip01")
    clips.store(erase_removed=True)
    for clip, row in clips.rows.items():
        row["audio"] = f"dubbed-{clip}.wav" if row["split"] == "train" else None
        if row["audio"]:
            write_media(clips.media / row["audio"], waveform=tone(900, seconds=0.4))
    clips.store(tmp_path / "other")
    (tmp_path / "other/train/00000").rename(clips.data / "train/00000")
    (clips.data / "former.json").unlink()
    assert not any("former shard" in finding for finding in clips.store().summary().findings)
    expected, manifest = harm.values_in_use(clips.data), clips.manifest()
    with harm.without_videos(clips):
        clips.store(manifest=manifest)
    assert harm.values_in_use(clips.data) == expected
