"""Layers, frames, size, deviation, padding and precision of `embed`, against what the libraries themselves compute."""

import logging
import re
import shlex
import shutil
from dataclasses import replace

import numpy as np
import pytest
import timm
import torch
import transformers
from huggingface_hub.utils import are_progress_bars_disabled
from timm.models import save_for_hf

import gblend
from gblend.data.choose_window import Views
from gblend.data.embedding_source import read_embedding_sources
from gblend.data.shard_reader import ClipReader
from gblend.detection.curves import predict_curves, window_s
from gblend.embedding.audio_encoder import load_audio_encoder
from gblend.embedding.image_encoder import load_encoder
from gblend.embedding.precision import has_fast_bf16
from gblend.inference.clip_prediction import load_encoders
from gblend.jobs.cli import main
from gblend.pipelines.decoding.clip_types import DecodeJob
from gblend.pipelines.media.root import MediaRoot
from gblend.runs.evaluation import measure_views, open_evaluation
from gblend.runs.trained_network import load_trained
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.schemas.embedding_options import EmbeddingOptions
from gblend.storage.dataset_files import read_dataset_info
from tests.support.audio_models import write_ast, write_wav2vec2, write_whisper
from tests.support.image_models import write_dinov2
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.noisy_dataset import CONFIG, train_on
from tests.support.tone_dataset import write_tones

pytestmark = pytest.mark.slow

CPU = torch.device("cpu")
FEATURES = FeatureSpec(modalities=("rgb", "waveform"), rgb=RgbSpec(fps=10.0, short_side_px=16, codec="raw"))
LEVEL = f"{__name__}:level"


def level(images):
    return images.float().mean(dim=(2, 3))


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    writers = {"dinov2": write_dinov2, "ast": write_ast, "wav2vec2": write_wav2vec2}
    writers["whisper"] = lambda folder: write_whisper(folder, seconds=30, depth=3)
    return {name: write(tmp_path_factory.mktemp(name)) for name, write in writers.items()}


@pytest.fixture(scope="module")
def tones(tmp_path_factory):
    """Clips of nine frames, each brighter than the one before; train-1 has four."""
    return write_tones(tmp_path_factory.mktemp("tones"), FEATURES, train=12, short=["train-1"])


@pytest.fixture
def dataset(tones, tmp_path):
    return gblend.Dataset(shutil.copytree(tones[0], tmp_path / "data"))


def stored(dataset, row):
    """Return the frames of a training clip, and its features."""
    clip = ClipReader(dataset.path, read_dataset_info(dataset.path), ("rgb", "x")).read("train/00000", row)
    frames = np.stack([np.frombuffer(each, np.uint8).reshape(clip.height, clip.width, 3) for each in clip.rgb])
    return frames, clip.columns["x"]


def audio_encoder(folder, **options):
    return load_audio_encoder(f"transformers:{folder}", device=CPU, options=EmbeddingOptions(**options))


def test_frames_are_spread_over_the_clip_and_a_short_clip_has_fewer(dataset):
    dataset.embed(LEVEL, name="x", fps=10.0, frames=5)
    for row, positions in ((0, [0, 2, 4, 6, 8]), (1, [0, 1, 2, 3])):
        frames, features = stored(dataset, row)
        np.testing.assert_allclose(features, frames[positions].mean(axis=(1, 2)), rtol=1e-5)


def test_layers_of_dinov2_at_another_size_are_those_of_transformers(dataset, models):
    dataset.embed(f"transformers:{models['dinov2']}", name="x", fps=10.0, layers=[1, 3], size_px=16)
    frames, features = stored(dataset, 0)
    size = {"size": {"shortest_edge": 16}, "crop_size": {"height": 16, "width": 16}}
    inputs = transformers.AutoImageProcessor.from_pretrained(models["dinov2"], **size)([*frames], return_tensors="pt")
    with torch.inference_mode():
        out = transformers.AutoModel.from_pretrained(models["dinov2"])(**inputs, output_hidden_states=True)
    expected = [out.hidden_states[1].mean(dim=1), out.pooler_output, out.last_hidden_state[:, 1:].mean(dim=1)]
    np.testing.assert_allclose(features, torch.cat(expected, dim=1), atol=1e-4)


