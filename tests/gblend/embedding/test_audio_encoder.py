"""Features of audio from small models with random weights, which the tests write or put in place of downloads."""

import numpy as np
import pytest
import torch
import torchaudio
from torchaudio.pipelines._wav2vec2 import utils as bundle_files
from transformers import AutoFeatureExtractor, AutoModel, EncodecConfig, EncodecFeatureExtractor, EncodecModel

from gblend.embedding.audio_encoder import load_audio_encoder
from tests.support.audio_models import drop_weights, write_ast, write_clap, write_wav2vec2, write_whisper
from tests.support.media import tone

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    """Folders with small models by type, which read audio of the usual length."""
    return {
        "wav2vec2": write_wav2vec2(tmp_path_factory.mktemp("wav2vec2")),
        "whisper": write_whisper(tmp_path_factory.mktemp("whisper"), seconds=30),
        "ast": write_ast(tmp_path_factory.mktemp("ast"), steps=1024),
    }


def model_in(folder):
    """Return the model in a folder and its feature extractor, by the library itself."""
    return AutoModel.from_pretrained(folder).eval(), AutoFeatureExtractor.from_pretrained(folder)


def load(folder):
    return load_audio_encoder(f"transformers:{folder}", device=torch.device("cpu"))


@pytest.mark.parametrize(("name", "steps"), [("wav2vec2", 5), ("whisper", 5), ("ast", 5)])
def test_there_are_fps_vectors_a_second(folders, name, steps):
    encoder = load(folders[name])
    assert encoder.sample_rate_hz == 16_000
    assert encoder.encode(tone(440, seconds=2.3), fps=2.0).shape == (steps, 16)


