"""Pre-trained audio encoders inside models, compared with their library."""

import json
import shutil

import numpy as np
import pytest
import torch
import transformers

from gblend.config import EncodersConfig, ModelConfig
from gblend.networks.backbones.encoder import make_pretrained_encoder
from gblend.networks.encoders import make_encoder
from gblend.networks.make_model import make_model
from gblend.networks.prepare import require_audio_rate
from gblend.schemas import FeatureSpec
from gblend.schemas.features import WaveformSpec
from tests.support.audio_models import SMALL, write_ast, write_wav2vec2, write_whisper
from tests.support.media import tone

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    root = tmp_path_factory.mktemp("models")
    write_wav2vec2(root / "wav2vec2")
    write_wav2vec2(root / "plain", do_normalize=False)
    write_whisper(root / "whisper")
    write_ast(root / "ast")
    return {path.name: path for path in root.iterdir()}


def encoder_of(folder, *, architecture=None, **settings):
    config = EncodersConfig(waveform=f"transformers:{folder}", **settings)
    return make_pretrained_encoder("waveform", config, in_channels=1, architecture=architecture)


def waveforms(seconds: float = 0.5) -> np.ndarray:
    """Return three sounds: a tone with an offset, a louder one, and one that ends early."""
    ends = tone(880, seconds=seconds)
    ends[len(ends) // 3 :] = 0
    return np.stack([tone(440, seconds=seconds) + np.float32(0.1), tone(300, seconds=seconds, peak=0.9), ends])


@pytest.mark.parametrize("name", ["wav2vec2", "plain", "whisper", "ast"])
def test_features_are_those_of_the_library(folders, name):
    extractor = transformers.AutoFeatureExtractor.from_pretrained(folders[name])
    model = transformers.AutoModel.from_pretrained(folders[name]).eval()
    model = model.get_encoder() if name == "whisper" else model
    encoder = encoder_of(folders[name]).eval()
    inputs = extractor([*waveforms()], sampling_rate=16_000, return_tensors="pt")
    with torch.inference_mode():
        prepared = encoder.network._prepare(torch.from_numpy(waveforms()), extractor)
        outputs = model(inputs[extractor.model_input_names[0]])
        features = encoder(torch.from_numpy(waveforms())[:, None])
    torch.testing.assert_close(prepared, inputs[extractor.model_input_names[0]], atol=1e-4, rtol=0)
    steps = outputs.last_hidden_state[:, :25] if name == "whisper" else outputs.last_hidden_state
    expected = outputs.pooler_output if name == "ast" else steps.mean(dim=1)
    torch.testing.assert_close(features, expected, atol=1e-4, rtol=0)


def test_whisper_without_padding_is_the_library_s_model_for_the_length_of_the_window(tmp_path):
    folder, audio = write_whisper(tmp_path, seconds=3, depth=2), waveforms(1.0)
    shorter = transformers.AutoModel.from_pretrained(folder).get_encoder().eval()
    shorter.config.max_source_positions = 50
    shorter.embed_positions = torch.nn.Embedding.from_pretrained(shorter.embed_positions.weight[:50])
    inputs = transformers.WhisperFeatureExtractor(chunk_length=1)([*audio], sampling_rate=16_000, return_tensors="pt")
    encoder = encoder_of(folder, whisper_padding="none").eval()
    with torch.inference_mode():
        expected = shorter(inputs["input_features"]).last_hidden_state.mean(dim=1)
        torch.testing.assert_close(encoder(torch.from_numpy(audio)[:, None]), expected, atol=1e-4, rtol=0)
        with pytest.raises(ValueError, match="reads at most 3 s, and the windows have 4 s"):
            encoder(torch.zeros(1, 1, 64_000))


@pytest.mark.parametrize("name", ["wav2vec2", "whisper", "ast"])
def test_the_state_is_enough_to_make_the_network_again(folders, tmp_path, name):
    moved = shutil.copytree(folders[name], tmp_path / "model")
    first = encoder_of(moved).eval()
    shutil.rmtree(moved)
    state = first.state_dict()
    again = encoder_of(moved, architecture=state["_extra_state"]).eval()
    again.load_state_dict(state)
    x = torch.from_numpy(waveforms())[:, None]
    assert torch.equal(first(x), again(x))


def test_a_checkpoint_cannot_name_other_classes(folders):
    values = json.loads(bytes(encoder_of(folders["wav2vec2"]).get_extra_state().tolist()))
    values["extractor"]["feature_extractor_type"] = "Trainer"
    architecture = torch.tensor(list(json.dumps(values).encode()), dtype=torch.uint8)
    with pytest.raises(ValueError, match="unknown feature extractor, 'Trainer'"):
        encoder_of(folders["wav2vec2"], architecture=architecture)


@pytest.mark.parametrize(("trained", "part"), [("last-blocks", "encoder.layers.0."), ("norms", "norm"), ("none", "-")])
def test_the_chosen_parts_are_trained(folders, trained, part):
    encoder = encoder_of(folders["wav2vec2"], trained=trained)
    names = [name for name, parameter in encoder.network.model.named_parameters() if parameter.requires_grad]
    assert bool(names) == (trained != "none")
    assert all(part in name for name in names)
    assert not encoder.network.model.feature_extractor.training
    assert encoder.network.model.encoder.layers[0].training == (trained == "last-blocks")


def test_training_hides_no_audio_at_random(folders):
    encoder = encoder_of(folders["wav2vec2"], trained="all")
    before = np.random.get_state()[1].copy()  # noqa: NPY002  # transformers draws its masks from this generator.
    encoder(torch.from_numpy(waveforms())[:, None]).sum().backward()
    np.testing.assert_array_equal(np.random.get_state()[1], before)  # noqa: NPY002
    assert all(parameter.grad is not None for parameter in encoder.parameters())


@pytest.mark.parametrize(("name", "longest"), [("whisper", "1 s"), ("ast", "1 s")])
def test_windows_longer_than_the_encoder_reads_are_refused(folders, name, longest):
    with pytest.raises(
        ValueError, match=rf"reads at most {longest}, and the windows have 1\.5 s; lower --input.frames"
    ):
        encoder_of(folders[name])(torch.zeros(1, 1, 24_000))


def test_an_encoder_whose_input_is_unknown_is_refused(tmp_path):
    config = transformers.Wav2Vec2BertConfig(**SMALL, feature_projection_input_dim=160)
    transformers.Wav2Vec2BertModel(config).save_pretrained(tmp_path)
    transformers.SeamlessM4TFeatureExtractor().save_pretrained(tmp_path)
    with pytest.raises(ValueError, match=r"only SeamlessM4TFeatureExtractor can compute; store .* `gblend embed`"):
        encoder_of(tmp_path)


def test_the_dataset_must_have_the_rate_of_the_encoder(folders):
    encoders = EncodersConfig(waveform=f"transformers:{folders['wav2vec2']}")
    network = make_model(("rgb", "waveform"), 3, ModelConfig(encoders=encoders), seed=0)
    require_audio_rate(network, FeatureSpec())
    with pytest.raises(ValueError, match=r"reads audio of 16000 Hz, the dataset has 8000 Hz; .*-rate-hz 16000 --on-ch"):
        require_audio_rate(network, FeatureSpec(waveform=WaveformSpec(sample_rate_hz=8000)))


def test_the_size_of_images_needs_an_encoder_of_images(folders):
    encoders = EncodersConfig(waveform=f"transformers:{folders['wav2vec2']}", size_px=32)
    with pytest.raises(ValueError, match="size_px is for pre-trained encoders of frames, and the run has none"):
        make_model(("rgb", "waveform"), 3, ModelConfig(encoders=encoders), seed=0)


def test_the_waveform_needs_an_encoder():
    with pytest.raises(ValueError, match=r"no built-in model; name one with --model.encoders.waveform transformers:"):
        make_encoder("waveform", ModelConfig())
