"""`gblend export webdataset`, `huggingface` and `lance`: each is read back with its own library alone."""

import io
import json
from collections import defaultdict
from pathlib import Path

import datasets
import lance
import numpy as np
import pyarrow as pa
import pytest
import webdataset
from PIL import Image

from gblend.data import export_source
from gblend.jobs.cli import main
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from gblend.storage.files import UNFINISHED
from tests.gblend.data.test_tensor_column import tensor_of, with_column
from tests.support.corrected_jobs import AFTER, BEFORE, config
from tests.support.noisy_dataset import ACTION, EVENT, write_noisy
from tests.support.one_process import write_in_one_process
from tests.support.plain_flac import decode_flac
from tests.support.shards import gradient_clip, write_dataset, write_done
from tests.support.small_jobs import run, write_videos

pytestmark = pytest.mark.slow

SPLITS = {"train": "train", "val": "validation", "test": "test"}
"""Name of each split in gblend and in `datasets`."""

CLIPS = {**AFTER, "b": "val,dog,8"}
"""The corrected manifest. No group is in two splits."""


@pytest.fixture(scope="module")
def corrected(tmp_path_factory) -> Path:
    """Return a dataset whose labels, splits and groups were corrected after its shards were made."""
    folder = tmp_path_factory.mktemp("corrected")
    videos = folder / "videos"
    write_videos(videos)
    with pytest.MonkeyPatch.context() as patch:
        write_in_one_process(patch)
        run(config(videos, folder, BEFORE))
        run(config(videos, folder, CLIPS))
    return folder / "data"


def images_in(data: Path) -> dict[str, list[bytes]]:
    """Read the stored JPEGs of every clip with pyarrow alone."""
    images = {}
    for path in data.rglob("rgb.arrow"):
        with pa.memory_map(str(path)) as file:
            for row in pa.ipc.open_file(file).read_all().to_pylist():
                images[row["clip_id"]] = row["frames"]
    return images


def export(kind: str, data: str | Path, out: Path, *flags: str) -> None:
    assert main(["export", kind, "--data", str(data), "--out", str(out), *flags]) == 0


def samples(out: Path, split: str) -> list[dict]:
    """Read a split with webdataset alone."""
    urls = sorted(map(str, (out / split).glob("*.tar")))
    return list(webdataset.WebDataset(urls, shardshuffle=False))


def rows_of(out: Path, cache: Path) -> dict[str, datasets.Dataset]:
    """Read all splits with `datasets` alone. Images stay encoded."""
    loaded = datasets.load_dataset(str(out), cache_dir=str(cache))
    raw = datasets.List(datasets.Image(decode=False))
    return {name: split.cast_column("rgb", raw) for name, split in loaded.items()}


def expected_clips(split: str) -> dict[str, tuple[str, str]]:
    """Return label and group of the clips of a split, as the corrected manifest has them."""
    rows = {f"{name}.mp4": row.split(",") for name, row in CLIPS.items()}
    return {name: (label, group) for name, (of_split, label, group) in rows.items() if of_split == split}


def test_webdataset_reads_labels_groups_times_and_the_stored_images(corrected, tmp_path):
    export("webdataset", corrected, tmp_path / "out")
    classes = json.loads((tmp_path / "out" / "description.json").read_text())["classes"]["label"]
    stored, splits_of = images_in(corrected), defaultdict(set)
    for split in SPLITS:
        found = {}
        for sample in samples(tmp_path / "out", split):
            facts = json.loads(sample["json"])
            found[facts["clip_id"]] = (classes[int(sample["cls"])], facts["group"])
            assert facts["split"] == split
            splits_of[facts["group"]].add(split)
            frames = [sample[name] for name in sorted(sample) if name.startswith("rgb.")]
            assert frames == stored[facts["clip_id"]]
            assert facts["times_s"]["rgb"] == pytest.approx([0.0, 0.2], abs=0.05)
            assert facts["duration_s"] == pytest.approx(0.4, abs=0.05)
            assert np.load(io.BytesIO(sample["logmel.npy"])).shape == (40, 40)
        assert found == expected_clips(split)
    assert all(len(splits) == 1 for splits in splits_of.values())


def test_hugging_face_reads_labels_groups_times_and_the_stored_images(corrected, tmp_path):
    export("huggingface", corrected, tmp_path / "out")
    loaded = rows_of(tmp_path / "out", tmp_path / "cache")
    assert set(loaded) == set(SPLITS.values())
    stored = images_in(corrected)
    for split, name in SPLITS.items():
        classes = loaded[name].features["label"]
        rows = list(loaded[name])
        assert {row["clip_id"]: (classes.int2str(row["label"]), row["group"]) for row in rows} == expected_clips(split)
        for row in rows:
            assert [image["bytes"] for image in row["rgb"]] == stored[row["clip_id"]]
            assert row["rgb_times_s"] == pytest.approx([0.0, 0.2], abs=0.05)
            assert row["duration_s"] == pytest.approx(0.4, abs=0.05)
            assert np.shape(row["logmel"]) == (40, 40)
    groups = [set(split["group"]) for split in loaded.values()]
    assert sum(map(len, groups)) == len(set.union(*groups))


