"""Features of a frozen encoder as a modality. The encoder is a small one of timm, from a folder of the test."""

import importlib
import json
import re
import shutil
import sys
from contextlib import contextmanager

import numpy as np
import pytest
import timm
import torch
from PIL import Image
from timm.data import create_transform, resolve_data_config
from timm.models import save_for_hf

from gblend.data.clip_index import read_index
from gblend.data.shard_reader import ClipReader
from gblend.embedding.clip_encoder import embed_clips
from gblend.embedding.embed_dataset import EmbedConfig, ShardEmbedder, embed_dataset
from gblend.embedding.finished_dataset import write_column
from gblend.embedding.image_encoder import load_encoder
from gblend.pipelines.dataset import PreprocessConfig, preprocess
from gblend.schemas.features import FeatureSpec
from gblend.storage.dataset_files import read_dataset_info
from tests.gblend.embedding.conftest import RGB
from tests.support.one_process import write_in_one_process

pytestmark = pytest.mark.slow


@pytest.fixture(scope="session")
def encoder(tmp_path_factory):
    """The folder of a model of timm with random weights, and the model."""
    torch.manual_seed(0)
    model = timm.create_model("test_resnet", pretrained=False, num_classes=5).eval()
    folder = tmp_path_factory.mktemp("encoder")
    save_for_hf(model, str(folder), model_config={"architecture": "test_resnet"}, safe_serialization=True)
    return folder, model


def embed(data, encoder, **settings):
    config = EmbedConfig(data=str(data), encoder=f"timm:{encoder[0]}", name="look", fps=5.0, **settings)
    return embed_dataset(config, step=lambda *_: None)


@contextmanager
def stopped_at_the_second_shard(monkeypatch):
    make, made = ShardEmbedder.make, []

    def stop_at_the_second(embedder, shard, *clips):
        if made:
            raise KeyboardInterrupt
        made.append(shard)
        return make(embedder, shard, *clips)

    with monkeypatch.context() as patch:
        patch.setattr(ShardEmbedder, "make", stop_at_the_second)
        with pytest.raises(KeyboardInterrupt):
            yield


def features_of(data, split):
    info = read_dataset_info(str(data))
    index = read_index(str(data), info, split, ("look",))
    reader = ClipReader(str(data), info, ("rgb", "look"))
    return {clip: reader.read(*at) for clip, *at in zip(index.clip_ids, index.shards, index.rows.tolist(), strict=True)}


def test_features_are_those_of_timm_itself(data, encoder):
    summary = embed(data, encoder, batch_size=3)
    assert (summary.clips, summary.present, summary.channels) == (5, 4, encoder[1].num_features)
    transform = create_transform(**resolve_data_config({}, model=encoder[1]))
    clips = features_of(data, "train")
    assert [len(clip.columns["look"]) for clip in clips.values()] == [3, 10, 6]
    for clip in clips.values():
        frames = [np.frombuffer(data, np.uint8).reshape(clip.height, clip.width, 3) for data in clip.rgb][::2]
        with torch.inference_mode():
            batch = torch.stack([transform(Image.fromarray(frame)) for frame in frames])
            expected = encoder[1].forward_head(encoder[1].forward_features(batch), pre_logits=True)
        # Pillow and torchvision round resized frames differently.
        np.testing.assert_allclose(clip.columns["look"], expected, atol=0.05 * float(expected.abs().max()))


def test_a_clip_without_frames_has_no_features(data, encoder):
    embed(data, encoder)
    assert {len(clip.columns) for clip in features_of(data, "val").values()} == {0, 1}
    assert read_dataset_info(str(data)).present["val"] == {"rgb": 1, "look": 1}


def test_features_do_not_depend_on_batches_and_threads(data, encoder, tmp_path):
    other = shutil.copytree(data, tmp_path / "other")
    embed(data, encoder, batch_size=2)
    embed(other, encoder, batch_size=32, threads=3)
    for split in ("train", "val"):
        for ours, theirs in zip(features_of(data, split).values(), features_of(other, split).values(), strict=True):
            assert ours.columns.keys() == theirs.columns.keys()
            for name, values in ours.columns.items():
                np.testing.assert_allclose(values, theirs.columns[name], rtol=1e-4, atol=1e-5)


def test_a_stopped_job_continues_with_the_same_bytes(data, encoder, tmp_path, monkeypatch):
    whole = shutil.copytree(data, tmp_path / "whole")
    embed(whole, encoder)
    with stopped_at_the_second_shard(monkeypatch):
        embed(data, encoder)
    assert "look" not in read_dataset_info(str(data)).columns
    assert embed(data, encoder).kept_shards == 1
    files = sorted(path.relative_to(whole) for path in whole.rglob("*") if path.is_file())
    assert files == sorted(path.relative_to(data) for path in data.rglob("*") if path.is_file())
    assert all((whole / file).read_bytes() == (data / file).read_bytes() for file in files)


def test_another_encoder_is_refused_and_replaces_the_first_on_request(data, encoder):
    embed(data, encoder)
    own = EmbedConfig(data=str(data), encoder="tests.gblend.embedding.test_embed_dataset:mean_colour", name="look")
    with pytest.raises(ValueError, match=r"'look' that was made by timm:.* with fps 5; .*--on-change redo"):
        embed_dataset(own, step=lambda *_: None)
    settings = {"encoder": own.encoder, "on_change": "redo"}
    summary = embed_dataset(EmbedConfig(data=str(data), name="look", **settings), step=lambda *_: None)
    assert summary.channels == 3
    for clip in features_of(data, "train").values():
        frame = np.frombuffer(clip.rgb[0], np.uint8).reshape(clip.height, clip.width, 3)
        np.testing.assert_allclose(clip.columns["look"][0], frame.mean(axis=(0, 1)), rtol=1e-4)


