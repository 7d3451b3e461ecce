"""`gblend.ClipDataset`: its tensors, masks and labels, alone and through PyTorch's `DataLoader`."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader

from gblend import ClipDataset, InputConfig
from gblend.data.batches import measuring_loader
from gblend.data.clip_index import read_index
from gblend.data.inputs import to_inputs, window_spec
from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec, Task
from gblend.schemas.heads import tasks_by_key
from gblend.storage.dataset_files import read_dataset_info
from tests.gblend.data.test_tensor_column import tensor_of, with_column
from tests.support.shards import gradient_clip, write_dataset, write_done

WINDOW = InputConfig(frames=3, crop_px=12, scale_px=16, mel_frames=9)
RAW = FeatureSpec(rgb=RgbSpec(fps=10.0, short_side_px=20, codec="raw"), flow=FlowSpec(codec="raw"))
VERB = Task(name="verb", kind="single", classes=("pour", "stir"))
EVENT = Task(name="event", kind="multi", classes=("x", "y", "z"))


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    """Return a dataset of seven clips. Clip 2 has no audio, clip 4 no frame, and clip 5 no label."""
    gaps = {2: {"logmel": None}, 4: {"frames": None, "flow": None}, 5: {"label": None}}
    clips = [gradient_clip(f"c{i}", length=5 + i, seed=i, **{"label": i % 3, **gaps.get(i, {})}) for i in range(7)]
    root = tmp_path_factory.mktemp("clips")
    write_dataset(root, {"train": clips}, spec=RAW, per_shard=3)
    write_done(root)
    return str(root)


def assert_equal(one: object, other: object) -> None:
    torch.testing.assert_close(one, other, rtol=0, atol=0)


def assert_equal_batches(batches: list[dict], others: list[dict]) -> None:
    assert [batch.pop("clip_id") for batch in batches] == [batch.pop("clip_id") for batch in others]
    assert_equal(batches, others)


def test_whole_clips_are_the_stored_values_in_plain_units(data):
    stored = gradient_clip("c1", length=6, seed=1)
    clip = ClipDataset(Path(data))[1]
    assert (clip["clip_id"], clip["label"]) == ("c1", 1)
    assert clip["present"] == {"rgb": True, "flow": True, "logmel": True}
    np.testing.assert_array_equal(clip["inputs"]["rgb"], stored.frames.transpose(0, 3, 1, 2))
    np.testing.assert_array_equal(clip["inputs"]["logmel"], stored.logmel.astype(np.float32))
    # Level 128 of 0 to 255 is half a level above no motion, and the levels span 40 pixels.
    assert clip["inputs"]["flow"].shape == (5, 2, 20, 24)
    np.testing.assert_allclose(clip["inputs"]["flow"], 0.5 * 40 / 255, rtol=1e-4)


def test_the_labels_of_all_clips_are_known_before_any_is_decoded(data, tmp_path):
    clips = ClipDataset(data, unlabelled="keep")
    assert clips.labels.tolist() == [clip["label"] for clip in clips] == [0, 1, 2, 0, 1, -1, 0]
    both = [
        gradient_clip("a", labels={"verb": 1, "event": [0, 2]}),
        gradient_clip("b", labels={"verb": 0, "event": []}),
    ]
    labels = ClipDataset(write_dataset(tmp_path, {"train": both}, spec=RAW, tasks=(VERB, EVENT))).labels
    assert {task: of_task.tolist() for task, of_task in labels.items()} == {
        "verb": [1, 0],
        "event": [[1, 0, 1], [0] * 3],
    }


def test_windows_are_those_that_gblends_networks_see(data):
    clips = ClipDataset(data, window=WINDOW)
    info = read_dataset_info(data)
    names = info.modalities
    internal = StoredClipDataset(
        read_index(data, info, "train", names),
        ClipReader(data, info, names),
        config=WINDOW,
        spec=info.features,
        tasks=tasks_by_key(info.tasks),
        columns={},
    )
    (batch,) = measuring_loader(internal, [0, 1, 3], batch_size=3, rank=0, world=1)
    spec = window_spec(info.features, WINDOW)
    expected = to_inputs(batch.arrays, spec)
    inputs = torch.utils.data.default_collate([clips[0], clips[1], clips[3]])["inputs"]
    assert_equal(inputs["flow"].transpose(1, 2), expected["flow"])
    assert_equal((inputs["logmel"][:, None] - spec.logmel.mean) / spec.logmel.sd, expected["logmel"])
    assert_equal(inputs["rgb"].permute(0, 1, 3, 4, 2), batch.arrays["rgb"])


def test_a_missing_modality_is_masked_and_zero(data):
    clips = ClipDataset(data, window=WINDOW)
    batch = next(iter(DataLoader(clips, len(clips))))
    assert batch["clip_id"] == ["c0", "c1", "c2", "c3", "c4", "c6"]
    assert batch["present"]["logmel"].tolist() == [True, True, False, True, True, True]
    assert batch["present"]["rgb"].tolist() == batch["present"]["flow"].tolist() == [True] * 4 + [False, True]
    for name, clip in (("logmel", 2), ("rgb", 4), ("flow", 4)):
        assert not batch["inputs"][name][clip].any()
        assert batch["inputs"][name][0].any()


def test_incomplete_and_unlabelled_clips_are_kept_or_dropped_as_asked(data):
    assert ClipDataset(data, missing="drop").clip_ids == ("c0", "c1", "c3", "c6")
    assert ClipDataset(data, missing="drop", modalities=["logmel"]).clip_ids == ("c0", "c1", "c3", "c4", "c6")
    everything = ClipDataset(data, unlabelled="keep")
    assert [everything[i]["label"] for i in range(7)] == [0, 1, 2, 0, 1, -1, 0]
    assert everything.groups == everything.clip_ids == tuple(f"c{i}" for i in range(7))


@pytest.mark.slow
@pytest.mark.parametrize("start", ["fork", "spawn"])
def test_loader_processes_give_what_this_process_gives(data, start):
    clips = ClipDataset(data, window=WINDOW)
    clips[0]  # Its files are open when the dataset is sent.
    here = list(DataLoader(clips, 2))
    there = list(DataLoader(clips, 2, num_workers=2, multiprocessing_context=start))
    assert len(there) == 3
    assert_equal_batches(there, here)


def test_random_windows_differ_and_follow_the_seed_of_pytorch(data):
    clips = ClipDataset(data, window=WINDOW, windows="random", modalities=["rgb"])
    torch.manual_seed(3)
    first, second = clips[3]["inputs"]["rgb"], clips[3]["inputs"]["rgb"]
    torch.manual_seed(3)
    assert_equal(clips[3]["inputs"]["rgb"], first)
    assert not torch.equal(first, second)


def test_whole_clips_are_padded_to_a_batch(data):
    clips = ClipDataset(data)
    (batch,) = DataLoader(clips, len(clips), collate_fn=ClipDataset.collate)
    assert batch["lengths"]["rgb"].tolist() == [5, 6, 7, 8, 0, 11]
    assert batch["lengths"]["logmel"].tolist() == [30, 30, 0, 30, 30, 30]
    assert batch["inputs"]["rgb"].shape == (6, 11, 3, 20, 24)
    assert_equal(batch["inputs"]["rgb"][1, :6], clips[1]["inputs"]["rgb"])
    assert not batch["inputs"]["rgb"][1, 6:].any()
    assert batch["label"].tolist() == [0, 1, 2, 0, 1, 0]


def test_padded_waveforms_have_lengths(tmp_path):
    members = [gradient_clip(name, waveform=np.ones(count, np.int16)) for name, count in (("a", 4800), ("b", 1600))]
    spec = replace(RAW, modalities=("rgb", "waveform"))
    clips = ClipDataset(write_dataset(tmp_path, {"train": members}, spec=spec), modalities=["waveform"])
    (batch,) = DataLoader(clips, 2, collate_fn=ClipDataset.collate)
    assert batch["inputs"]["waveform"].shape == (2, 4800)
    assert batch["lengths"]["waveform"].tolist() == [4800, 1600]


def test_frames_of_different_sizes_need_a_window(tmp_path):
    clips = [gradient_clip("a"), gradient_clip("b", width=30)]
    clips = ClipDataset(write_dataset(tmp_path, {"train": clips}, spec=RAW), modalities=["rgb"])
    with pytest.raises(ValueError, match=r"rgb has clips of the shapes \[3, 20, 24\] and \[3, 20, 30\].*a window"):
        next(iter(DataLoader(clips, 2, collate_fn=ClipDataset.collate)))


def test_labels_and_classes_of_several_tasks_are_dicts(tmp_path):
    clip = gradient_clip("a", labels={"verb": 1, "event": [0, 2]})
    clips = ClipDataset(write_dataset(tmp_path, {"train": [clip]}, spec=RAW, tasks=(VERB, EVENT)))
    assert clips.classes == {"verb": ("pour", "stir"), "event": ("x", "y", "z")}
    assert clips[0]["label"]["verb"] == 1
    assert clips[0]["label"]["event"].tolist() == [1.0, 0.0, 1.0]


def test_own_modalities_are_as_they_were_stored(tmp_path):
    clips = ClipDataset(with_column(tmp_path), modalities=["pose"])
    np.testing.assert_array_equal(clips[4]["inputs"]["pose"], tensor_of("train5"))  # train3 has no pose.
    both = ClipDataset(tmp_path, modalities=["pose", "logmel"], window=InputConfig(mel_frames=9))
    assert both.modalities == ("logmel", "pose")
    assert not both[3]["inputs"]["pose"].any()
    assert both[3]["inputs"]["pose"].shape == (4, 3)


def test_selected_modalities_have_the_windows_of_the_full_dataset(data):
    clips = ClipDataset(data, window=WINDOW)
    alone = clips.select_modalities(["rgb"])
    assert list(alone[0]["inputs"]) == ["rgb"]
    assert_equal(alone[0]["inputs"]["rgb"], clips[0]["inputs"]["rgb"])
    with pytest.raises(ValueError, match="there is no modality 'pose'; this dataset has rgb, flow, logmel"):
        clips.select_modalities(["pose"])


def test_a_dataset_in_a_bucket_gives_the_clips_of_the_local_one(data, s3_client, s3_bucket, tmp_path):
    for path in Path(data).rglob("*"):
        if path.is_file():
            s3_client.upload_file(str(path), s3_bucket, f"data/{path.relative_to(data)}")
    remote = ClipDataset(f"s3://{s3_bucket}/data/", window=WINDOW, cache_dir=str(tmp_path / "cache"))
    local = ClipDataset(data, window=WINDOW)
    assert_equal_batches(list(DataLoader(remote, 2, num_workers=2)), list(DataLoader(local, 2)))


def test_the_waveform_of_a_window_has_the_time_of_its_frames(tmp_path):
    spec = replace(RAW, modalities=("rgb", "waveform"))
    audio = np.arange(9600, dtype=np.int16)  # 0.6 s at 16 kHz, and six frames at 10 a second
    members = [gradient_clip("a", length=6, waveform=audio), gradient_clip("b")]
    data = write_dataset(tmp_path, {"train": members}, spec=spec)
    levels = ClipDataset(data)[0]["inputs"]["waveform"] * 32767
    np.testing.assert_allclose(levels, audio, atol=0.01)
    batch = next(iter(DataLoader(ClipDataset(data, window=InputConfig(frames=3, crop_px=16)), 2)))
    window = batch["inputs"]["waveform"] * 32767  # The second of four windows is central: 0.1 to 0.4 s.
    np.testing.assert_allclose(window[0], audio[1600:6400], atol=0.01)
    assert not window[1].any()
    assert batch["present"]["waveform"].tolist() == [True, False]
    longer = ClipDataset(data, modalities=["waveform"], window=InputConfig(frames=8))[0]["inputs"]["waveform"]
    assert longer.shape == (12800,)
    assert not longer[9600:].any()


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"split": "test"}, "has no clip in split 'test'; splits with clips: train"),
        ({"modalities": ["pose"]}, "has no modality 'pose'; it holds rgb, flow, logmel"),
        ({"modalities": "rgb"}, r"modalities must be a list of names, got 'rgb'; write \['rgb'\]"),
        ({"window": InputConfig(crop_px=40)}, "stored frames have a short side of 20 px"),
        ({"windows": "random"}, "windows must be central for whole clips, got 'random'"),
        ({"cache_gib": 0.0}, "cache_gib must be positive, got 0"),
    ],
)
def test_a_wrong_argument_is_one_line(data, given, message):
    with pytest.raises(ValueError, match=message) as raised:
        ClipDataset(data, **given)
    assert "\n" not in str(raised.value)


def test_positions_outside_the_dataset_are_refused(data):
    clips = ClipDataset(data, modalities=["logmel"])
    assert_equal(clips[-1]["inputs"], clips[len(clips) - 1]["inputs"])
    assert len(list(clips)) == len(clips)
    with pytest.raises(IndexError, match="there is no clip 5; the dataset has 5"):
        clips[5]
