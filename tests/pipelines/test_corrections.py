"""A corrected manifest changes a finished dataset, and what is trained on it, without decoding its clips again."""

import json
import shutil
from dataclasses import replace

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gblend.config import BlendConfig, InputConfig, TrainConfig
from gblend.data.clip_index import read_index
from gblend.data.run_data import load_run_data
from gblend.embedding.column import ColumnConfig, add_column
from gblend.methods import RunSpec
from gblend.pipelines.dataset import ChangedDatasetError, PreprocessConfig
from gblend.pipelines.manifest import write_manifest
from gblend.runs.identity.run_files import finished_run, run_settings
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import write_json
from tests.support.corrected_jobs import AFTER, BEFORE, FEATURES, config, files, read
from tests.support.media import gray_level, steady, write_media
from tests.support.paths import SHARED
from tests.support.small_jobs import run

pytestmark = pytest.mark.slow

STORED = SHARED / "compat" / "stored"


def test_a_corrected_dataset_is_read_like_one_made_from_the_corrected_manifest(one_process, videos, tmp_path):
    run(config(videos, tmp_path, BEFORE))
    before = files(tmp_path)
    summary, lines = run(config(videos, tmp_path, AFTER))
    run(config(videos, tmp_path / "fresh", AFTER))
    assert read(tmp_path) == read(tmp_path / "fresh")
    assert {path: files(tmp_path)[path] for path in before} == before
    assert (summary.ok, summary.shards - summary.kept_shards) == (7, 1)
    logged = "\n".join(lines)
    assert "split changed: 1, such as b.mp4 (train -> val)" in logged
    assert "label.label changed: 2, such as a.mp4 (cat -> dog)" in logged
    assert "clips added: 1" in logged
    assert "clips left out: 1" in logged
    ledger = pq.read_table(tmp_path / "data/ledger.parquet").to_pylist()
    assert [(row["clip_id"], row["split"]) for row in ledger] == [
        (f"{name}.mp4", row.split(",")[0]) for name, row in AFTER.items()
    ]


def test_clips_that_were_left_out_come_back_without_being_decoded(one_process, videos, tmp_path):
    run(config(videos, tmp_path, BEFORE))
    first = read(tmp_path)
    run(config(videos, tmp_path, {name: row for name, row in BEFORE.items() if name not in "ab"}))
    assert len(read(tmp_path)[0]) == 5
    moved = replace(config(videos, tmp_path, BEFORE), videos=str(tmp_path))  # There is no video.
    summary, _ = run(moved)
    assert summary.kept_shards == summary.shards
    assert read(tmp_path) == first


def test_a_clip_with_another_span_is_decoded_again(one_process, videos, tmp_path):
    settings = config(videos, tmp_path, BEFORE)
    run(settings)
    table = pq.read_table(settings.manifest)
    ends_s = [0.2 if name == "a.mp4" else None for name in table["clip_id"].to_pylist()]
    table = table.set_column(table.schema.get_field_index("end_s"), table.schema.field("end_s"), [ends_s])
    write_manifest(table, settings.manifest)
    summary, lines = run(settings)
    assert "preprocess: end_s changed: 1, such as a.mp4 (nothing -> 0.2)" in lines
    assert (summary.ok, summary.shards - summary.kept_shards) == (7, 1)
    info = read_dataset_info(settings.out)
    index = read_index(settings.out, info, "train", ("rgb",))
    place = index.clip_ids.index("a.mp4")
    assert index.shards[place] == "train/00002"
    again, _ = run(settings)
    assert again.kept_shards == again.shards


def test_a_modality_is_added_to_corrected_clips(one_process, videos, tmp_path):
    rgb = replace(FEATURES, modalities=("rgb",))
    run(replace(config(videos, tmp_path, BEFORE), features=rgb))
    run(replace(config(videos, tmp_path, AFTER), features=rgb))
    run(config(videos, tmp_path, AFTER))
    run(config(videos, tmp_path / "fresh", AFTER))
    assert read(tmp_path) == read(tmp_path / "fresh")


def test_a_modality_is_added_without_the_videos_of_clips_that_were_left_out(one_process, videos, tmp_path):
    source_videos, rgb = shutil.copytree(videos, tmp_path / "sources"), replace(FEATURES, modalities=("rgb",))
    run(replace(config(source_videos, tmp_path, BEFORE), features=rgb))
    (source_videos / "a.mp4").unlink()
    shutil.copy(
        write_media(tmp_path / "mute.mkv", pts_s=steady(0.4)), source_videos / "d.mp4"
    )  # Another video of this name.
    kept = {name: row for name, row in BEFORE.items() if name not in "ad"}
    run(config(source_videos, tmp_path, kept))
    run(config(videos, tmp_path / "fresh", kept))
    assert read(tmp_path) == read(tmp_path / "fresh")
    summary, _ = run(config(videos, tmp_path, BEFORE))  # All videos are back.
    assert (summary.ok, summary.shards - summary.kept_shards) == (7, 1)
    run(config(videos, tmp_path / "fresh", BEFORE))
    assert read(tmp_path) == read(tmp_path / "fresh")


