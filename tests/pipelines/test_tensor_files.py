"""A dataset made of files of tensors: every value arrives, and a bad file costs only its own clip."""

import io
import os
import shutil
import zipfile
from dataclasses import replace

import numpy as np
import pyarrow.parquet as pq
import pytest

from gblend.data.clip_index import read_index
from gblend.data.inputs import custom_input
from gblend.data.shard_reader import ClipReader
from gblend.inspection.inventory import take_inventory
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import ChangedDatasetError, PreprocessConfig, TooManyFailuresError, preprocess
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.manifest import write_manifest
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.tensor_files import read_tensors_of_clip
from gblend.schemas.features import FeatureSpec
from gblend.storage.dataset_files import read_dataset_info
from tests.support.text_tables import parse_table

LENGTHS = {"a": 1, "b": 7, "c": 300, "d": 4, "e": 2, "f": 5}
SPLITS = {"a": "train", "b": "train", "c": "train", "d": "val", "e": "test", "f": "train"}


@pytest.fixture
def features(tmp_path):
    rng = np.random.default_rng(0)
    (tmp_path / "features").mkdir()
    for name, length in LENGTHS.items():
        arrays = {"audio": rng.normal(3, 2, (length, 5)).astype(np.float16), "text": rng.normal(size=4)}
        if name == "d":
            del arrays["text"]  # The only clip of val: its shard lacks the modality.
        np.savez(tmp_path / "features" / f"{name}.npz", **arrays)
    return tmp_path / "features"


def config(root, names, **changes):
    text = "path,split,label\n" + "".join(f"{name},{SPLITS[name[0]]},{'xy'[i % 2]}\n" for i, name in enumerate(names))
    manifest = str(root.parent / "clips.parquet")
    write_manifest(build_manifest(parse_table(text, what="x"), files=names)[0], manifest)
    values = {"out": str(root.parent / "data"), "clips_per_shard": 2, **changes}
    return PreprocessConfig(manifest=manifest, videos=str(root), **values)


def run(settings):
    return preprocess(settings)


def test_every_tensor_arrives_whatever_its_length(one_process, features):
    names = [f"{name}.npz" for name in "abcde"]
    settings = config(features, names)
    assert run(settings).present == {"audio_features": 5, "text": 4}
    info = read_dataset_info(settings.out)
    assert info.modalities == ("audio_features", "text")
    assert info.columns["audio_features"].shape == (256, 5)
    reader = ClipReader(settings.out, info, info.modalities)
    training = []
    for split in info.splits:
        index = read_index(settings.out, info, split, info.modalities)
        for i, clip_id in enumerate(index.clip_ids):
            given, stored = np.load(features / clip_id), reader.read(index.shards[i], int(index.rows[i]))
            np.testing.assert_array_equal(stored.columns["audio_features"], given["audio"].astype(np.float32))
            assert stored.has("text") == index.present["text"][i] == ("text" in given)
            if split == "train":
                training.append(given["audio"].astype(np.float64))
            assert custom_input(stored.columns["audio_features"], info.columns["audio_features"]).shape == (5, 256)
    spec = info.columns["audio_features"]
    np.testing.assert_allclose(spec.mean, np.concatenate(training).mean(axis=0), rtol=1e-9)
    np.testing.assert_allclose(spec.sd, np.concatenate(training).std(axis=0), rtol=1e-9)


def test_clips_are_added_without_reading_the_others_again(one_process, features):
    names = [f"{name}.npz" for name in "abcdef"]
    run(config(features, names[:5]))
    for name in names[:5]:
        (features / name).unlink()
    summary = run(config(features, names))
    assert (summary.ok, summary.shards - summary.kept_shards) == (6, 1)
    assert summary.present == {"audio_features": 6, "text": 5}


