"""A dataset made of one table: every value arrives in its clip, whatever the format and the order of the rows."""

import csv
import os
import re
from dataclasses import replace

import fsspec
import numpy as np
import pyarrow as pa
import pyarrow.feather as feather
import pyarrow.parquet as pq
import pytest

from gblend.config import BlendConfig, TrainConfig
from gblend.data.clip_index import read_index
from gblend.data.run_data import load_run_data
from gblend.data.shard_reader import ClipReader
from gblend.inspection.inventory import take_inventory
from gblend.inspection.inventory_text import to_text
from gblend.jobs.cli import main
from gblend.pipelines.annotations.user_table import from_csv
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import ChangedDatasetError, PreprocessConfig, preprocess
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.feature_table import FeatureTable
from gblend.pipelines.manifest import write_manifest
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot
from gblend.storage.dataset_files import read_dataset_info

SPLITS = {"a": "train", "b": "train", "c x": "train", "d": "val", "e": "test", "f": "train"}
STEPS = {"a": 3, "b": 1, "c x": 5, "d": 2, "e": 4, "f": 2}


@pytest.fixture(scope="module")
def audio():
    rng = np.random.default_rng(0)
    return {name: rng.normal(size=(steps, 2)).astype(np.float32) for name, steps in STEPS.items()}


def annotations(names):
    names = list(names)
    return {"id": names, "split": [SPLITS[n] for n in names], "label": [("x", "y")[n in "ace"] for n in names]}


def write_lists(path, audio, **columns):
    """Write a row per clip, with the steps as nested lists, and a vector that one clip lacks."""
    kind = pa.list_(pa.list_(pa.float32()))
    text = pa.array([None if name == "b" else [len(name), 0.5] for name in audio], pa.list_(pa.float64()))
    table = {**annotations(audio), "audio": pa.array([v.tolist() for v in audio.values()], kind), "text": text}
    table = pa.table({**table, **columns})
    feather.write_feather(table, path) if path.endswith("feather") else pq.write_table(table, path, row_group_size=2)


def write_steps(path, audio):
    """Write a row per step, in another order than that of time, and a column per number."""
    rows = [(name, step, values) for name, clip in audio.items() for step, values in enumerate(clip.tolist())]
    np.random.default_rng(1).shuffle(rows)
    with open(path, "w", newline="") as file:
        writer = csv.writer(file, delimiter=";")
        writer.writerow(["id", "time", "split", "label", "audio_0", "audio_1"])
        for name, step, values in rows:
            one = annotations([name])
            writer.writerow([name, step / 10, *one["split"], *one["label"], *values])


def config(path, **changes):
    table, report = build_manifest(from_csv(path, videos=path), files=list_root(MediaRoot(url=path)).files)
    write_manifest(table, f"{path}.clips")
    assert report.duplicates == ()
    values = {"out": f"{path}.data", "clips_per_shard": 2, **changes}
    return PreprocessConfig(manifest=f"{path}.clips", videos=path, **values)


def run(settings):
    return preprocess(settings)


def read(data, modality):
    info = read_dataset_info(data)
    reader = ClipReader(data, info, info.modalities)
    stored = {}
    for split in info.splits:
        index = read_index(data, info, split, info.modalities)
        assert {SPLITS[clip_id] for clip_id in index.clip_ids} == {split}
        for i, clip_id in enumerate(index.clip_ids):
            clip = reader.read(index.shards[i], int(index.rows[i]))
            assert clip.has(modality) == index.present[modality][i]
            if clip.has(modality):
                stored[clip_id] = clip.columns[modality]
    return stored


@pytest.mark.parametrize("name", ["x.parquet", "x.feather", "x.csv"])
def test_every_value_arrives_in_its_clip(tmp_path, audio, name):
    path = str(tmp_path / name)
    (write_steps if name == "x.csv" else write_lists)(path, audio)
    assert run(config(path)).ok == len(audio)
    stored = read(f"{path}.data", "audio_features")
    assert {clip: values.tolist() for clip, values in stored.items()} == {n: v.tolist() for n, v in audio.items()}
    if name != "x.csv":
        assert {n: v.tolist() for n, v in read(f"{path}.data", "text").items()} == {
            n: [len(n), 0.5] for n in audio if n != "b"
        }