def test_another_dataset_is_not_taken_for_a_correction(one_process, videos, tmp_path):
    run(config(videos, tmp_path, {name: BEFORE[name] for name in "aeg"}))
    others = config(videos, tmp_path, {"b": "train,x,0", "f": "val,x,1"})
    with pytest.raises(ChangedDatasetError, match=r"has none of the clips of .*--on-change redo"):
        run(others)
    run(replace(others, on_change="redo"))
    assert {clip_id for _, clip_id in read(tmp_path)[0]} == {"b.mp4", "f.mp4"}


def test_custom_modalities_follow_the_splits_and_the_spans(one_process, videos, tmp_path):
    settings = config(videos, tmp_path, BEFORE)
    run(settings)
    values = {f"{name}.mp4": [float(i), i * i / 3] for i, name in enumerate("abcdefg")}
    pq.write_table(pa.table({"clip_id": list(values), "pose": list(values.values())}), tmp_path / "pose.parquet")
    column = ColumnConfig(data=settings.out, name="pose", values=str(tmp_path / "pose.parquet"))
    add_column(column)
    run(config(videos, tmp_path, {name: row for name, row in AFTER.items() if name != "h"}))
    info = read_dataset_info(settings.out)
    train = read_index(settings.out, info, "train", ("pose",))
    assert train.clip_ids == ("a.mp4", "c.mp4")
    only_pose = TrainConfig(name="x", modalities=("pose",), blend=BlendConfig(holdout_share=0.4))
    spec = load_run_data(settings.out, only_pose).inputs.columns["pose"]
    expected = np.array([values[name] for name in train.clip_ids])
    np.testing.assert_allclose(spec.mean, expected.mean(axis=0), rtol=1e-6)
    np.testing.assert_allclose(spec.sd, expected.std(axis=0), rtol=1e-6)
    assert info.present["val"]["pose"] == 3

    table = pq.read_table(settings.manifest)
    starts_s = [0.1 if name == "c.mp4" else None for name in table["clip_id"].to_pylist()]
    write_manifest(table.set_column(2, table.schema.field("start_s"), [starts_s]), settings.manifest)
    assert run(settings)[0].lost_columns == ("pose",)
    assert read_dataset_info(settings.out).present["train"]["pose"] == 1
    assert run(settings)[0].lost_columns == ()
    assert add_column(column).present == 6
    info = read_dataset_info(settings.out)
    assert info.present == {
        name: dict.fromkeys(info.modalities, n) for name, n in (("train", 2), ("val", 3), ("test", 1))
    }
    assert read_index(settings.out, info, "train", ("pose",)).present["pose"].all()


def test_a_stopped_run_can_go_on_with_the_annotations_that_it_began_with(one_process, videos, tmp_path):
    rows = {
        name: f"{'train' if name in 'abcdef' else 'val'},{('cat', 'dog')[name in 'bdfh']},{name}" for name in "abcdefg"
    }
    settings = config(videos, tmp_path, rows)
    run(settings)
    inputs = InputConfig(frames=1, crop_px=16, mel_frames=10)
    training = TrainConfig(name="x", input=inputs, blend=BlendConfig(holdout_share=0.3))
    before = load_run_data(settings.out, training)
    method = RunSpec(method="equal", seed=0)
    write_json(f"{tmp_path}/run/config.json", run_settings(method, training, before, settings.out))

    run(config(videos, tmp_path, {**rows, "a": "val,dog,a", "b": "train,bird,b", "h": "train,cat,h"}))
    run(config(videos, tmp_path, {**rows, "c": "train,dog,c", "h": "train,cat,h"}))
    now = load_run_data(settings.out, training)
    assert now.fingerprint != before.fingerprint
    flag = f"--annotations-file {before.annotations_file}"
    with pytest.raises(ValueError, match=f"an unfinished run .* annotations .* have changed.*or go on with .*{flag}"):
        finished_run(f"{tmp_path}/run", run_settings(method, training, now, settings.out))

    former = replace(training, annotations_file=before.annotations_file)
    again = load_run_data(settings.out, former)
    assert finished_run(f"{tmp_path}/run", run_settings(method, former, again, settings.out)) is None
    assert (again.fingerprint, again.tasks, again.heldout_ids) == (before.fingerprint, before.tasks, before.heldout_ids)
    assert again.inputs == before.inputs
    for one, other in ((again.train, before.train), (again.splits["val"], before.splits["val"])):
        assert one.index.clip_ids == other.index.clip_ids
        assert one.index.labels == other.index.labels