def test_a_layer_of_a_convolutional_network_is_that_of_timm_and_later_ones_are_not_computed(tmp_path):
    model = timm.create_model("test_resnet", pretrained=False).eval()
    for name, parameter in model.named_parameters():
        if name.startswith("layer4"):
            parameter.data.fill_(torch.nan)
    save_for_hf(model, str(tmp_path), model_config={"architecture": "test_resnet"}, safe_serialization=True)
    encoder = load_encoder(f"timm:{tmp_path}", options=EmbeddingOptions(layers=(2,)))
    images, called = torch.randn(2, 3, 64, 64), []
    with torch.nn.modules.module.register_module_forward_hook(
        lambda _, __, output: called.append(output.isnan().any())
    ):
        features = encoder.encode(images)
    (expected,) = model.forward_intermediates(images, indices=[2], intermediates_only=True)
    torch.testing.assert_close(features, expected.mean(dim=(2, 3)))
    assert not any(called)


@pytest.mark.parametrize(("padding", "seconds"), [(True, 30), (False, 2)])
def test_whisper_gives_mean_and_deviation_of_its_layers_and_without_padding_is_a_shorter_model(
    models, padding, seconds
):
    audio, folder = tone(440, seconds=1.5), models["whisper"]
    weights = transformers.AutoModel.from_pretrained(folder).state_dict()
    weights["encoder.embed_positions.weight"] = weights["encoder.embed_positions.weight"][: 50 * seconds]
    model = transformers.WhisperModel(
        transformers.AutoConfig.from_pretrained(folder, max_source_positions=50 * seconds)
    )
    model.eval().load_state_dict(weights)
    inputs = transformers.WhisperFeatureExtractor(chunk_length=seconds)(
        audio, sampling_rate=16_000, return_tensors="pt"
    )
    with torch.inference_mode():
        states = model.encoder(inputs.input_features, output_hidden_states=True).hidden_states
    halves_of_seconds = [states[layer][0, :75].numpy().reshape(3, 25, -1) for layer in (1, 3)]
    expected = np.hstack([each for steps in halves_of_seconds for each in (steps.mean(axis=1), steps.std(axis=1))])
    encoder = audio_encoder(folder, layers=(1, 3), deviation=True, padding=padding)
    np.testing.assert_allclose(encoder.encode(audio, fps=2.0), expected, atol=1e-4)


@pytest.mark.parametrize("is_fast", [False, True])
def test_auto_computes_in_bf16_only_where_that_is_fast(models, monkeypatch, is_fast):
    monkeypatch.setattr("gblend.embedding.precision.has_fast_bf16", lambda device: is_fast)
    images, audio, name = torch.randn(2, 3, 32, 32), tone(440, seconds=1.0), f"transformers:{models['dinov2']}"
    exact, auto = (
        [
            load_encoder(name, options=EmbeddingOptions(layers=(1, 3), precision=precision)).encode(images).numpy(),
            audio_encoder(models["whisper"], layers=(1, 3), padding=False, precision=precision).encode(audio, fps=2.0),
        ]
        for precision in ("fp32", "auto")
    )
    for expected, features in zip(exact, auto, strict=True):
        assert (features.dtype, np.array_equal(features, expected)) == (np.float32, not is_fast)
        np.testing.assert_allclose(features, expected, atol=0.05)


@pytest.mark.parametrize("model", ["ast", "whisper", "wav2vec2"])
def test_feature_extractors_of_transformers_work_beside_bf16(models, monkeypatch, model):
    monkeypatch.setattr("gblend.embedding.precision.has_fast_bf16", lambda device: True)
    audio = tone(440, seconds=1.0)
    exact, auto = (audio_encoder(models[model], precision=each).encode(audio, fps=2.0) for each in ("fp32", "auto"))
    assert not np.array_equal(auto, exact)
    np.testing.assert_allclose(auto, exact, atol=0.1)


def test_a_cpu_with_instructions_for_bf16_uses_it_however_busy_it_is(monkeypatch):
    monkeypatch.setattr(torch.cpu, "_is_avx512_bf16_supported", lambda: True)  # Without them, bf16 is timed as slow.
    assert has_fast_bf16(CPU)


def threads(images):
    return torch.full((len(images), 1), float(torch.get_num_threads()))


@pytest.mark.parametrize(("variable", "expected"), [("1", 1), ("3,1", 3), ("64", 4), ("", 4), ("0", 4)])
def test_embed_computes_with_the_cores_or_the_threads_that_the_user_allows(dataset, monkeypatch, variable, expected):
    monkeypatch.setattr("gblend.process.machine_limits.count_cores", lambda: 4)
    monkeypatch.setenv("OMP_NUM_THREADS", variable)
    dataset.embed(f"{__name__}:threads", name="x", device="cpu")
    assert {*stored(dataset, 0)[1].ravel()} == {expected}


def test_a_cpu_without_instructions_for_bf16_does_not_use_it():
    with open("/proc/cpuinfo") as file:
        if "bf16" in file.read():
            pytest.skip("this CPU has them")
    assert not has_fast_bf16(CPU)