def test_a_table_can_be_at_a_url(tmp_path, audio, s3_bucket):
    write_lists(str(tmp_path / "x.parquet"), audio)
    url = f"s3://{s3_bucket}/x.parquet"
    fsspec.filesystem("s3").put_file(str(tmp_path / "x.parquet"), url)
    assert run(config(url)).present == {"audio_features": 6, "text": 5}
    stored = read(f"{url}.data", "audio_features")
    assert {clip: values.tolist() for clip, values in stored.items()} == {n: v.tolist() for n, v in audio.items()}


def test_the_inventory_has_no_times_of_features(tmp_path, audio):
    path = str(tmp_path / "x.parquet")
    write_lists(path, audio)
    run(config(path))
    text = to_text(take_inventory(f"{path}.data"))
    assert "has audio_features" in text
    assert not re.search(r"shortest|silent|\b0 s\b", text)


def test_added_clips_get_their_features_and_other_values_are_refused(tmp_path, audio):
    path = str(tmp_path / "x.parquet")
    write_lists(path, {name: audio[name] for name in "abde"})
    run(config(path))
    write_lists(path, audio)
    summary = run(config(path))
    assert (summary.kept_shards, summary.present) == (3, {"audio_features": 6, "text": 5})
    write_lists(path, {**audio, "d": audio["d"] + 1})
    settings = config(path)
    with pytest.raises(ChangedDatasetError, match=r"shard val/00000: audio_features of clip 'd' has other values in"):
        run(settings)
    summary = run(replace(settings, on_change="redo"))
    assert summary.shards - summary.kept_shards == 1
    np.testing.assert_array_equal(read(f"{path}.data", "audio_features")["d"], audio["d"] + 1)


