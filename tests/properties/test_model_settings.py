"""A model has the layers that its settings name, and a pre-trained encoder computes what it does in its library."""

import re
from dataclasses import replace

import numpy as np
import pytest
import torch
import torchvision
import transformers
from torch import nn

import gblend as gb
from gblend.data.inputs import to_inputs
from gblend.networks.make_model import make_model
from gblend.schemas import FeatureSpec
from tests.support.setting_setups import TINY, Setup, Trials

pytestmark = [pytest.mark.in_process, pytest.mark.slow]


@pytest.fixture(scope="module")
def trials(tmp_path_factory):
    return Trials(tmp_path_factory.mktemp("models"))


def model_of(modalities: tuple[str, ...], settings: dict) -> nn.Module:
    config = TINY.with_settings({"model": settings}).model
    return make_model(modalities, 3, config, seed=0, shapes={"a": (5,), "b": (7,)})


def convolutions(network: nn.Module, x: torch.Tensor) -> list[tuple]:
    """Return the sizes of the weights and of the output of every convolution, without axes of length 1."""
    sizes = []
    for layer in network.modules():
        if isinstance(layer, nn.Conv2d | nn.Conv3d):
            layer.register_forward_hook(lambda c, _, y: sizes.append((c.weight.squeeze().shape, y.squeeze().shape)))
    network.eval()(x)
    return sorted(sizes)


@pytest.mark.parametrize(
    ("name", "modality", "settings"),
    [
        ("r3d_18", "rgb", {"visual_depth": 18}),
        ("mc3_18", "rgb", {"visual_depth": 18, "visual_block": "mc3"}),
        ("r2plus1d_18", "rgb", {"visual_depth": 18, "visual_block": "r2plus1d", "r2plus1d_middle": "block"}),
        ("resnet34", "rgb", {"visual_depth": 34, "visual_block": "r2d"}),
        ("resnet50", "rgb", {"visual_layers": (3, 4, 6, 3), "visual_residual": "bottleneck", "visual_block": "r2d"}),
        ("resnet18", "logmel", {"audio_depth": 18, "audio_stem": "imagenet"}),
        ("resnet50", "logmel", {"audio_depth": 50, "audio_stem": "imagenet"}),
    ],
)
def test_a_trunk_has_the_convolutions_of_torchvision(name, modality, settings):
    with torch.device("meta"):  # There, PyTorch computes shapes only.
        ours = model_of((modality,), {"visual_width": 64, "audio_width": 64, **settings}).encoders[modality]
        theirs, is_image = torchvision.models.get_model(name), name.startswith("resnet")
        x = torch.empty(1, 3, 1 if is_image else 16, 64, 96)
        if modality == "logmel":
            theirs.conv1, x = nn.Conv2d(1, 64, 7, stride=2, padding=3), x[:, :1, 0]
        assert convolutions(ours, x) == convolutions(theirs, x.flatten(1, -3) if is_image else x)


def shapes(module: nn.Module) -> list[tuple[int, ...]]:
    return [tuple(values.shape) for values in module.parameters() if values.ndim > 1]


def dropouts(module: nn.Module) -> list[float]:
    return [layer.p for layer in module.modules() if isinstance(layer, nn.Dropout)]


@pytest.mark.parametrize(
    ("settings", "measure", "expected"),
    [
        ({"visual_width": 3, "visual_grid": 2}, lambda m: shapes(m.heads["rgb"]), [(3, 3 * 4 * 2**2)]),
        ({"audio_width": 5, "audio_layers": (1, 1)}, lambda m: shapes(m.heads["logmel"]), [(3, 5 * 2)]),
        ({"audio_residual": "bottleneck"}, lambda m: shapes(m.heads["logmel"]), [(3, 16 * 4)]),
        ({"tensor_width": 6}, lambda m: shapes(m.encoders["a"]), [(6, 5), (6, 6)]),
        ({"tensor_encoder": "mlp", "tensor_width": 6}, lambda m: shapes(m.encoders["a"]), [(6, 5)]),
        ({"tensor_encoder": "mlp", "tensor_dropout": (0.1, 0.3)}, lambda m: dropouts(m.encoders["a"]), [0.1, 0.3]),
        ({"tensor_encoder": "none"}, lambda m: shapes(m.heads["a"]), [(3, 5)]),
        ({"fused_layers": 1, "fused_hidden": 10}, lambda m: shapes(m.heads["fused"]), [(10, 32), (3, 10)]),
        ({"fused_projection": 5}, lambda m: shapes(m.heads["fused"])[:4], [(5, 8), (5, 16), (5, 8), (8, 15)]),
        ({"fused_projection": 5, "fusion": "lmf"}, lambda m: shapes(m.heads["fused"])[:2], [(5, 8), (8, 5)]),
        ({"fused_projection": 5, "fused_layers": 0}, lambda m: shapes(m.heads["fused"]), [(3, 32)]),
        ({"fused_dropout": 0.3}, lambda m: dropouts(m.heads["fused"]), [0.3]),
        ({"fusion": "se-gate", "se_reduction": 4}, lambda m: shapes(m.fusion), [(8, 32), (32, 8)]),
        ({"fusion": "nl-gate", "nl_reduction": 4}, lambda m: shapes(m.fusion.query), [(4, 8), (4, 16), (4, 8)]),
        ({"fusion": "lmf", "lmf_rank": 3}, lambda m: shapes(m.fusion), [(3, 9, 8), (3, 17, 8), (3, 9, 8)]),
        ({"fusion": "tokens", "token_layers": 3, "token_heads": 2}, lambda m: len(m.fusion.blocks), 3),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, dict) else "",
)
def test_sizes_are_those_of_the_settings(settings, measure, expected):
    """Without changes, the features of rgb, logmel and a have 8, 16 and 8 channels."""
    assert measure(model_of(("rgb", "logmel", "a"), settings)) == expected