def test_other_options_are_another_modality_and_the_logged_command_repeats_them(dataset, models):
    encoder = f"transformers:{models['whisper']}"
    dataset.embed(encoder, name="x", layers=[2], deviation=True, padding=False, precision="auto")
    source = read_embedding_sources(dataset.path, read_dataset_info(dataset.path))["x"]
    assert main(shlex.split(source.embed_command(data=dataset.path, name="x"))[1:]) == 0
    with pytest.raises(gblend.InputError, match="with fps 2 --layers 2 --deviation --no-padding --precision auto; cho"):
        dataset.embed(encoder, name="x")


@pytest.mark.parametrize(
    ("model", "options", "message"),
    [
        ("dinov2", {"layers": [4]}, "has 3 layers; choose from 1 to 3"),
        ("dinov2", {"layers": [0]}, "layers must be a whole number in 1.."),
        ("dinov2", {"layers": [2, 1]}, "distinct and ascending"),
        ("dinov2", {"frames": 0}, "frames must be a whole number"),
        ("dinov2", {"deviation": True}, "which encodes images; leave it out"),
        ("dinov2", {"text": "title", "layers": [1]}, "--layers is no option of an encoder of text"),
        ("whisper", {"frames": 2}, "--frames is no option of"),
        ("wav2vec2", {"padding": False}, "--no-padding is an option of Whisper"),
        ("ast", {"deviation": True}, "so no deviation"),
        (LEVEL, {"size_px": 32}, "--size-px is no option of"),
    ],
)
def test_options_that_do_not_fit_are_rejected(dataset, models, model, options, message):
    with pytest.raises(gblend.InputError, match=re.escape(message)):
        dataset.embed(f"transformers:{models[model]}" if model in models else model, name="x", **options)


def test_files_and_windows_of_a_long_video_are_predicted_like_clips_of_the_dataset(dataset, models, tones, tmp_path):
    dataset.embed(f"transformers:{models['dinov2']}", name="x", fps=10.0, frames=2, layers=[1], size_px=16)
    dataset.embed(f"transformers:{models['whisper']}", name="y", fps=10 / 3, layers=[2], deviation=True, padding=False)
    run = gblend.load_run(train_on(dataset.path, tmp_path / "run", "equal", replace(CONFIG, modalities=("x", "y"))))
    files = [tones[1] / f"test-{i}.mkv" for i in range(3)]
    trained, test = open_evaluation(run.path, dataset.path, "test", Views(windows_in_time=1))
    (outputs,) = measure_views(trained, test.clips).values()
    predictions = list(run.iter_predictions(files, views=1))
    for head, log_probs in zip(outputs.heads, outputs.log_probs, strict=True):
        np.testing.assert_allclose([each.outputs[head] for each in predictions], np.exp(log_probs[:3]), rtol=1e-3)

    write_media(  # The same clips, one after another, and one more.
        tmp_path / "long.mkv",
        pts_s=[0.9 * i + time_s for i in range(4) for time_s in steady(0.9)],
        image=lambda at: gray_level(40 + 60 * (at // 22 % 3) + 3 * (at % 22), height=24, width=32),
        waveform=np.concatenate([tone(300.0 * (1 + i), seconds=0.9) for i in range(4)]),
    )
    job = DecodeJob(features=FEATURES)
    curves = predict_curves(
        MediaRoot(url=str(tmp_path)).entry("long.mkv"), trained, job, load_encoders(trained, device="cpu"), every_s=0.9
    )
    expected = [each.outputs[each.predict_by] for each in predictions]
    np.testing.assert_allclose(curves.probabilities[""][:3], expected, rtol=1e-3)


def test_the_sliding_window_has_the_length_of_the_clips_however_few_their_frames(dataset, tmp_path):
    dataset.embed(LEVEL, name="x", fps=10.0, frames=2)
    config = replace(CONFIG, modalities=("x",), input=replace(CONFIG.input, frames=32))
    run = train_on(dataset.path, tmp_path / "run", "uni:x", config)
    assert window_s(load_trained(run)) == pytest.approx(0.9, abs=0.03)


def test_loading_a_model_leaves_the_logging_of_transformers_as_it_was(models, caplog):
    def settings():
        bars = transformers.logging.is_progress_bar_enabled(), are_progress_bars_disabled()
        return transformers.logging.get_verbosity(), bars

    caplog.set_level(logging.INFO, logger="transformers")
    transformers.logging.enable_progress_bar()
    before = settings()
    load_encoder(f"transformers:{models['dinov2']}")
    audio_encoder(models["whisper"])
    assert settings() == before