def test_lance_reads_labels_groups_times_and_the_stored_images(corrected, tmp_path):
    export("lance", corrected, tmp_path / "out")
    stored, groups = images_in(corrected), []
    assert {path.name for path in (tmp_path / "out").iterdir()} == {f"{split}.lance" for split in SPLITS}
    for split in SPLITS:
        table = lance.dataset(tmp_path / "out" / f"{split}.lance")
        classes = json.loads(table.schema.metadata[b"classes"])["label"]
        rows = table.to_table().to_pylist()
        assert {row["clip_id"]: (classes[row["label"]], row["group"]) for row in rows} == expected_clips(split)
        groups.append({row["group"] for row in rows})
        for row in rows:
            assert row["rgb"] == stored[row["clip_id"]]
            assert row["rgb_times_s"] == pytest.approx([0.0, 0.2], abs=0.05)
            assert row["duration_s"] == pytest.approx(0.4, abs=0.05)
            assert np.shape(row["logmel"]) == (40, 40)
    assert sum(map(len, groups)) == len(set.union(*groups))


def test_missing_media_and_labels_of_several_tasks(tmp_path):
    data = write_noisy(tmp_path / "data", tasks=(ACTION, EVENT))
    export("webdataset", data, tmp_path / "tars")
    quiet, unlabelled = samples(tmp_path / "tars", "test")[1], samples(tmp_path / "tars", "test")[4]
    assert "logmel.npy" not in quiet
    assert "cls" not in quiet
    assert json.loads(quiet["json"])["labels"] == {"action": 2, "event": []}
    assert json.loads(unlabelled["json"])["labels"]["action"] is None
    export("huggingface", data, tmp_path / "tables")
    rows = rows_of(tmp_path / "tables", tmp_path / "cache")["test"]
    assert rows[1]["logmel"] is None
    assert (rows[0]["label_action"], rows[0]["label_event"]) == (1, [0])
    assert rows[4]["label_action"] is None
    assert rows.features["label_event"].feature.names == ["x", "y"]
    export("lance", data, tmp_path / "lance")
    quiet, unlabelled = lance.dataset(tmp_path / "lance" / "test.lance").take([1, 4]).to_pylist()
    assert (quiet["logmel"], quiet["label_action"], quiet["label_event"]) == (None, 2, [])
    assert unlabelled["label_action"] is None


def test_own_modalities_keep_their_values(tmp_path):
    data = with_column(tmp_path / "data", name="Pose")
    export("webdataset", data, tmp_path / "tars", "--modalities", "Pose")
    sample = samples(tmp_path / "tars", "val")[0]
    assert set(sample) - {"__key__", "__url__", "__local_path__"} == {"json", "cls", "pose.npy"}
    np.testing.assert_array_equal(np.load(io.BytesIO(sample["pose.npy"])), tensor_of("val0"))
    export("huggingface", data, tmp_path / "tables", "--modalities", "Pose")
    rows = datasets.load_dataset(str(tmp_path / "tables"), cache_dir=str(tmp_path / "cache"))["validation"]
    np.testing.assert_array_equal(rows.with_format("numpy")[0]["Pose"], tensor_of("val0"))
    assert rows[1]["Pose"] is None
    export("lance", data, tmp_path / "lance", "--modalities", "Pose")
    rows = lance.dataset(tmp_path / "lance" / "val.lance").to_table()["Pose"].to_pylist()
    np.testing.assert_array_equal(rows[0], tensor_of("val0"))
    assert rows[1] is None


def test_a_modality_does_not_replace_another_column(tmp_path, capsys):
    data = with_column(tmp_path / "data", name="group")
    assert main(["export", "lance", "--data", data, "--out", str(tmp_path / "lance")]) == 1
    assert "the modality group has the name of another column" in capsys.readouterr().err


def test_raw_images_become_png(tmp_path):
    spec = FeatureSpec(rgb=RgbSpec(codec="raw"), flow=FlowSpec(codec="raw"))
    clip = gradient_clip("a")
    export("webdataset", write_dataset(tmp_path / "data", {"train": [clip]}, spec=spec), tmp_path / "out")
    (sample,) = samples(tmp_path / "out", "train")
    for name, expected in (("rgb", clip.frames), ("flow", clip.flow)):
        np.testing.assert_array_equal(Image.open(io.BytesIO(sample[f"{name}.0003.png"])), expected[3])