def test_files_with_other_values_are_refused_and_replaced_on_request(one_process, features):
    names = [f"{name}.npz" for name in "abcde"]
    settings = config(features, names)
    shards = run(settings).shards
    for name in names:  # Newer files with the same values change nothing.
        (features / name).write_bytes((features / name).read_bytes())
    assert run(settings).kept_shards == shards
    np.savez(features / "d.npz", audio=np.full((4, 5), 7.0))
    os.utime(features / "d.npz", (0, 0))  # Most tools that copy or unpack keep the old time.
    with pytest.raises(
        ChangedDatasetError, match=r"shard val/00000: audio_features of clip 'd\.npz' has other values in"
    ):
        run(settings)
    summary = run(replace(settings, on_change="redo"))
    assert (summary.ok, summary.kept_shards) == (5, shards - 1)
    info = read_dataset_info(settings.out)
    stored = ClipReader(settings.out, info, info.modalities).read(
        read_index(settings.out, info, "val", info.modalities).shards[0], 0
    )
    assert (stored.columns["audio_features"] == 7).all()
    assert run(settings).kept_shards == shards


def npy(array, **options):
    file = io.BytesIO()
    np.save(file, array, **options)
    return file.getvalue()


def zipped(data):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("x.npy", data)
    return file.getvalue()


BAD = {
    "pickled": (npy(np.array([{"a": 1}], dtype=object), allow_pickle=True), r"only numbers .* np\.savez"),
    "safetensors": (b"\x40" + b"\0" * 7 + b'{"a":{"dtype":"F32"}}', "it is a safetensors file"),
    "text": (npy(np.array(["a"])), "only numbers"),
    "empty": (b"", "not a whole"),
    "truncated": (npy(np.zeros((50, 3)))[:500], "not a whole"),
    "lying": (npy(np.zeros((50, 3))).replace(b"(50, 3), }  ", b"(1" + b"0" * 9 + b",)}"), "not a whole"),
    "not finite": (npy(np.array([1.0, np.nan])), "not finite"),
    "no rows": (npy(np.zeros((0, 3))), "is empty"),
    "bomb": (zipped(npy(np.zeros(40_000_000, np.int8))), "allows"),
}


@pytest.mark.parametrize("kind", BAD)
def test_a_bad_file_is_refused_with_the_reason(tmp_path, kind):
    data, message = BAD[kind]
    (tmp_path / "x.npz").write_bytes(data)
    with pytest.raises(DecodeError, match=message) as error:
        read_tensors_of_clip(MediaRoot(url=str(tmp_path)).entry("x.npz"), DecodeLimits(max_memory_gib=0.02))
    assert "\n" not in str(error.value)


def test_a_bad_file_costs_only_its_own_clip(one_process, features):
    (features / "b.npz").write_bytes(b"PK")
    np.savez(features / "f.npz", audio=np.zeros((3, 6)))
    shutil.copy(features / "a.npz", features / "aa.npz")
    names = [f"{name}.npz" for name in ("a", "aa", "b", "c", "d", "e")]
    summary = run(config(features, names, max_error_rate=0.2))
    assert (summary.ok, summary.reasons) == (5, {"unreadable": 1})
    with pytest.raises(ValueError, match=r"audio_features has the shape \[6\] a step in shard .* and \[5\]"):
        run(config(features, [*names, "f.npz"], max_error_rate=0.2))
    with pytest.raises(TooManyFailuresError):
        run(config(features, names, out=str(features / "strict")))


def test_what_says_the_prediction_is_left_out_and_counted(one_process, tmp_path):
    (tmp_path / "features").mkdir()
    names = [f"{name}{i}.npz" for name in "abde" for i in range(2)]
    rng = np.random.default_rng(0)
    for i, name in enumerate(names):
        others = {
            "label": [i % 2],
            "y": np.eye(2)[i % 2],
            "video_id": name,
            "onehot": np.eye(2)[i % 2],
            "cls": rng.normal(size=3),
        }
        others |= {"y_true": np.eye(2)[i % 2], "steps": np.full((4 + i, 2), i % 2)}
        np.savez(tmp_path / "features" / name, feats=rng.normal(size=(4, 3)), tells=[i % 2, 0.5], **others)
    settings = config(tmp_path / "features", names)
    assert run(settings).present == {"cls": 8, "feats": 8, "steps": 8, "tells": 8}
    inventory = take_inventory(settings.out)
    assert [(noted.note, noted.clips) for noted in inventory.summary.noted if noted.split == "train"] == [
        ("arrays left out, because they are no features: label, y, video_id, onehot, y_true", 4)
    ]
    text = "has 2 values in 4 clips, which tell the class of label: models can read the label"
    assert inventory.notes == (f"steps {text}", f"tells {text}")


