"""An encoder of videos gives the vector of its library for the same frames."""

from dataclasses import replace

import cv2
import numpy as np
import pytest
import torch
import torchvision
import transformers
from huggingface_hub import snapshot_download
from torchvision.models.video import R3D_18_Weights, r3d_18

import gblend
from gblend.data.stored_clip import StoredClip
from gblend.embedding.clip_encoder import load_clip_encoder
from gblend.embedding.image_encoder import ImageEncoder
from gblend.embedding.presets import choose_encoders, stored_features
from gblend.embedding.video_models import usual_frames
from gblend.schemas.embedding_options import EmbeddingOptions
from gblend.schemas.features import FeatureSpec, RgbSpec
from tests.support.image_models import write_image_models
from tests.support.media import gray_level, steady, write_media

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

RAW = FeatureSpec(rgb=RgbSpec(codec="raw"))


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    return write_image_models(tmp_path_factory.mktemp("models"))


def assert_same_as_library(encoder, *, frames, library):
    coarse = np.random.default_rng(0).integers(0, 256, (2 * frames, 6, 8, 3), np.uint8)
    video = np.stack([cv2.resize(each, (512, 256)) for each in coarse])
    clip = StoredClip(rgb=[each.tobytes() for each in video], height=256, width=512)
    ours, absent = load_clip_encoder(encoder, RAW, device="cpu", fps=2.0).encode([clip, StoredClip()])
    with torch.no_grad():
        same, other = (library(each.copy()).numpy() for each in (video[1::2], video[::2]))
    assert (ours.shape, absent) == (same.shape, None)
    # Resizing may round a pixel to another level, which is a fiftieth of what two frames differ by.
    assert np.linalg.norm(ours - same) < np.linalg.norm(other - same) / 20


@pytest.mark.parametrize("name", ["videomae", "vjepa2-classes"])
def test_models_of_transformers(folders, name):
    model = transformers.AutoModelForVideoClassification.from_pretrained(folders[name]).eval()
    model.classifier = torch.nn.Identity()
    kind = transformers.AutoImageProcessor if name == "videomae" else transformers.AutoVideoProcessor
    prepare = kind.from_pretrained(folders[name])
    encoder = f"transformers:{folders[name]}"
    assert_same_as_library(
        encoder, frames=4, library=lambda video: model(**prepare([*video], return_tensors="pt")).logits
    )
    with pytest.raises(gblend.InputError, match="frames must be 4 for"):
        load_clip_encoder(encoder, RAW, device="cpu", fps=2.0, options=EmbeddingOptions(frames=6))


@pytest.fixture
def r3d(tmp_path, monkeypatch):
    """A model with random weights, which torchvision finds in its cache."""
    model, weights = r3d_18().eval(), R3D_18_Weights.DEFAULT
    monkeypatch.setenv("TORCH_HOME", str(tmp_path))
    (tmp_path / "hub/checkpoints").mkdir(parents=True)
    torch.save(model.state_dict(), tmp_path / "hub/checkpoints" / weights.url.rpartition("/")[2])
    return model


def test_a_model_of_torchvision(r3d):
    r3d.fc, prepare = torch.nn.Identity(), R3D_18_Weights.DEFAULT.transforms()
    assert_same_as_library(
        "torchvision:r3d_18", frames=16, library=lambda video: r3d(prepare(torch.tensor(video).movedim(3, 1))[None])
    )


@pytest.mark.parametrize("name", torchvision.models.list_models(module=torchvision.models.video))
def test_models_of_torchvision_get_the_frames_of_their_published_scores(name):
    documented = torchvision.models.get_model_weights(name)["DEFAULT"].meta["_docs"]
    assert f"`clip_len={usual_frames(f'torchvision:{name}')}`" in documented


@pytest.mark.release
def test_xclip_with_its_weights():
    name = "microsoft/xclip-base-patch32"
    try:
        folder = snapshot_download(name, allow_patterns=["*config.json", "model.safetensors"])
    except OSError as error:
        pytest.skip(f"the hub does not serve {name}: {error}")
    model = transformers.XCLIPModel.from_pretrained(folder).eval()
    prepare = transformers.VideoMAEImageProcessor.from_pretrained(folder)
    assert_same_as_library(
        f"transformers:{name}",
        frames=8,
        library=lambda video: model.get_video_features(**prepare([*video], return_tensors="pt")).pooler_output,
    )


def test_predict_repeats_the_embedding_of_the_frames_that_auto_stores(folders, tmp_path, monkeypatch):
    def write(name, level, seconds=1.0):
        return write_media(tmp_path / name, pts_s=steady(seconds), image=lambda at: gray_level(level + at % 25))

    for at in range(16):
        write(f"videos/{'ab'[at % 2]}/{at}.mkv", 30 + 150 * (at % 2) + at)
    encoder = f"transformers:{folders['videomae']}"
    rgb = stored_features(choose_encoders("fast", visual=encoder, audio=())).rgb
    manifest = gblend.Manifest.from_folder(tmp_path / "videos")
    data = gblend.preprocess(manifest, out=tmp_path / "data", modalities=["rgb"], rgb=rgb).embed(encoder, name="video")
    assert len(gblend.ClipDataset(data, split="test")[0]["inputs"]["rgb"].unique(dim=0)) == 4
    run = gblend.fit(data, replace(gblend.recipes.features(), epochs=2), out=tmp_path / "run")
    model = run.load_model()
    for clip in model.open_clips(data):
        stored = model({"video": clip["inputs"]["video"][None]})[model.predict_by][0].detach().numpy()
        (prediction,) = run.predict(tmp_path / "videos" / clip["clip_id"])
        assert prediction.outputs[model.predict_by] == pytest.approx(stored, abs=1e-5)
    long = write("long.mkv", 190, seconds=4.0)
    assert run.predict(long)[0].label == "b"
    assert [event.label for event in run.detect_events(long)[0].events] == ["b"]

    distinct, encode = [], ImageEncoder.encode

    def count_frames(self, videos):
        distinct.extend(video.unique(dim=1).shape[1] for video in videos)
        return encode(self, videos)

    monkeypatch.setattr(ImageEncoder, "encode", count_frames)
    run.detect_events(long, page=tmp_path / "events.html")
    assert distinct == [4] * 4


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="no CUDA device")
def test_a_gpu_gives_the_same_vectors_and_a_faulty_cudnn_is_refused(folders, r3d, monkeypatch):
    video = np.random.default_rng(0).integers(0, 256, (16, 32, 48, 3), np.uint8)
    clip, options = (
        StoredClip(rgb=[each.tobytes() for each in video], height=32, width=48),
        EmbeddingOptions(size_px=32),
    )
    for encoder in (f"transformers:{folders['videomae']}", "torchvision:r3d_18"):
        (on_cpu,), (on_gpu,) = (
            load_clip_encoder(encoder, RAW, device=device, fps=2.0, options=options).encode([clip])
            for device in ("cpu", "cuda")
        )
        assert np.linalg.norm(on_gpu - on_cpu) < 18 * 2**-10 * np.linalg.norm(on_cpu)  # 18 layers in TF32.
    monkeypatch.setattr(torch.backends.cudnn, "version", lambda: 91002)
    with pytest.raises(gblend.InputError, match="3D convolutions on a GPU"):
        load_clip_encoder("torchvision:r3d_18", RAW, device="cuda", fps=2.0)
