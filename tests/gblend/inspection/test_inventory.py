import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gblend.data.stored_clip import StoredClip
from gblend.inspection.inventory import take_inventory
from gblend.inspection.inventory_text import NO_FINDINGS, NO_FINDINGS_BETWEEN_SPLITS, findings, to_text
from gblend.inspection.media_statistics import recorded_logmel
from gblend.schemas import FeatureSpec, RgbSpec, Task
from gblend.schemas.layout import DatasetInfo
from tests.support.shards import Clip, gradient_clip, write_dataset
from tests.support.synthetic_data import write_dataset as write_with_losses

RAW = FeatureSpec(rgb=RgbSpec(codec="raw"))


def plain_clip(name: str, level: int, **given) -> Clip:
    """Frames of one level, six of them."""
    return gradient_clip(name, frames=np.full((6, 20, 24, 3), level, np.uint8), **given)


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> Path:
    """Six clips of train in three shards and two of test; class 2 is in test only, group g in both."""
    root = tmp_path_factory.mktemp("data")
    train = [plain_clip(f"t{i}", level=10 * i, label=i % 2) for i in range(4)]
    train += [plain_clip("dumb", 40, label=None, logmel=None), plain_clip("shared", 50, group="g")]
    test = [plain_clip("x0", 0, label=2, group="g"), gradient_clip("x1", label=1, frames=None, flow=None)]
    write_dataset(root, {"train": train, "test": test}, spec=RAW, per_shard=2)
    return root


def test_clips_are_counted_by_split_modality_and_class(data):
    inventory = take_inventory(str(data))
    train, test = inventory.splits
    assert (train.split, train.ok, train.shards, train.groups, train.seconds) == ("train", 6, 3, 6, 6.0)
    assert train.present == {"rgb": 6, "flow": 6, "logmel": 5}
    assert test.present == {"rgb": 1, "flow": 1, "logmel": 2}
    assert train.duration_s == {"min": 1.0, "median": 1.0, "mean": 1.0, "max": 1.0}
    (task,) = inventory.classes
    assert task.counts == {"train": (3, 2, 0), "test": (0, 1, 1)}
    assert task.unlabelled == {"train": 1, "test": 0}
    assert inventory.shared_groups == {("train", "test"): 1}


def test_storage_counts_every_file_on_disk_once(data):
    storage = {kind.name: kind for kind in take_inventory(str(data)).storage}
    for name in ("rgb", "flow", "logmel", "clips"):
        files = list(data.glob(f"*/*/{name}.arrow"))
        assert (storage[name].files, storage[name].bytes) == (4, sum(file.stat().st_size for file in files))
    everything = [file for file in data.rglob("*") if file.is_file()]
    assert sum(kind.files for kind in storage.values()) == len(everything)
    assert sum(kind.bytes for kind in storage.values()) == sum(file.stat().st_size for file in everything)
    assert storage["rgb"].bytes_per_clip == storage["rgb"].bytes / 7
    assert storage["logmel"].bytes_per_clip == storage["logmel"].bytes / 7
    assert storage["other"].bytes_per_clip is None


def test_files_of_unknown_shards_are_not_counted_for_a_modality(data, tmp_path):
    clips = {"train": [plain_clip("a", 0)]}
    write_dataset(tmp_path, clips, spec=RAW)
    before = {kind.name: kind.bytes for kind in take_inventory(str(tmp_path)).storage}
    left = tmp_path / "train" / "00009"
    left.mkdir()
    (left / "rgb.arrow").write_bytes(b"x" * 1000)
    after = {kind.name: kind.bytes for kind in take_inventory(str(tmp_path)).storage}
    assert after == {**before, "other": before["other"] + 1000}


def test_brightness_and_loudness_are_means_of_the_stored_values(data):
    content = take_inventory(str(data)).media["train"]
    assert content.clips == 6
    assert content.values["brightness"].tolist() == [0.0, 10.0, 20.0, 30.0, 40.0, 50.0]
    # gradient_clip: 0.1 a band, 1 a frame: 0.1 * 19.5 + 14.5, in half precision
    assert content.values["loudness"] == pytest.approx([16.45] * 5, abs=0.01)
    assert content.sizes == {"20x24": 6}
    assert content.values["motion_px"] == pytest.approx([np.hypot(20 / 255, 20 / 255)] * 6, rel=1e-4)


def test_loudness_ignores_the_padding_of_the_audio():
    clip = StoredClip(logmel=np.arange(10, dtype=np.float16)[:, None], audio_start_s=0.02, audio_end_s=0.05)
    assert recorded_logmel(clip, FeatureSpec()).ravel().tolist() == [2.0, 3.0, 4.0]
    late = replace(clip, audio_start_s=0.2, audio_end_s=0.2)
    assert recorded_logmel(late, FeatureSpec()).ravel().tolist() == [9.0]