def pretrained(modality: str, name: str, **settings) -> Setup:
    changes = {"modalities": (modality,), f"model.encoders.{modality}": f"transformers:ROOT/{name}", **settings}
    return Setup(data="media", method=f"uni:{modality}", settings=changes)


def encoder_of(trials: Trials, modality: str, name: str) -> nn.Module:
    config = trials.config(pretrained(modality, name), {})
    return make_model((modality,), 3, config.model, seed=0).encoders[modality].eval()


@pytest.mark.parametrize("name", ["dinov2", "videomae"])
def test_frames_give_the_features_of_transformers(name, trials):
    encoder, folder = encoder_of(trials, "rgb", name), trials.root / name
    frames = np.random.default_rng(0).integers(0, 256, (8, 32, 32, 3), np.uint8)
    processor = transformers.AutoImageProcessor.from_pretrained(folder)
    if name == "videomae":  # It reads four frames, from the middles of equal parts.
        network = transformers.AutoModelForVideoClassification.from_pretrained(folder)
        network.classifier = nn.Identity()
        expected = network(**processor([*frames[1::2]], return_tensors="pt")).logits
    else:
        network = transformers.AutoModelForImageClassification.from_pretrained(folder)
        network.classifier = nn.Identity()
        expected = network(**processor([*frames], return_tensors="pt")).logits.mean(dim=0, keepdim=True)
    features = encoder(to_inputs({"rgb": torch.from_numpy(frames)[None]}, FeatureSpec())["rgb"])
    torch.testing.assert_close(features, expected, atol=1e-4, rtol=0)


@pytest.mark.parametrize("name", ["ast", "whisper", "wav2vec2"])
def test_audio_gives_the_features_of_transformers(name, trials):
    encoder, folder = encoder_of(trials, "waveform", name), trials.root / name
    audio = np.random.default_rng(0).normal(0.05, 0.1, 8000).astype(np.float32)
    extractor = transformers.AutoFeatureExtractor.from_pretrained(folder)
    network = transformers.AutoModel.from_pretrained(folder)
    outputs = getattr(network, "encoder" if name == "whisper" else "forward")(
        **extractor(audio, sampling_rate=16_000, return_tensors="pt")
    )
    # Whisper has 25 steps for half a second, and then steps for silence.
    expected = outputs.pooler_output if name == "ast" else outputs.last_hidden_state[:, :25].mean(dim=1)
    torch.testing.assert_close(encoder(torch.from_numpy(audio)[None, None]), expected, atol=1e-4, rtol=0)


def test_a_frozen_encoder_has_no_trained_parameter_and_no_dropout(trials):
    config = trials.config(pretrained("waveform", "wav2vec2"), {"model.encoders.trained": "none"})
    network = make_model(("waveform",), 3, config.model, seed=0).train().encoders["waveform"].network
    assert not any(parameter.requires_grad for parameter in network.parameters())
    assert not any(module.training for module in network.modules())


def first_step(trials: Trials, **encoders) -> dict[str, torch.Tensor]:
    """Return how one step of SGD changes the parameters of a DINOv2 with three blocks, and of its head."""
    setup = pretrained("rgb", "dinov2", **{"model.encoders": encoders, "optim.weight_decay": 1.0})
    after = torch.load(f"{trials.fit(setup, {}).path}/checkpoint.pt")
    before = make_model(("rgb",), 3, trials.config(setup, {}).model, seed=0).branch("rgb").named_parameters()
    return {name: after[name] - values.detach() for name, values in before}


def test_fine_tuning_trains_the_named_layers_at_their_own_rate(trials):
    whole = first_step(trials, trained="all", learning_rate_factor=1.0)
    for settings, pattern, factor in (
        ({"trained": "norms", "learning_rate_factor": 0.5}, "norm", 0.5),
        ({"trained": "last-blocks", "last_blocks": 2}, r"layer\.[12]\.|dinov2\.layernorm", 0.1),
    ):
        factors = {
            name: 1.0 if name.startswith("heads.") else factor * bool(re.search(pattern, name)) for name in whole
        }
        expected = {name: factors[name] * step for name, step in whole.items()}
        torch.testing.assert_close(first_step(trials, **settings), expected, atol=1e-6, rtol=1e-4)


def test_rates_by_loss_weight_multiply_the_rate_of_fine_tuning(trials):
    def step(rates: str) -> dict[str, torch.Tensor]:
        settings = {
            "modalities": ("rgb", "logmel"),
            "blend": {"fixed_weights": (0.2, 0.8, 0.5), "encoder_rates": rates},
        }
        setup = replace(pretrained("rgb", "dinov2", **settings, **{"optim.weight_decay": 1.0}), method="fixed")
        after = torch.load(f"{trials.fit(setup, {}).path}/checkpoint.pt")
        before = make_model(("rgb", "logmel"), 3, trials.config(setup, {}).model, seed=0).named_parameters()
        return {name: after[name] - values.detach() for name, values in before}

    plain = step(gb.BlendConfig().encoder_rates)
    expected = {name: each * (0.2 / 0.8 if name.startswith("encoders.rgb.") else 1.0) for name, each in plain.items()}
    torch.testing.assert_close(step("weighted"), expected, atol=1e-6, rtol=1e-4)
