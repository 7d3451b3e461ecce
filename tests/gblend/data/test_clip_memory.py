"""Clips in memory give the same batches as clips on disk."""

from dataclasses import replace

import numpy as np
import pytest

from gblend.data.batches import measuring_loader, training_batches, training_loader
from gblend.data.run_data import load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.schemas import FeatureSpec, RgbSpec, TensorSpec
from gblend.storage.shared_memory import PREFIX
from tests.gblend.data.test_shared_loader import CONFIG, assert_same
from tests.support.shards import gradient_clip, write_column, write_dataset

pytestmark = pytest.mark.usefixtures("memory_folder")

ENTROPY = (0, 0, 3)
EVERYTHING = ("rgb", "flow", "logmel", "waveform", "text", "pose")
PLAIN = replace(CONFIG, missing="zero", modalities=EVERYTHING, input=replace(CONFIG.input, jitter_px=(), scale_px=17))


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    """Clips with all kinds of modalities, of which some lack one. The frames have several sizes."""
    root, rng = tmp_path_factory.mktemp("clips") / "data", np.random.default_rng(0)
    waveforms = rng.integers(-9999, 9999, (20, 8000)).astype(np.int16)
    clips = [
        gradient_clip(f"c{i}", seed=i, label=i % 3, waveform=waveforms[i], height=20 + 2 * (i % 2), length=6 + i % 3)
        for i in range(20)
    ]
    clips[3] = replace(clips[3], frames=None, flow=None)
    clips[4] = replace(clips[4], logmel=None, waveform=None)
    spec = FeatureSpec(modalities=EVERYTHING[:4], rgb=RgbSpec(fps=20.0))
    write_dataset(root, {"train": clips[:15], "test": clips[15:]}, spec=spec, per_shard=4)
    for name, shape, absent in (("text", (5,), "c1"), ("pose", (4, 3), "c2")):
        tensors = {clip.name: rng.normal(5.0, 2.0, shape).astype(np.float32) for clip in clips if clip.name != absent}
        mean, sd = (tuple(values.tolist()) for values in (np.arange(shape[-1]) / 3, 1 + np.arange(shape[-1]) / 7))
        write_column(root, name, TensorSpec(shape=shape, mean=mean, sd=sd, sha256=name), tensors)
    return str(root)


def batches(data, config, settings):
    """Return the same batches twice, in training and measuring. The second time, they come from memory."""
    run = load_run_data(data, config, settings)
    test, indices = run.splits["test"], training_batches(len(run.train), batch_size=4, entropy=(0,), rank=0, world=1)
    return [
        *(batch for _ in range(2) for batch in training_loader(run.train, indices, ENTROPY)),
        *(batch for _ in range(2) for batch in measuring_loader(test, range(len(test)), batch_size=2, rank=0, world=1)),
    ]


@pytest.mark.parametrize("modalities", [*((name,) for name in EVERYTHING), EVERYTHING], ids="+".join)
@pytest.mark.parametrize("jitter_px", [(), (17, 20)])
def test_memory_changes_no_bit(data, modalities, jitter_px):
    config = replace(PLAIN, modalities=modalities, input=replace(PLAIN.input, jitter_px=jitter_px))
    from_disk = batches(data, config, LoaderSettings(memory_bytes=0))
    assert_same(batches(data, config, LoaderSettings()), from_disk)


@pytest.mark.parametrize("limit_bytes", [1, 4000, 40_000])
def test_a_limit_that_is_too_small_changes_no_bit_and_holds(data, memory_folder, limit_bytes):
    from_disk = batches(data, PLAIN, LoaderSettings(memory_bytes=0))
    assert not list(memory_folder.glob(f"{PREFIX}*"))
    assert_same(batches(data, PLAIN, LoaderSettings(memory_bytes=limit_bytes)), from_disk)
    pages = 2 * 4096 * len(list(memory_folder.glob(f"{PREFIX}*/*")))
    assert sum(path.stat().st_blocks * 512 for path in memory_folder.glob(f"{PREFIX}*/*")) <= limit_bytes + pages


def test_the_stated_memory_is_what_the_clips_take(data, memory_folder):
    run = load_run_data(data, PLAIN, LoaderSettings())
    for clips in (run.train, run.heldout, run.splits["test"]):
        for seed in range(9):
            for _ in training_loader(clips, [list(range(len(clips)))], (seed,)):
                pass
    taken = sum(path.stat().st_size for path in memory_folder.glob(f"{PREFIX}*/*"))
    assert run.train.memory_bytes() == pytest.approx(taken, rel=0.2)  # The clips differ in size.


def test_loader_processes_share_the_memory(data, memory_folder):
    assert_same(batches(data, PLAIN, LoaderSettings(processes=2)), batches(data, PLAIN, LoaderSettings(memory_bytes=0)))


def test_a_changed_dataset_is_read_again(tmp_path):
    spec = TensorSpec(shape=(2,), mean=(0.0,) * 2, sd=(1.0,) * 2, sha256="same")
    clips = {"train": [gradient_clip(f"c{i}", label=i % 3) for i in range(12)], "test": [gradient_clip("t")]}
    root = tmp_path / "data"
    write_dataset(root, clips)
    config = replace(PLAIN, modalities=("text",))
    for value in (1.0, 2.0):
        names = [clip.name for split in clips.values() for clip in split]
        write_column(root, "text", spec, {name: np.full(2, value * (name == "t"), np.float32) for name in names})
        (batch,) = measuring_loader(load_run_data(str(root), config).splits["test"], [0], batch_size=1, rank=0, world=1)
        assert batch.arrays["text"].tolist() == [[value, value]]
