"""Jobs delete only what they have written."""

from dataclasses import replace

import numpy as np
import pytest

import gblend
from gblend.runs.identity.run_files import delete_ray_directories
from gblend.runs.tracking.tensorboard_files import TensorBoard
from gblend.storage.files import Store
from gblend.storage.own_files import delete_own
from tests.support.media import tone, write_media


def write(root, *names):
    for name in names:
        Store(str(root)).write(name, b"mine")
    return [root / name for name in names]


def test_other_names_and_what_links_lead_to_stay(tmp_path):
    write(tmp_path, "trial/run/result.json", "trial/old/result.json", "trial/run/model.onnx", "other/result.json")
    (tmp_path / "trial/link").symlink_to(tmp_path / "other")
    delete_own(f"{tmp_path}/trial", r"result\.json", at_any_depth=True)
    left = ["other", "other/result.json", "trial", "trial/link", "trial/run", "trial/run/model.onnx"]
    assert sorted(str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*")) == left


def test_a_directory_in_a_store_moves_whole(tmp_path):
    store = Store(f"memory://{tmp_path.name}")
    for name in ("model/a", "model/sub/b"):
        store.write(name, name.encode())
    store.move("model", "former")
    assert {name: store.read(name) for name in store.find_files()} == {
        "former/a": b"model/a",
        "former/sub/b": b"model/sub/b",
    }


@pytest.mark.in_process
def test_a_run_keeps_folders_with_the_names_of_its_own(tmp_path):
    mine = write(tmp_path / "run", "state/notes.md", "state/2026/a.csv", "tensorboard/notes.md", "ray-2/notes.md")
    labels = np.arange(40) % 2
    data = gblend.Dataset.from_arrays({"x": np.eye(2)[labels]}, labels, out=tmp_path / "data")
    gblend.fit(data, replace(gblend.recipes.features(), epochs=1), out=tmp_path / "run")
    TensorBoard(f"{tmp_path}/run/tensorboard")
    delete_ray_directories(f"{tmp_path}/run")
    assert all(path.exists() for path in mine)


def test_a_dataset_keeps_files_beside_its_annotations_and_in_removed_shards(tmp_path):
    paths = [write_media(tmp_path / f"{at}.wav", waveform=tone(300 + at, seconds=0.2)) for at in range(2)]
    rows, data = [{"path": path.name, "label": "a", "split": "train"} for path in paths], tmp_path / "data"
    options = {"out": data, "modalities": ["waveform"], "clips_per_shard": 1, "on_change": "redo"}
    gblend.preprocess(gblend.Manifest.from_table(rows, videos=tmp_path), **options)
    mine = write(data, "annotations-old.csv", "train/00000/notes.md", "train/00001/notes.md")
    gblend.preprocess(gblend.Manifest.from_table(rows[:1], videos=tmp_path), **options)
    assert all(path.exists() for path in mine)
    assert len([*data.rglob("waveform.arrow")]) == 1