def test_repeated_source_frames_are_counted_once(tmp_path):
    write_with_losses(tmp_path)  # six frames at 10 fps, each of a time of its own
    assert take_inventory(str(tmp_path)).media["train"].values["source_fps"].tolist() == [10.0] * 3
    write_dataset(tmp_path / "held", {"train": [plain_clip("a", 0)]}, spec=RAW)  # six frames, all of time 0
    assert take_inventory(str(tmp_path / "held")).media["train"].values["source_fps"].tolist() == [15.0 / 6]


def test_drift_compares_classes_and_numbers_of_every_pair_of_splits(data):
    drifts = {drift.quantity: drift for drift in take_inventory(str(data)).drifts}
    # 0.6 0.4 0 and 0 0.5 0.5
    assert drifts["classes of action"].distance == pytest.approx((0.6 + 0.1 + 0.5) / 2)
    assert drifts["classes of action"].clips == (5, 2)
    assert drifts["brightness"].clips == (6, 1)
    assert drifts["brightness"].distance == pytest.approx(5 / 6)  # one of six is as dark as the only other
    assert drifts["duration_s"].distance == 0.0


def test_each_label_of_a_clip_is_counted(tmp_path):
    task = Task(name="event", kind="multi", classes=("dog", "rain"))
    clips = [plain_clip("a", 0, label=[0, 1]), plain_clip("b", 0, label=[1]), plain_clip("c", 0, label=None)]
    write_dataset(tmp_path, {"train": clips}, spec=RAW, tasks=(task,))
    (task_counts,) = take_inventory(str(tmp_path)).classes
    assert task_counts.counts == {"train": (1, 2)}
    assert task_counts.unlabelled == {"train": 1}


def test_clips_with_none_of_the_classes_count_in_shares_and_drift(tmp_path):
    task = Task(name="event", kind="multi", classes=("dog", "rain"))
    labels = {"train": [[0], [1], [0, 1], []] * 10, "val": [[0], [1], *[[]] * 38]}
    splits = {split: [plain_clip(f"{split}{i}", 0, label=x) for i, x in enumerate(of)] for split, of in labels.items()}
    write_dataset(tmp_path, splits, spec=RAW, tasks=(task,))
    inventory = take_inventory(str(tmp_path))
    text = to_text(inventory).splitlines()
    assert next(line.split() for line in text if line.startswith("  dog ")) == ["dog", "20", "0.500", "1", "0.025"]
    assert "  clips with none of the classes: 10 in train, 38 in val" in text
    (drift,) = (drift for drift in inventory.drifts if drift.quantity == "classes of event")
    assert drift.distance == pytest.approx(38 / 40 - 10 / 50)
    assert drift.beyond_chance


def test_missing_clips_are_counted_by_reason_with_an_example(tmp_path):
    write_with_losses(tmp_path)
    inventory = take_inventory(str(tmp_path))
    assert [(missing.reason, missing.clips, missing.clip_id) for missing in inventory.missing] == [
        ("unreadable", 2, "bad0"),
        ("duplicate", 1, "off"),
    ]
    assert "2 failed, open, unreadable\n    such as bad0: bad0: moov missing" in to_text(inventory)
    assert inventory.notes == ()


def test_notes_on_stored_clips_are_added_up(tmp_path):
    write_with_losses(tmp_path)
    ledger = pq.read_table(tmp_path / "ledger.parquet")
    notes = ["no audio", "jumps of the time stamps bridged: 1; no audio", "jumps of the time stamps bridged: 2", None]
    column = pa.array(notes + ledger["message"].to_pylist()[len(notes) :], pa.string())
    pq.write_table(
        ledger.set_column(ledger.schema.get_field_index("message"), "message", column), tmp_path / "ledger.parquet"
    )
    inventory = take_inventory(str(tmp_path))
    text = to_text(inventory)
    assert "train: 2 clips: jumps of the time stamps bridged (3 in all), such as train-1" in text
    assert "train: 2 clips: no audio, such as train-0" in text
    assert "jumps of the time stamps bridged in 2 clips" in findings(inventory)
    assert not any("no audio" in finding for finding in findings(inventory))


def test_contradicting_counts_are_noted(tmp_path):
    write_with_losses(tmp_path)
    path = tmp_path / "dataset.json"
    info = DatasetInfo.loads(path.read_text(), what="it")
    counts = {"train": {"ok": 4, "failed": 1, "skipped": 0}, "test": info.counts["test"]}
    path.write_text(replace(info, counts=counts).dumps())
    assert take_inventory(str(tmp_path)).notes == (
        "train: shards hold 3 clips, dataset.json says 4",
        "train: the ledger has 2 failed clips, dataset.json says 1",
    )


