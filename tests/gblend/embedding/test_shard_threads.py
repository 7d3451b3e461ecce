"""`embed` with a shard on each core."""

import shutil
import signal
import threading
import time

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.data.shard_reader import ClipReader
from gblend.embedding.embed_dataset import EmbedConfig
from gblend.embedding.extractor import MOTION
from gblend.embedding.layer_outputs import LayerOutputs
from gblend.embedding.shard_threads import THREAD_SAFE, suits_shard_threads
from gblend.schemas import RgbSpec
from gblend.storage.dataset_files import read_dataset_info
from tests.support.audio_models import write_whisper
from tests.support.image_models import write_dinov2
from tests.support.media import moving_square, steady, tone, write_media
from tests.support.one_process import write_in_one_process

SHARDS = 16


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    """A dataset with a different clip in each shard."""
    folder = tmp_path_factory.mktemp("shards")
    for at in range(SHARDS):
        write_media(
            folder / f"videos/{at}.mkv",
            pts_s=steady(1.0),
            image=lambda i, at=at: moving_square((i + at) % 16, step_px=(2, 1)),
            waveform=tone(200 + 100 * at, seconds=1.0),
        )
    rows = [{"path": f"{at}.mkv", "label": "ab"[at % 2], "split": "train"} for at in range(SHARDS)]
    with pytest.MonkeyPatch.context() as patch:
        write_in_one_process(patch)
        manifest, rgb = gb.Manifest.from_table(rows, videos=folder / "videos"), RgbSpec(short_side_px=32)
        return gb.preprocess(
            manifest, out=folder / "data", modalities=("rgb", "flow", "waveform"), rgb=rgb, clips_per_shard=1
        ).path


@pytest.fixture
def two_cores(monkeypatch, tmp_path):
    """Also lets the small model of `encoder_in` stand for that of a preset."""
    monkeypatch.setattr("gblend.embedding.shard_threads.THREAD_SAFE", {*THREAD_SAFE, f"transformers:{tmp_path}/model"})
    monkeypatch.setattr("gblend.api.embedding.count_threads", lambda: 2)


def encoder_in(folder, write):
    write(folder / "model")
    return f"transformers:{folder}/model"


def features(data, name):
    info = read_dataset_info(str(data))
    reader = ClipReader(str(data), info, (name,))
    return np.stack([reader.read(shard.name, 0).columns[name] for shard in info.shards])


@pytest.mark.slow
@pytest.mark.parametrize("write", [write_dinov2, lambda folder: write_whisper(folder, seconds=2, depth=3)])
def test_threads_that_share_an_encoder_store_the_features_of_their_own_clips(
    write, data, tmp_path, two_cores, monkeypatch
):
    encoder, dataset, threads = encoder_in(tmp_path, write), gb.Dataset(data), torch.get_num_threads()
    dataset.embed(encoder, name="in_turn", layers=(1, 2), batch_size=8, device="cpu")
    both, compute = threading.Barrier(2, timeout=60), LayerOutputs.compute

    def at_once(layers, forward):
        assert torch.get_num_threads() == 1
        return compute(layers, lambda: (both.wait(), forward())[1])

    monkeypatch.setattr(LayerOutputs, "compute", at_once)
    dataset.embed(encoder, name="at_once", layers=(1, 2), device="cpu")
    expected = features(data, "in_turn")
    rounding = 1000 * np.finfo(np.float32).eps * abs(expected).max()  # Some layers of sums with up to 1,000 terms.
    assert abs(expected[0] - expected[1]).max() > 2 * rounding
    np.testing.assert_allclose(features(data, "at_once"), expected, rtol=0, atol=rounding)
    assert torch.get_num_threads() == threads


@pytest.mark.slow
def test_a_damaged_shard_ends_the_job_and_the_next_one_continues_with_the_same_bits(data, tmp_path, two_cores):
    encoder, whole = encoder_in(tmp_path, write_dinov2), shutil.copytree(data, tmp_path / "whole")
    gb.Dataset(whole).embed(encoder, name="x", device="cpu")
    file = data / "train/00005/rgb.arrow"
    intact = file.read_bytes()
    file.write_bytes(bytes(len(intact)))
    with pytest.raises(gb.InputError, match="train/00005"):
        gb.Dataset(data).embed(encoder, name="x", device="cpu")
    assert "x" not in gb.Dataset(data).modalities
    assert len([*data.rglob("x.arrow")]) >= 4
    file.write_bytes(intact)
    gb.Dataset(data).embed(encoder, name="x", device="cpu")
    np.testing.assert_array_equal(features(data, "x"), features(whole, "x"))


@pytest.mark.slow
def test_motion_has_the_same_bits_in_threads(data, two_cores, monkeypatch):
    gb.Dataset(data).extract(MOTION, name="at_once", device="cpu")
    monkeypatch.setattr("gblend.api.embedding.count_threads", lambda: 1)
    gb.Dataset(data).extract(MOTION, name="in_turn", device="cpu")
    np.testing.assert_array_equal(features(data, "at_once"), features(data, "in_turn"))


@pytest.mark.slow
def test_ctrl_c_does_not_wait_for_the_end_of_a_batch(data, tmp_path, two_cores, monkeypatch):
    encoder, compute, deadline_s = encoder_in(tmp_path, write_dinov2), LayerOutputs.compute, time.monotonic() + 120
    both = threading.Barrier(2, lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGINT), timeout=60)

    def for_minutes(layers, forward):
        both.wait()
        while time.monotonic() < deadline_s:
            compute(layers, forward)
        return compute(layers, forward)

    monkeypatch.setattr(LayerOutputs, "compute", for_minutes)
    former = signal.signal(signal.SIGINT, signal.default_int_handler)  # Background jobs of a shell ignore it.
    try:
        with pytest.raises(KeyboardInterrupt):
            gb.Dataset(data).embed(encoder, name="x", layers=(1,), device="cpu")
    finally:
        signal.signal(signal.SIGINT, former)
    assert not [*data.rglob("x.arrow")]


@pytest.mark.parametrize(
    ("settings", "shard_clips", "threads", "suits"),
    [
        ({}, [5] * 16, 2, True),
        ({}, [5] * 32, 4, True),
        ({}, [5] * 15, 2, False),
        ({}, [100] + [5] * 100, 2, False),
        ({}, [], 2, False),
        ({}, [5] * 100, 8, False),
        ({"batch_size": 4}, [5] * 16, 2, False),
        ({"encoder": "transformers:facebook/wav2vec2-conformer-rope-large"}, [5] * 16, 2, False),
        ({"encoder": "transformers:google/siglip2-base-patch16-224", "text": "title"}, [5] * 16, 2, False),
        ({"encoder": "mine:Encoder"}, [5] * 16, 2, False),
    ],
)
def test_only_encoders_of_presets_on_many_shards_and_few_cores_get_threads(settings, shard_clips, threads, suits):
    config = EmbedConfig(**{"data": "data", "encoder": "transformers:facebook/dinov2-small", "name": "x", **settings})
    assert suits_shard_threads(config, shard_clips, threads=threads) == suits