def test_the_folder_of_the_encoder_may_move(data, encoder, tmp_path):
    embed(data, encoder)
    moved = shutil.copytree(encoder[0], tmp_path / "moved")
    assert embed(data, (moved, encoder[1])).kept_shards == len(read_dataset_info(str(data)).shards)


def mean_colour(frames):
    return frames.float().mean(dim=(2, 3))


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("resnet18", "must be timm:NAME, torchvision:NAME, transformers:NAME or"),
        ("timm:resnet_of_nobody", "timm has no model 'resnet_of_nobody'"),
        ("torchvision:resnet_of_nobody", "torchvision has no model"),
        ("no_such_module:encoder", "no_such_module cannot be imported"),
    ],
)
def test_names_without_an_encoder_are_refused(name, message):
    with pytest.raises(ValueError, match=message):
        load_encoder(name)


def test_the_weights_are_in_the_description_of_a_shard(data, encoder):
    embed(data, encoder)
    done = json.loads((data / "train" / "00000" / "done.json").read_text())
    source = done["specs"]["look"]["source"]
    assert source == {
        "encoder": f"timm:{encoder[0]}",
        "fps": 5.0,
        "weights_sha256": load_encoder(source["encoder"]).identity.sha256,
        "former_sha256": [*load_encoder(source["encoder"]).identity.former()],
    }


def test_a_shard_that_has_its_features_is_left_alone(data, encoder):
    """Ray repeats a finished task if the machine that holds its result is lost."""
    embedder = ShardEmbedder(EmbedConfig(data=str(data), encoder=f"timm:{encoder[0]}", name="look", fps=5.0))
    done = write_column(embedder, "train/00000").dumps()
    written = (data / "train" / "00000" / "look.arrow").stat()
    assert write_column(embedder, "train/00000").dumps() == done
    assert (data / "train" / "00000" / "look.arrow").stat() == written


def test_an_encoder_without_anything_to_read_is_refused(data, encoder):
    document = data / "dataset.json"
    document.write_text(re.sub(r'"rgb": \d+(?=[,}\s])', '"rgb": 0', document.read_text()))
    with pytest.raises(ValueError, match=r"no clip of .* has rgb, which timm:.* reads"):
        embed(data, encoder)


def test_features_of_two_encoders_never_mix(made, data, encoder, monkeypatch):
    """A job that replaces features is stopped after one shard, and `gblend preprocess` runs before it continues."""
    embed(data, encoder)
    own = {"encoder": "tests.gblend.embedding.test_embed_dataset:mean_colour", "on_change": "redo"}
    other = EmbedConfig(data=str(data), name="look", **own)
    with stopped_at_the_second_shard(monkeypatch):
        embed_dataset(other, step=lambda *_: None)
    paths = {"manifest": f"{made.parent}/clips.parquet", "videos": f"{made.parent}/videos", "out": str(data)}
    features = FeatureSpec(modalities=("rgb",), rgb=RGB)
    with monkeypatch.context() as patch:
        write_in_one_process(patch)
        preprocess(PreprocessConfig(**paths, features=features, clips_per_shard=2))
    assert "look" not in read_dataset_info(str(data)).columns
    assert embed_dataset(other, step=lambda *_: None).kept_shards == 1


def test_an_edited_function_is_another_encoder(data, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    unused = "\n\ndef other(frames):\n    return 0\n"

    def embed_with(scale, on_change="refuse", more=""):
        code = f"SCALE = {scale}\n\n\ndef colour(frames):\n    return SCALE * frames.float().mean(dim=(2, 3))\n"
        (tmp_path / "edited_encoder.py").write_text(code + more)
        monkeypatch.delitem(sys.modules, "edited_encoder", raising=False)
        importlib.invalidate_caches()
        shutil.rmtree(tmp_path / "__pycache__", ignore_errors=True)
        config = EmbedConfig(data=str(data), encoder="edited_encoder:colour", name="look", on_change=on_change)
        kept = embed_dataset(config, step=lambda *_: None).kept_shards
        return kept, float(next(iter(features_of(data, "train").values())).columns["look"][0, 0])

    shards = len(read_dataset_info(str(data)).shards)
    _, value = embed_with(1)
    assert embed_with(1, more=unused) == (shards, value)
    with pytest.raises(ValueError, match=r"made by edited_encoder:colour \(SHA-256 .*--on-change redo"):
        embed_with(3)
    assert embed_with(3, "redo") == (0, pytest.approx(3 * value))
    for done in data.rglob("done.json"):  # as earlier versions wrote it
        done.write_text(re.sub(r'("(?:weights|code)_sha256": ?)"\w+"', r'\1""', done.read_text()))
    assert embed_with(5) == (shards, pytest.approx(3 * value))
    assert embed_with(5, "redo") == (0, pytest.approx(5 * value))
    assert embed_with(5, "redo")[0] == shards


def test_clips_of_different_shapes_are_encoded_apart():
    shapes = [(3, 4, 6), (2, 4, 6), (2, 6, 4), (5, 4, 4), (1, 4, 6)]
    clips = [torch.rand(count, 3, height, width) for count, height, width in shapes]
    encoded = embed_clips(clips, prepare=lambda clip: clip, encode=mean_colour, batch_size=4)
    for features, clip in zip(encoded, clips, strict=True):
        np.testing.assert_allclose(features, mean_colour(clip), rtol=1e-5)