@pytest.mark.parametrize(("groups", "found"), [(("a", "b"), 1), (("a", "a"), 0)], ids=["by name", "by group already"])
def test_parts_of_a_video_in_two_splits_are_found_by_their_names_unless_groups_tell(tmp_path, groups, found):
    splits = {
        split: [
            plain_clip(f"{split}0", 0, uri=f"a/v_Run_g08_c0{part}.avi", group=group),
            plain_clip(f"{split}1", 0, uri=f"{split}/x.avi"),
        ]
        for part, (split, group) in enumerate(zip(("train", "test"), groups, strict=True))
    }
    write_dataset(tmp_path, splits, spec=RAW)
    note = "names suggest that clips of 1 video are in several splits, such as v_Run_g08 in test and train"
    assert take_inventory(str(tmp_path)).notes == (note,) * found


def test_the_json_has_all_counts(data):
    inventory = take_inventory(str(data))
    document = json.loads(json.dumps(inventory.to_json(), allow_nan=False))
    assert document["splits"][0]["present"] == {"rgb": 6, "flow": 6, "logmel": 5}
    assert document["tasks"][0]["counts"]["train"] == [3, 2, 0]
    assert document["content"]["train"]["brightness"]["median"] == 25.0
    assert {kind["name"]: kind["bytes"] for kind in document["storage"]} == {k.name: k.bytes for k in inventory.storage}
    assert len(document["drift"]) == len(inventory.drifts)


def test_long_tables_are_cut_and_summarise_the_rest(tmp_path):
    task = Task(name="action", kind="single", classes=tuple(f"class{i}" for i in range(30)))
    clips = [plain_clip(f"c{i}", 0, label=i % 25) for i in range(30)]
    write_dataset(tmp_path, {"train": clips}, spec=RAW, tasks=(task,))
    text = to_text(take_inventory(str(tmp_path)))
    assert "class19 " in text
    assert "class20 " not in text
    assert "and 10 more, with 0 to 1 clips of train each" in text
    assert "classes without a clip: 5 in train" in text
    assert "fewer than two splits have clips" in text


def test_the_first_line_lists_the_findings(data):
    assert to_text(take_inventory(str(data))).splitlines()[0] == (
        "in short: no clip in val: methods cannot be chosen; 1 of 3 classes of action has no clip in train (c); "
        "1 of 3 classes of action has no clip in test (a); 1 clip of train without a label of action; "
        "1 group has clips both in train and in test; training leaves out 1 of 6 train clips, which lack audio "
        "(logmel); training leaves out 1 of 2 test clips, which lack frames (rgb), flow; so no clip is left of b "
        "(test). --missing zero keeps clips that lack a modality; --modalities chooses what they need"
    )


def test_missing_clips_are_a_finding(tmp_path):
    write_with_losses(tmp_path)
    assert findings(take_inventory(str(tmp_path)))[0] == "3 of 9 clips are lost: 2 failed, 1 skipped"


def test_splits_that_differ_by_more_than_chance_are_a_finding(tmp_path):
    splits = {
        name: [plain_clip(f"{name}{i}", level + i, label=i % 2) for i in range(12)]
        for name, level in (("train", 0), ("val", 0), ("test", 100))
    }
    write_dataset(tmp_path, splits, spec=RAW, tasks=(Task(name="action", kind="single", classes=("a", "b")),))
    rows = "differ by more than chance in brightness (of 6 comparisons, 0.3 are expected to by chance)"
    assert findings(take_inventory(str(tmp_path))) == (f"train and test {rows}", f"val and test {rows}")


def test_a_good_dataset_has_no_findings(tmp_path):
    splits = {name: [plain_clip(f"{name}{i}", i, label=i % 2) for i in range(4)] for name in ("train", "val", "test")}
    write_dataset(tmp_path, splits, spec=RAW, tasks=(Task(name="action", kind="single", classes=("a", "b")),))
    first_line = to_text(take_inventory(str(tmp_path))).splitlines()[0]
    assert first_line == f"in short: {NO_FINDINGS}{NO_FINDINGS_BETWEEN_SPLITS}"


def test_empty_splits_are_findings(tmp_path):
    clips = {"train": [plain_clip(f"c{i}", i, label=i % 2) for i in range(4)]}
    write_dataset(tmp_path, clips, spec=RAW, tasks=(Task(name="action", kind="single", classes=("a", "b")),))
    assert findings(take_inventory(str(tmp_path))) == (
        "no clip in val: methods cannot be chosen",
        "no clip in test: final scores cannot be measured",
    )


def test_a_missing_file_is_a_finding(tmp_path):
    write_dataset(tmp_path, {"train": [plain_clip("a", 0)]}, spec=RAW)
    (tmp_path / "train" / "00000" / "flow.arrow").unlink()
    inventory = take_inventory(str(tmp_path))
    assert inventory.notes[0].startswith("1 file of flow is missing or damaged (train/00000/flow.arrow); copy it")
    assert "brightness" in inventory.media["train"].values


def test_a_dataset_without_clips_has_an_inventory(tmp_path):
    write_dataset(tmp_path, {}, spec=RAW)
    inventory = take_inventory(str(tmp_path))
    assert inventory.splits == ()
    assert "0 clips, 0 failed, 0 skipped" in to_text(inventory)
    assert json.dumps(inventory.to_json(), allow_nan=False)
