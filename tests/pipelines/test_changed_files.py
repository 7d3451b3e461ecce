"""Contents decide whether a clip is made again, and making it again loses nothing else."""

import json
import os
import shutil
import sys
from dataclasses import replace

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.schemas import LogmelSpec
from tests.support.edited_datasets import LEVELS, WORDS, Collection, files_in, read_clips
from tests.support.s3_objects import put

pytestmark = pytest.mark.usefixtures("one_process")


@pytest.fixture
def clips(tmp_path):
    return Collection(tmp_path, sizes=(4, 2, 2), modalities=("rgb", "logmel", "waveform"))


def with_all_additions(clips):
    data = clips.store().extract(LEVELS, name="levels", device="cpu").transcribe(name="speech", model=WORDS)
    return clips.add_column(data)


def test_features_of_another_folder_are_refused_and_then_taken(tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    clips.store()
    for has_digests in (True, False):
        clips.write("clip03")
        if not has_digests:  # As in a dataset of 0.15.0.
            (clips.data / "media.parquet").unlink()
        for _ in range(2):
            with pytest.raises(gb.InputError, match=r"pose of clip 'file03.npz' has other values .* --on-change redo"):
                clips.store()
        stored = read_clips(clips.store(on_change="redo"))["clip03"]["pose"]
        np.testing.assert_array_equal(stored, np.load(clips.file("clip03"))["pose"])


def test_features_in_a_bucket_are_compared_too(tmp_path, s3_client, s3_bucket):
    clips = Collection(tmp_path, has_videos=False)

    def store(**options):
        for path in clips.media.iterdir():
            put(s3_client, s3_bucket, f"features/{path.name}", path.read_bytes())
        return clips.store(videos=f"s3://{s3_bucket}/features", **options)

    clips.store()
    assert store().counts["kept_shards"] == 4  # Other digests, and the same values.
    clips.write("clip03")
    with pytest.raises(gb.InputError, match="other features"):
        store()
    assert read_clips(store(on_change="redo")) == read_clips(clips.store(tmp_path / "fresh"))


def test_a_clip_that_once_failed_does_not_hide_a_replaced_video(clips):
    clips.rows["typo"] = clips.rows["clip00"] | {"id": "typo", "start": 10.0, "end": 11.0}
    clips.store()
    clips.remove("typo")
    clips.write("clip00")
    with pytest.raises(gb.InputError, match=r"other files with the same names: 1, such as file00\.mkv"):
        clips.store()


def test_a_completed_video_is_retried_and_stays_listed_until_its_other_clips_are_made_again(clips, lines, tmp_path):
    clips.rows["later"] = clips.rows["clip00"] | {"id": "later", "start": 0.5, "end": 0.8}
    assert clips.store().counts["failed"] == 1
    clips.write("clip00", length_s=0.8)
    for new_shards in (1, 0):
        lines.clear()
        counts = clips.store().counts
        assert (counts["failed"], counts["shards"] - counts["kept_shards"]) == (0, new_shards)
        assert "such as file00.mkv; if their contents have changed" in "\n".join(lines)
    assert read_clips(clips.store(on_change="redo")) == read_clips(clips.store(tmp_path / "fresh"))
    lines.clear()
    clips.store()
    assert "newer" not in "\n".join(lines)


def test_copied_videos_are_not_made_again(clips, lines):
    before = read_clips(with_all_additions(clips))
    for path in clips.media.iterdir():
        os.utime(path, (4e9, 4e9))
    counts = clips.store(on_change="redo").counts
    assert counts["kept_shards"] == counts["shards"]
    assert read_clips(clips.data) == before
    assert "newer" not in "\n".join(lines)


def test_a_replaced_video_costs_only_its_own_additions(clips, lines):
    before, manifest = read_clips(with_all_additions(clips)), clips.manifest()
    clips.file("clip00").unlink()  # It is in the same shard.
    clips.write("clip01")
    lines.clear()
    after = read_clips(clips.store(manifest=manifest, on_change="redo"))

    assert list(after) == list(before)
    assert after.pop("clip01").keys() == before.pop("clip01").keys() - {"levels", "size"}
    assert after == before
    for told in ("the new clips lack levels", "the new clips lack size", "clips lack the transcript speech"):
        assert told in "\n".join(lines)


def test_a_video_that_was_only_remuxed_keeps_its_additions(clips):
    before = read_clips(with_all_additions(clips))
    with clips.file("clip01").open("ab") as file:
        file.write(b"\xec\x81\x00")  # An empty element of Matroska.
    counts = clips.store(on_change="redo").counts
    assert (counts["shards"] - counts["kept_shards"], counts["lost_columns"]) == (1, ())
    assert read_clips(clips.data) == before


def test_other_settings_drop_only_what_was_made_of_the_changed_modality(clips, lines):
    before = read_clips(with_all_additions(clips))
    after = read_clips(clips.store(logmel=LogmelSpec(recipe="vggish-64"), on_change="redo"))
    assert after["clip00"].pop("logmel") != before["clip00"].pop("logmel")
    assert after["clip00"] == before["clip00"]

    lines.clear()
    data = clips.store(rgb=replace(clips.rgb, fps=5.0), on_change="redo")
    assert data.modalities == ("rgb", "logmel", "waveform", "size")
    assert read_clips(data)["clip03"]["size"] == [3.0, 1.0]
    assert [line.partition(":")[0] for line in lines if " lack " in line] == ["all clips lack levels"]
    assert data.transcribe(name="speech", model=WORDS).counts["kept_shards"] == 3


def test_a_column_that_no_clip_keeps_is_named(clips, lines):
    clips.add_column(clips.store())
    for clip in clips.rows:
        clips.write(clip)
    assert clips.store(on_change="redo").counts["lost_columns"] == ("size",)
    assert "all clips lack size" in "\n".join(lines)


@pytest.mark.parametrize("change", [{"modalities": ("rgb", "flow")}, {"logmel": LogmelSpec(recipe="vggish-64")}])
def test_a_job_that_needs_a_lost_video_changes_nothing(clips, change):
    manifest = clips.manifest()
    clips.store()
    clips.file("clip02").unlink()
    before = files_in(clips.data)
    with pytest.raises(gb.InputError, match=r"1 of their files cannot be read, such as file02.mkv; put these back"):
        clips.store(manifest=manifest, on_change="redo", **change)
    assert files_in(clips.data) == before


def test_shards_of_a_second_dataset_are_read_where_they_lie(tmp_path):
    clips = Collection(tmp_path, sizes=(8, 2, 2))
    rows = clips.rows
    clips.rows = {clip: rows[clip] for clip in list(rows)[:4]}
    clips.store(tmp_path / "other")
    clips.rows = {clip: rows[clip] for clip in list(rows)[4:]}
    clips.store()
    shutil.copytree(tmp_path / "other/train/00000", clips.data / "train/10000")
    clips.rows = rows
    assert clips.store().counts["kept_shards"] == 4
    assert read_clips(clips.data) == read_clips(clips.store(tmp_path / "fresh"))

    table = clips.data / json.loads((clips.data / "dataset.json").read_text())["annotations"]
    annotations = pq.read_table(table)
    shards = [name.replace("10000", "00000") for name in annotations["ledger.shard"].to_pylist()]  # As 0.15.0 had it.
    at = annotations.schema.get_field_index("ledger.shard")
    pq.write_table(annotations.set_column(at, "ledger.shard", pa.array(shards)), table)
    with pytest.raises(gb.InputError, match="one row of a shard for several clips; rerun `gblend preprocess`"):
        read_clips(clips.data.rename(tmp_path / "former"))


def test_a_stopped_job_does_not_forget_that_the_file_of_a_failed_clip_was_corrected(tmp_path, monkeypatch):
    clips = Collection(tmp_path)
    older = shutil.copytree(clips.media, tmp_path / "older")
    for clip in ("clip01", "clip11"):
        clips.file(clip).write_bytes(b"the upload broke off")
    clips.store()
    clips.media = older
    with monkeypatch.context() as patch:
        patch.setattr("gblend.pipelines.dataset.Tally.has_too_many_failures", lambda *_: sys.exit())
        with pytest.raises(SystemExit):
            clips.store()
    assert clips.store().counts["failed"] == 0


def test_a_renamed_shard_that_erasing_has_made_keeps_its_clips(tmp_path):
    clips = Collection(tmp_path)
    clips.store()
    clips.remove("clip11")
    before = read_clips(clips.store(erase_removed=True))
    (clips.data / "test/00001").rename(clips.data / "val/00001")
    manifest = clips.manifest()
    clips.file("clip10").unlink()
    assert read_clips(clips.store(manifest=manifest)) == before


def test_features_of_another_shape_are_taken_once_all_others_have_it(tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    np.savez(clips.file("clip01"), pose=np.ones((4, 5), np.float32))
    for _ in range(2):
        counts = clips.store().counts
        assert counts["failed"] == 1
    assert counts["kept_shards"] == counts["shards"]
    for clip in clips.rows.keys() - {"clip01"}:
        np.savez(clips.file(clip), pose=np.zeros((4, 5), np.float32))
    assert read_clips(clips.store(on_change="redo")) == read_clips(clips.store(tmp_path / "fresh"))


def test_a_failed_row_is_read_from_a_corrected_table_that_is_older(tmp_path):
    rows = [{"id": f"c{at}", "label": "ab"[at % 2], "split": "train"} for at in range(8)]
    for name, value in (("wrong", np.inf), ("right", 3.0)):
        columns = {"id": [row["id"] for row in rows], "x": [[value if at == 3 else at, 1.0] for at in range(8)]}
        pq.write_table(pa.table(columns), tmp_path / f"{name}.parquet")
    for name, failed in (("wrong", 1), ("right", 0)):
        manifest = gb.Manifest.from_table(rows, videos=tmp_path / f"{name}.parquet")
        assert gb.preprocess(manifest, out=tmp_path / "data", max_error_rate=0.3).counts["failed"] == failed


@pytest.mark.parametrize("options", [{"on_change": "redo"}, {"erase_removed": True}], ids=str)
def test_a_copy_of_a_file_that_breaks_off_keeps_its_column(options, tmp_path):
    clips = Collection(tmp_path)
    clips.write("clip02", length_s=3.0)
    os.truncate(clips.file("clip02"), clips.file("clip02").stat().st_size * 2 // 3)
    before = read_clips(clips.add_column(clips.store()))
    clips.media = shutil.copytree(clips.media, tmp_path / "copy", copy_function=shutil.copyfile)
    os.utime(clips.file("clip02"), (2e9, 2e9))
    assert read_clips(clips.store(**options)) == before


def test_the_same_column_rewrites_no_shard_after_a_clip_has_changed_its_split(tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    clips.add_column(clips.store())
    clips.rows["clip01"]["split"] = "test"
    counts = clips.add_column(clips.store()).counts
    assert counts["kept_shards"] == counts["shards"]
