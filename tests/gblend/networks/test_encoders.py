"""The encoder of every modality, and the errors for invalid custom models."""

import sys
from dataclasses import replace

import pytest
import torch

from gblend.config import EncodersConfig, ModelConfig
from gblend.networks.encoders import DIMS, IN_CHANNELS, CustomEncoder, make_encoder
from gblend.networks.make_model import make_model
from gblend.networks.resnet2d import resnet2d
from gblend.networks.resnet3d import resnet3d

CUSTOM_NETWORKS = '''
import torch
from torch import nn

class Mean(nn.Module):
    """Means over all axes behind the channels, through one linear layer."""

    def __init__(self, in_channels, output_dim=5):
        super().__init__()
        self.output_dim = output_dim
        self.layer = nn.Linear(in_channels, output_dim)

    def forward(self, x):
        return self.layer(x.flatten(2).mean(dim=2))

class Flat(Mean):
    def forward(self, x):
        return x.flatten(1)

def nameless(in_channels):
    network = Mean(in_channels)
    del network.output_dim
    return network

def textual(in_channels):
    network = Mean(in_channels)
    network.output_dim = "five"
    return network

def nothing(in_channels):
    return in_channels

number = 7
'''


@pytest.fixture
def custom_module(tmp_path, monkeypatch) -> str:
    """Return the name of an importable module with custom models."""
    (tmp_path / "own_networks.py").write_text(CUSTOM_NETWORKS)
    (tmp_path / "own_broken.py").write_text("import no_such_library\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield "own_networks"
    for name in ("own_networks", "own_broken"):
        sys.modules.pop(name, None)


def custom_config(**places) -> ModelConfig:
    return ModelConfig(encoders=EncodersConfig(**places))


def test_frames_get_a_3d_trunk_and_audio_a_2d_trunk():
    config = ModelConfig()
    for name, create in (("rgb", resnet3d), ("flow", resnet3d), ("logmel", resnet2d)):
        expected = create(config, in_channels=IN_CHANNELS[name]).state_dict()
        state = make_encoder(name, config).state_dict()
        assert {k: v.shape for k, v in state.items()} == {k: v.shape for k, v in expected.items()}
    assert set(DIMS) == set(IN_CHANNELS)


@pytest.mark.parametrize(("modality", "setting"), [("rgb", "visual_weights"), ("logmel", "audio_weights")])
def test_pretrained_weights_are_loaded_into_their_trunks(modality, setting, tmp_path):
    config = ModelConfig(audio_stem="imagenet")
    donor = make_encoder(modality, config)
    ours_to_theirs = (("stem.0", "conv1"), ("stem.1", "bn1")) if modality == "logmel" else ()
    state = {}
    for name, values in donor.state_dict().items():
        stage = name.split(".")
        theirs = name
        if stage[0] == "stages":
            kind = f"conv{int(stage[4]) + 1}" if stage[3] == "convs" else "downsample"
            theirs = ".".join([f"layer{int(stage[1]) + 1}", stage[2], kind, *stage[5 if stage[3] == "convs" else 4 :]])
        for ours, other in ours_to_theirs:
            theirs = theirs.replace(ours, other)
        state[theirs] = values
    torch.save(state, tmp_path / "weights.pt")
    loaded = make_encoder(modality, replace(config, **{setting: str(tmp_path / "weights.pt")}))
    assert all(torch.equal(values, donor.state_dict()[name]) for name, values in loaded.state_dict().items())


@pytest.mark.parametrize("modality", ["rgb", "flow", "logmel"])
def test_a_custom_network_replaces_a_trunk(custom_module, modality):
    network = make_model(("rgb", "flow", "logmel"), 3, custom_config(**{modality: f"{custom_module}:Mean"}), seed=0)
    encoder = network.encoders[modality]
    assert isinstance(encoder, CustomEncoder)
    assert encoder.network.layer.in_features == IN_CHANNELS[modality]
    assert network.heads[modality].in_features == 5
    assert sum(isinstance(e, CustomEncoder) for e in network.encoders.values()) == 1


def test_a_custom_modality_can_have_a_custom_network(custom_module):
    config = custom_config(other={"imu": f"{custom_module}:Mean"})
    network = make_model(("rgb", "imu"), 3, config, seed=0, shapes={"imu": (6, 50)})
    inputs = {"rgb": torch.randn(2, 3, 2, 8, 8), "imu": torch.randn(2, 6, 50)}
    logits = network(inputs, {name: torch.ones(2, dtype=torch.bool) for name in inputs})
    assert {name: tuple(values.shape) for name, values in logits.items()} == dict.fromkeys(
        ("rgb", "imu", "fused"), (2, 3)
    )


def test_a_custom_network_reads_samples_of_one_channel(custom_module):
    network = make_model(("rgb", "waveform"), 3, custom_config(waveform=f"{custom_module}:Mean"), seed=0)
    logits = network({"rgb": torch.randn(2, 3, 2, 8, 8), "waveform": torch.randn(2, 1, 800)})
    assert network.encoders["waveform"].network.layer.in_features == 1
    assert logits["waveform"].shape == (2, 3)


def test_the_seed_decides_the_parameters_of_a_custom_network(custom_module):
    config = custom_config(rgb=f"{custom_module}:Mean")
    one, again, other = (make_model(("rgb", "logmel"), 3, config, seed=seed).encoders["rgb"] for seed in (1, 1, 2))
    assert torch.equal(one.network.layer.weight, again.network.layer.weight)
    assert not torch.equal(one.network.layer.weight, other.network.layer.weight)


@pytest.mark.parametrize(
    ("place", "message"),
    [
        (
            "no_such_module:make",
            r"model.encoders.rgb \(no_such_module:make\): no_such_module cannot be imported \(No mod",
        ),
        ("own_broken:make", r"own_broken cannot be imported \(No module named 'no_such_library'\)"),
        ("own_networks:absent", "module own_networks has no absent"),
        ("own_networks:number", "number must be callable with the number of channels, is int"),
        ("own_networks:nothing", "must return a torch.nn.Module, returned int"),
        ("own_networks:nameless", "needs an attribute output_dim, the length of its features"),
        ("own_networks:textual", "needs an attribute output_dim, the length of its features"),
    ],
)
def test_an_invalid_custom_network_is_a_one_line_error(custom_module, place, message):
    with pytest.raises(ValueError, match=message) as caught:
        make_encoder("rgb", custom_config(rgb=place))
    assert "\n" not in str(caught.value)


def test_features_of_a_wrong_shape_are_refused(custom_module):
    encoder = make_encoder("rgb", custom_config(rgb=f"{custom_module}:Flat"))
    with pytest.raises(ValueError, match=r"must map \(2, 3, 2, 4, 4\) to \(2, 5\), .*; got \(2, 96\)"):
        encoder(torch.zeros(2, 3, 2, 4, 4))


def test_a_custom_modality_needs_a_shape(custom_module):
    with pytest.raises(
        ValueError, match="unknown modality 'imu'; allowed: rgb, flow, logmel, waveform, and tensors of your own"
    ):
        make_encoder("imu", custom_config(other={"imu": f"{custom_module}:Mean"}))


def test_mid_fusion_refuses_a_custom_network(custom_module):
    config = replace(custom_config(logmel=f"{custom_module}:Mean"), fusion="mid")
    with pytest.raises(
        ValueError, match=r"encoder of logmel is a model of your own; .* concat, se-gate, nl-gate, lmf, tokens"
    ):
        make_model(("rgb", "logmel"), 3, config, seed=0)