def test_waveforms_stay_the_stored_flac_files(tmp_path):
    spec = FeatureSpec(modalities=("waveform",))
    audio = (9000 * np.sin(np.arange(8000) / 9)).astype(np.int16)
    data = write_dataset(
        tmp_path / "data", {"train": [gradient_clip("a", waveform=audio), gradient_clip("b")]}, spec=spec
    )
    export("webdataset", data, tmp_path / "tars")
    sounding, silent = samples(tmp_path / "tars", "train")
    assert "waveform.flac" not in silent
    np.testing.assert_array_equal(decode_flac(sounding["waveform.flac"]), audio)
    export("huggingface", data, tmp_path / "tables")
    rows = datasets.load_dataset(str(tmp_path / "tables"), cache_dir=str(tmp_path / "cache"))["train"]
    assert rows.features["waveform"].sampling_rate == 16_000
    raw = rows.cast_column("waveform", datasets.Audio(decode=False))
    assert raw[0]["waveform"]["bytes"] == sounding["waveform.flac"]
    assert raw[1]["waveform"] is None
    export("lance", data, tmp_path / "lance")
    rows = lance.dataset(tmp_path / "lance" / "train.lance").to_table()["waveform"].to_pylist()
    assert rows == [sounding["waveform.flac"], None]


@pytest.mark.parametrize("kind", ["webdataset", "huggingface"])
def test_an_interrupted_export_can_start_again_and_nothing_else_is_replaced(kind, tmp_path, monkeypatch, capsys):
    data, out = write_noisy(tmp_path / "data"), tmp_path / "out"
    read, calls = export_source.decode_clip_rows, []

    def interrupted(*given):
        calls.append(given)
        if len(calls) == 13:
            raise KeyboardInterrupt
        return read(*given)

    monkeypatch.setattr(export_source, "decode_clip_rows", interrupted)
    assert main(["export", kind, "--data", data, "--out", str(out)]) == 130
    assert (out / UNFINISHED).exists()
    export(kind, data, out)
    export(kind, data, tmp_path / "other")
    written = {path.relative_to(out): path.read_bytes() for path in out.rglob("*") if path.is_file()}
    assert written == {path.relative_to(tmp_path / "other"): path.read_bytes() for path in files_in(tmp_path / "other")}
    capsys.readouterr()
    assert main(["export", kind, "--data", data, "--out", str(out)]) == 1
    assert capsys.readouterr().err == f"error: {out} exists already; choose another --out, or delete it\n"


@pytest.mark.parametrize("kind", ["webdataset", "huggingface"])
def test_buckets_hold_the_same_files(kind, tmp_path, s3_client, s3_bucket):
    data = write_noisy(tmp_path / "data")
    write_done(tmp_path / "data")
    for path in files_in(tmp_path / "data"):
        s3_client.upload_file(str(path), s3_bucket, f"data/{path.relative_to(data)}")
    url = f"s3://{s3_bucket}"
    assert main(["export", kind, "--data", f"{url}/data", "--out", f"{url}/out/"]) == 0
    export(kind, data, tmp_path / "out")
    keys = [item["Key"] for item in s3_client.list_objects_v2(Bucket=s3_bucket, Prefix="out/")["Contents"]]
    assert sorted(keys) == sorted(str(path.relative_to(tmp_path)) for path in files_in(tmp_path / "out"))
    for key in keys:
        assert s3_client.get_object(Bucket=s3_bucket, Key=key)["Body"].read() == (tmp_path / key).read_bytes()


def test_lance_tables_can_be_in_a_bucket_and_a_damaged_shard_is_one_line(tmp_path, s3_bucket, capsys):
    data = write_noisy(tmp_path / "data")
    assert main(["export", "lance", "--data", data, "--out", f"s3://{s3_bucket}/out"]) == 0
    table = lance.dataset(f"s3://{s3_bucket}/out/test.lance", storage_options={"allow_http": "true"})
    assert table.count_rows() == 7
    (tmp_path / "data" / "train" / "00001" / "rgb.arrow").write_bytes(b"")
    capsys.readouterr()
    assert main(["export", "lance", "--data", data, "--out", str(tmp_path / "out")]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert "rgb.arrow is not a whole Arrow file" in line


def files_in(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file()]


@pytest.mark.parametrize(
    ("kind", "package"), [("webdataset", "webdataset"), ("huggingface", "datasets"), ("lance", "lance")]
)
def test_a_missing_package_is_one_line(kind, package, tmp_path, monkeypatch, capsys):
    data = write_dataset(tmp_path / "data", {"train": [gradient_clip("a")]})
    for name in (package, f"{package}.writer"):
        monkeypatch.setitem(__import__("sys").modules, name, None)
    assert main(["export", kind, "--data", data, "--out", str(tmp_path / "out")]) == 1
    assert capsys.readouterr().err.strip().endswith(f'pip install "gblend[{kind}]"')
    assert not (tmp_path / "out").exists()