def test_a_stopped_run_on_features_can_go_on_after_clips_were_added(tmp_path):
    rng, path = np.random.default_rng(0), str(tmp_path / "x.parquet")
    names, splits = [f"clip {i}" for i in range(40)], [("train", "train", "val", "test")[i % 4] for i in range(40)]
    labels, values = [("x", "y")[i // 4 % 2] for i in range(40)], (np.arange(40)[:, None] + rng.normal(size=(40, 3)))
    table = pa.table({"id": names, "split": splits, "label": labels, "watch": values.tolist()})
    training = TrainConfig(name="x", blend=BlendConfig(holdout_share=0.3))
    pq.write_table(table.slice(0, 24), path)
    run(config(path, clips_per_shard=None))
    before = load_run_data(f"{path}.data", training)
    pq.write_table(table, path)
    run(config(path, clips_per_shard=None))
    assert load_run_data(f"{path}.data", training).inputs.columns != before.inputs.columns
    again = load_run_data(f"{path}.data", replace(training, annotations_file=before.annotations_file))
    assert (again.inputs, again.fingerprint) == (before.inputs, before.fingerprint)


@pytest.mark.parametrize("name", ["x.parquet", "x.csv"])
def test_an_infinite_value_is_named_with_its_place_and_a_remedy(tmp_path, audio, name):
    path = str(tmp_path / name)
    bad = audio["b"].copy()
    bad[0, 1] = -np.inf
    (write_steps if name == "x.csv" else write_lists)(path, {**audio, "b": bad})
    run(config(path, max_error_rate=0.2))
    (error,) = filter(None, pq.read_table(f"{path}.data/ledger.parquet")["message"].to_pylist())
    assert re.search(r"audio.* at index \[(0, )?1\] .* where it is -inf; replace such values", error)


def test_a_bad_row_costs_only_its_own_clip_until_it_is_corrected(tmp_path, audio):
    path = str(tmp_path / "x.parquet")
    write_lists(path, {**audio, "b": np.array([[1.0, np.nan]], np.float32)})
    summary = run(config(path, max_error_rate=0.2))
    assert (summary.ok, summary.reasons) == (5, {"unreadable": 1})
    write_lists(path, audio)
    os.utime(path)
    assert run(config(path)).ok == 6


def test_one_clip_of_another_form_is_left_out_wherever_it_is(tmp_path, audio):
    path = str(tmp_path / "x.parquet")
    write_lists(path, {"a": np.zeros((2, 3), np.float32), **{name: audio[name] for name in "bdef"}})
    summary = run(config(path, max_error_rate=0.2, clips_per_shard=None))
    assert (summary.ok, summary.reasons) == (4, {"unreadable": 1})
    ledger = pq.read_table(f"{path}.data/ledger.parquet").to_pylist()
    assert "has the shape (2, 3), that of another clip" in ledger[0]["message"]


def test_a_table_is_one_shard_a_split_and_its_columns_are_read_at_once(tmp_path):
    values = np.random.default_rng(0).normal(size=(600, 7)).astype(np.float32)
    names = [f"clip {i}" for i in range(len(values))]
    splits = [("train", "train", "val", "test")[i % 4] for i in range(len(values))]
    cells = pa.FixedSizeListArray.from_arrays(values.ravel(), 7)
    path = str(tmp_path / "x.parquet")
    pq.write_table(pa.table({"id": names, "split": splits, "label": ["x"] * len(names), "watch": cells}), path)
    assert run(config(path, clips_per_shard=None)).shards == 3
    with pa.memory_map(f"{path}.data/train/00000/watch.arrow") as file:
        reader = pa.ipc.open_file(file)
        assert reader.num_record_batches == 300  # Earlier releases find a clip by the number of its batch.
        stored = reader.read_all()["values"].combine_chunks().flatten().to_numpy().reshape(-1, 7)
    np.testing.assert_array_equal(stored, values[np.array(splits) == "train"])


def test_a_dataset_of_many_shards_goes_on_with_few(tmp_path, audio):
    path = str(tmp_path / "x.parquet")
    write_lists(path, {name: audio[name] for name in "abde"})
    assert run(config(path, clips_per_shard=1)).shards == 4
    write_lists(path, audio)
    summary = run(config(path, clips_per_shard=None))
    assert (summary.ok, summary.shards, summary.kept_shards) == (6, 5, 4)


def test_a_clip_past_the_limit_of_memory_is_tried_again_with_a_higher_one(tmp_path, audio):
    path = str(tmp_path / "x.parquet")
    write_lists(path, audio)
    limits = DecodeLimits(max_memory_gib=36 / 2**30)  # The clip c has 40 bytes.
    assert run(config(path, max_error_rate=0.2, limits=limits)).reasons == {"too-large": 1}
    assert run(config(path)).ok == 6


def test_annotations_may_be_in_another_file(tmp_path, audio):
    path = str(tmp_path / "x.parquet")
    write_lists(path, audio)
    table = pq.read_table(path)
    pq.write_table(table.select(["id", "audio"]), path)
    (tmp_path / "labels.csv").write_text("clip id,split,label\na,train,x|y\nz,val,y\nd,val,\n")
    clips, report = build_manifest(
        from_csv(str(tmp_path / "labels.csv"), videos=path), files=list_root(MediaRoot(url=path)).files
    )
    assert (clips["clip_id"].to_pylist(), report.missing) == (["a", "d"], ("z",))
    assert clips["label.label"].to_pylist() == [[0, 1], None]


def test_columns_that_may_be_features_are_counted_and_not_listed(tmp_path):
    vector, others = [f"mfcc_{i}" for i in range(35)], [f"{chr(97 + i % 26) * 3}{'x' * i} mean" for i in range(89)]
    text = ",".join(["id", "split", "label", *vector, *others]) + "\na,train,x" + ",0.5" * 124 + "\n"
    (tmp_path / "x.csv").write_text(text)
    notes = from_csv(str(tmp_path / "x.csv"), videos=str(tmp_path / "x.csv")).notes
    assert notes[1:] == (
        "features: mfcc (35 columns)",
        "89 other columns are no features, such as aaa mean; if they are, number their names (audio_0, audio_1, ...)",
    )
    assert notes[0].endswith(" and 84 more")


def test_a_directory_without_parts_is_no_table(tmp_path):
    (tmp_path / "x.parquet").mkdir()
    with pytest.raises(ValueError, match="is a table only if it has Parquet files"):
        list_root(MediaRoot(url=str(tmp_path / "x.parquet")))


def test_typed_labels_read_like_text(tmp_path):
    labels = pa.array([["knife", "water"], ["water"]])
    columns = {"path": ["a.mp4", "b.mp4"], "split": ["train", "val"], "label.n": [3.0, None], "label.t": labels}
    pq.write_table(pa.table({**columns, "end": [2, 3], "fold": [1, None]}), tmp_path / "x.parquet")
    (tmp_path / "x.csv").write_text(
        "path,split,label.n,label.t,end,fold\na.mp4,train,3,knife|water,2,1\nb.mp4,val,,water,3,\n"
    )
    typed, text = (from_csv(str(tmp_path / name)) for name in ("x.parquet", "x.csv"))
    assert typed.table.drop_columns(["line"]) == text.table.drop_columns(["line"])
    assert typed.tasks == text.tasks


BAD = {
    "id,split,label\na,val,x\n": "has no features; write a column of lists",
    "split,label,a_0,a_1\nval,x,1,2\n": "has no column 'id'; add one with the name of each clip",
    "id,a_0,a_2\na,1,2\n": "has the columns 'a_0' to 'a_2', but none with the number 1; add it",
    "id,a_0,a_1\na,1,2\na,3,4\n": "several rows with the id 'a'; give every clip one row or, if .* add a column 'time'",
    "id,a_0,a_1,a-b_0,a-b_1,a b_0,a b_1\na,1,2,3,4,5,6\n": "has two columns for the modality 'a_b'; rename one",
    "id,time,a_0,a_1\na,x,1,2\na,2,3,4\n": "write a number into every cell of 'time'",
}


@pytest.mark.parametrize("text", BAD)
def test_a_table_that_cannot_be_meant_is_refused_with_a_hint(tmp_path, text):
    (tmp_path / "x.csv").write_text(text)
    with pytest.raises(ValueError, match=BAD[text]) as error:
        FeatureTable(str(tmp_path / "x.csv"), DecodeLimits())
    assert "\n" not in str(error.value)


@pytest.mark.parametrize("prefix", ["S1:", "/data/", "../"])
def test_ids_of_clips_may_look_like_paths(tmp_path, audio, prefix):
    path = str(tmp_path / "x.parquet")
    write_lists(path, audio, id=[f"{prefix}{name}" for name in audio])
    assert run(config(path)).ok == 6


def test_a_column_of_bytes_is_left_out(tmp_path, audio):
    path = str(tmp_path / "x.parquet")
    write_lists(path, audio, thumb=[b"\xff\xd8\xff"] * len(audio))
    assert run(config(path)).ok == 6


def test_a_table_of_features_is_named_as_the_place_of_its_clips(audio, tmp_path, capsys):
    path = str(tmp_path / "x.parquet")
    write_lists(path, audio)
    out = str(tmp_path / "clips.parquet")
    assert main(["manifest", "csv", "--annotations", path, "--videos", str(tmp_path), "--out", out]) == 1
    assert f"if the clips are features (audio, text), use --videos {path}; otherwise, add one with" in (
        capsys.readouterr().err
    )
    assert main(["manifest", "csv", "--annotations", path, "--videos", path, "--out", out]) == 0


@pytest.mark.parametrize(
    ("kind", "first"), [(pa.timestamp("ns"), 17 * 10**17), (pa.int64(), 17 * 10**17), (pa.time32("ms"), 0)]
)
def test_timestamps_order_the_steps(kind, first, tmp_path):
    names, steps, path = [*"aaabbb"], [2, 0, 1] * 2, str(tmp_path / "steps.parquet")
    times = pa.array([first + 1001 * step for step in steps], kind)
    pq.write_table(pa.table({**annotations(names), "time": times, "imu_0": steps, "imu_1": [0.5] * 6}), path)
    run(config(path))
    assert read(f"{path}.data", "imu")["a"][:, 0].tolist() == [0, 1, 2]