def test_features_are_the_means_of_those_of_the_model(folders):
    model, extractor = model_in(folders["wav2vec2"])
    audio = tone(440, seconds=2.0)
    with torch.inference_mode():
        inputs = extractor(audio, sampling_rate=16_000, return_tensors="pt")
        expected = model(**inputs).last_hidden_state[0].numpy()
    halves = [expected[: len(expected) // 2].mean(axis=0), expected[len(expected) // 2 :].mean(axis=0)]
    np.testing.assert_allclose(load(folders["wav2vec2"]).encode(audio, fps=1.0), halves, atol=1e-5)


def test_whisper_does_not_see_the_silence_that_it_adds(folders):
    model, extractor = model_in(folders["whisper"])
    audio = tone(440, seconds=3.0)
    with torch.inference_mode():
        features = extractor(audio, sampling_rate=16_000, return_tensors="pt").input_features
        expected = model.get_encoder()(features).last_hidden_state[0, :150].mean(dim=0)
    np.testing.assert_allclose(load(folders["whisper"]).encode(audio, fps=1 / 3), expected[None], atol=1e-5)


def test_long_audio_is_encoded_in_pieces(folders):
    encoder = load(folders["wav2vec2"])
    audio = tone(440, seconds=25.0)
    pieces = [encoder.encode(audio[: 20 * 16_000], fps=1.0), encoder.encode(audio[20 * 16_000 :], fps=1.0)]
    np.testing.assert_array_equal(encoder.encode(audio, fps=1.0), np.concatenate(pieces))


def test_a_tiny_clip_has_features(folders):
    assert load(folders["wav2vec2"]).encode(tone(440, seconds=0.01), fps=2.0).shape == (1, 16)


def test_a_folder_without_a_model_is_refused(tmp_path):
    with pytest.raises(ValueError, match=r"the weights of transformers:.* cannot be loaded .*Hugging Face cache"):
        load(tmp_path)


def test_a_parameter_that_the_features_do_not_need_changes_no_checksum(folders, tmp_path):
    folder = write_wav2vec2(tmp_path)
    expected = load(folder).encode(tone(440, seconds=1.0), fps=2.0)
    drop_weights(folder, "masked_spec_embed")
    first, second = load(folder), load(folder)
    assert first.identity.former() == second.identity.former()
    np.testing.assert_array_equal(first.encode(tone(440, seconds=1.0), fps=2.0), expected)


def test_a_model_without_weights_that_its_features_need_is_refused(tmp_path):
    folder = write_wav2vec2(tmp_path)
    drop_weights(folder, "feature_projection.projection")
    with pytest.raises(
        ValueError, match=r"has no weights for feature_projection\.projection\.weight, which its features"
    ):
        load(folder)


@pytest.mark.release
def test_the_documented_encoder_of_speech_has_one_checksum(need_hub):
    need_hub("facebook/wav2vec2-base-960h")
    name = "transformers:facebook/wav2vec2-base-960h"
    first = load_audio_encoder(name, device=torch.device("cpu"))
    assert first.identity.former() == load_audio_encoder(name, device=torch.device("cpu")).identity.former()
    assert first.encode(tone(440, seconds=1.0), fps=2.0).shape == (2, 768)


def test_of_a_model_with_a_text_tower_the_audio_is_encoded(tmp_path):
    encoder = load(write_clap(tmp_path))
    model, extractor = model_in(tmp_path)
    audio = tone(440, seconds=10.0, rate=48_000)
    inputs = extractor(audio, sampling_rate=48_000, return_tensors="pt")
    with torch.inference_mode():
        expected = model.audio_model(**inputs).pooler_output.numpy()
    assert encoder.sample_rate_hz == 48_000
    np.testing.assert_allclose(encoder.encode(audio, fps=0.1), expected, atol=1e-5)
    long = np.concatenate([audio, audio[: 4 * 48_000]])
    np.testing.assert_array_equal(encoder.encode(long, fps=0.1), encoder.encode(long, fps=0.1))


def test_a_codec_is_refused_in_one_line(tmp_path):
    EncodecModel(EncodecConfig(num_filters=2, hidden_size=8, codebook_size=8)).save_pretrained(tmp_path)
    EncodecFeatureExtractor().save_pretrained(tmp_path)
    with pytest.raises(ValueError, match=r"EncodecModel gives no features for audio \(.*\); choose another"):
        load(tmp_path).encode(tone(440, seconds=1.0), fps=1.0)


@pytest.fixture(params=["base", "large"])
def torchaudio_model(request, monkeypatch):
    """Make WAV2VEC2_BASE a small model, and return it. Like the large bundles, ``large`` standardizes its input."""
    is_large = request.param == "large"
    torch.manual_seed(0)
    settings = {
        "extractor_mode": "layer_norm" if is_large else "group_norm",
        "extractor_conv_layer_config": [(8, 10, 5), (8, 3, 2), (8, 8, 8), (8, 4, 4)],
        "extractor_conv_bias": is_large,
        "encoder_embed_dim": 16,
        "encoder_projection_dropout": 0.1,
        "encoder_pos_conv_kernel": 16,
        "encoder_pos_conv_groups": 2,
        "encoder_num_layers": 2,
        "encoder_num_heads": 2,
        "encoder_attention_dropout": 0.1,
        "encoder_ff_interm_features": 16,
        "encoder_ff_interm_dropout": 0.1,
        "encoder_dropout": 0.1,
        "encoder_layer_norm_first": not is_large,
        "encoder_layer_drop": 0.1,
        "aux_num_out": None,
    }
    model = torchaudio.models.wav2vec2_model(**settings).eval()
    bundle = torchaudio.pipelines.Wav2Vec2Bundle("small.pth", settings, 16_000, is_large, _model_type="Wav2Vec2")
    monkeypatch.setattr(torchaudio.pipelines, "WAV2VEC2_BASE", bundle)

    def stored(url: str, *, weights_only: bool, progress: bool) -> dict:
        assert url.endswith("/small.pth")
        assert weights_only
        return model.state_dict()

    monkeypatch.setattr(bundle_files, "load_state_dict_from_url", stored)
    return model, is_large


def test_the_features_of_torchaudio_are_the_output_of_the_model(torchaudio_model):
    model, is_large = torchaudio_model
    audio = tone(440, seconds=2.0) + np.float32(0.1)
    encoder = load_audio_encoder("torchaudio:WAV2VEC2_BASE", device=torch.device("cpu"))
    given = torch.from_numpy(audio)[None]
    with torch.inference_mode():
        given = torch.nn.functional.layer_norm(given, given.shape) if is_large else given
        expected = model(given)[0][0].mean(dim=0)
    assert encoder.sample_rate_hz == 16_000
    np.testing.assert_allclose(encoder.encode(audio, fps=0.5), expected[None], atol=1e-5)


@pytest.mark.parametrize("name", ["WAV2VEC9", "Wav2Vec2Bundle", ""])
def test_an_unknown_bundle_is_refused(name):
    with pytest.raises(ValueError, match=rf"torchaudio has no audio encoder '{name}'; it has .*WAVLM_BASE"):
        load_audio_encoder(f"torchaudio:{name}", device=torch.device("cpu"))