def test_former_annotations_of_silent_videos_have_the_same_modalities(one_process, tmp_path):
    rows = {
        name: f"{'train' if name in 'abcdef' else 'val'},{('cat', 'dog')[name in 'bdfh']},{name}" for name in "abcdefgh"
    }
    for i, name in enumerate(rows):
        path = tmp_path / "videos" / f"{name}.mkv"
        write_media(path, pts_s=steady(0.4), image=lambda at, i=i: gray_level(40 + 20 * i + at, height=48, width=64))
        path.rename(path.with_suffix(".mp4"))
    settings = config(tmp_path / "videos", tmp_path, rows)
    run(settings)
    training = TrainConfig(name="x", input=InputConfig(frames=1, crop_px=16), blend=BlendConfig(holdout_share=0.3))
    before = load_run_data(settings.out, training)
    run(config(tmp_path / "videos", tmp_path, {**rows, "a": "train,dog,a"}))
    again = load_run_data(settings.out, replace(training, annotations_file=before.annotations_file))
    assert again.modalities == before.modalities == ("rgb",)
    assert again.fingerprint == before.fingerprint


def test_a_dataset_of_format_3_keeps_it_until_its_annotations_change(one_process, videos, tmp_path):
    old = replace(FEATURES, format_version=3)
    run(replace(config(videos, tmp_path, BEFORE), features=old))
    document = (tmp_path / "data/dataset.json").read_bytes()
    assert json.loads(document)["format_version"] == 3
    assert not list((tmp_path / "data").glob("annotations-*"))
    run(config(videos, tmp_path, BEFORE))
    assert (tmp_path / "data/dataset.json").read_bytes() == document
    _, lines = run(config(videos, tmp_path, AFTER))
    assert any("clips left out: 1" in line for line in lines)
    info = read_dataset_info(str(tmp_path / "data"))
    assert (info.format_version, info.features.format_version) == (4, 3)
    run(replace(config(videos, tmp_path / "fresh", AFTER), features=old))
    assert read(tmp_path) == read(tmp_path / "fresh")


@pytest.mark.skipif(not STORED.is_dir(), reason=f"no stored dataset at {STORED}")
def test_a_dataset_of_release_0_1_0_can_be_corrected(one_process, tmp_path):
    data = str(shutil.copytree(STORED / "data", tmp_path / "data"))
    before = read_dataset_info(data)
    old = {split: read_index(data, before, split, before.modalities) for split in before.splits}
    manifest = pq.read_table(STORED / "clips.parquet")
    splits = ["val" if split == "test" else split for split in manifest["split"].to_pylist()]
    manifest = manifest.set_column(manifest.schema.get_field_index("split"), "split", [splits])
    write_manifest(manifest.append_column("fold", [list(range(len(splits)))]), str(tmp_path / "clips.parquet"))
    settings = PreprocessConfig(
        manifest=str(tmp_path / "clips.parquet"),
        videos=str(STORED / "videos"),
        out=data,
        features=before.features,
        max_error_rate=0.5,
    )
    summary, _ = run(settings)
    assert (summary.kept_shards, summary.lost_columns) == (summary.shards, ())
    info = read_dataset_info(data)
    assert (info.format_version, info.features.format_version, info.splits) == (4, 3, ("train", "val"))
    val = read_index(data, info, "val", info.modalities)
    assert val.clip_ids == (*old["val"].clip_ids, *old["test"].clip_ids)
    assert all(
        np.array_equal(mask, np.concatenate([old["val"].present[name], old["test"].present[name]]))
        for name, mask in val.present.items()
    )


def test_clips_without_a_replaced_tensor_are_known(one_process, videos, tmp_path):
    settings = config(videos, tmp_path, BEFORE)
    run(settings)
    column = ColumnConfig(data=settings.out, name="pose", values=str(tmp_path / "pose.parquet"), on_change="redo")
    for names in ("abcdefg", "ace"):
        clips = [f"{name}.mp4" for name in names]
        pq.write_table(pa.table({"clip_id": clips, "pose": [[1.0, ord(name)] for name in names]}), column.values)
        assert add_column(column).present == len(names)
    train = read_index(settings.out, read_dataset_info(settings.out), "train", ("pose",))
    assert train.present["pose"].tolist() == [name in ("a.mp4", "c.mp4") for name in train.clip_ids]