def test_coordinates_called_y_are_features(one_process, tmp_path):
    (tmp_path / "features").mkdir()
    names = [f"a{i}.npz" for i in range(3)]
    rng = np.random.default_rng(0)
    for name in names:
        np.savez(tmp_path / "features" / name, x=rng.normal(size=(4, 3)), y=rng.normal(size=(4, 3)))
    assert run(config(tmp_path / "features", names)).present == {"x": 3, "y": 3}


def test_features_that_tell_most_labels_are_noted(one_process, tmp_path):
    (tmp_path / "features").mkdir()
    names = [f"a{i:02}.npz" for i in range(40)]
    rng = np.random.default_rng(0)
    for i, name in enumerate(names):
        arrays = {"genre": [7.0 * (i % 2 if i else 1)], "same": [0.5, 0.5], "dice": [rng.integers(2) + 0.5]}
        np.savez(tmp_path / "features" / name, **arrays, feats=rng.normal(size=3))
    settings = config(tmp_path / "features", names)
    run(settings)
    (note,) = take_inventory(settings.out).notes
    assert note.startswith("genre has 2 values in 40 clips, which tell the class of label")


def test_features_with_a_single_axis_of_varying_length_need_a_second_one(one_process, tmp_path):
    (tmp_path / "features").mkdir()
    for length, name in enumerate("ab", start=50):
        np.save(tmp_path / "features" / f"{name}.npy", np.zeros(length))
    with pytest.raises(TooManyFailuresError, match=r"save them with a second axis, as \(51, 1\)"):
        run(config(tmp_path / "features", ["a.npy", "b.npy"]))


def test_copies_of_a_file_are_noted(one_process, features):
    shutil.copy(features / "b.npz", features / "f.npz")
    settings = config(features, [f"{name}.npz" for name in "abcf"])
    run(settings)
    noted = {each.note: each.clips for each in take_inventory(settings.out).summary.noted}
    assert noted == {"the file is a copy of another": 2}


@pytest.mark.parametrize("shapes", [[(64, 10), (64, 11)], [(1, 10, 64), (1, 11, 64)]])
def test_a_time_that_is_not_the_first_axis_is_recognised(one_process, tmp_path, shapes):
    (tmp_path / "features").mkdir()
    for name, shape in zip("ab", shapes, strict=True):
        np.save(tmp_path / "features" / f"{name}.npy", np.zeros(shape))
    with pytest.raises(TooManyFailuresError, match=r"the time seems to be .*; save it as the first"):
        run(config(tmp_path / "features", ["a.npy", "b.npy"]))


def test_many_small_files_share_a_shard(one_process, tmp_path):
    (tmp_path / "features").mkdir()
    names = [f"a{i}.npy" for i in range(120)]
    for name in names:
        np.save(tmp_path / "features" / name, np.ones(3))
    summary = run(config(tmp_path / "features", names, clips_per_shard=None))
    assert (summary.ok, summary.shards) == (120, 3)


def test_settings_of_videos_are_refused(features):
    with pytest.raises(ValueError, match="names files of tensors, from which nothing is computed"):
        run(config(features, ["a.npz"], features=FeatureSpec(modalities=("rgb",))))
    with pytest.raises(ValueError, match="files of tensors and media files"):
        run(config(features, ["a.npz", "b.mp4"]))


def test_the_form_of_most_clips_counts_whichever_comes_first(one_process, tmp_path):
    (tmp_path / "features").mkdir()
    names = [f"a{i}.npy" for i in range(6)]
    for i, name in enumerate(names):
        np.save(tmp_path / "features" / name, np.zeros((8, 20 + i) if i == 0 else (20 + i, 8)))
    summary = run(config(tmp_path / "features", names, clips_per_shard=None, max_error_rate=0.2))
    assert (summary.ok, summary.reasons) == (5, {"unreadable": 1})
    ledger = pq.read_table(f"{summary.out}/ledger.parquet").to_pylist()
    assert [row["uri"] for row in ledger if row["status"] == "failed"] == ["a0.npy"]
