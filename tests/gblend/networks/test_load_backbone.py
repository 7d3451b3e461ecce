"""Which pre-trained models are loaded, for images of which size, and that no code from their files runs."""

import json
from pathlib import Path

import pytest
import timm
import torch
import torchvision

from gblend.config import EncodersConfig
from gblend.networks.backbones.encoder import load_backbone, make_pretrained_encoder
from gblend.networks.backbones.identity import checksum_of
from tests.support.image_models import encoder_of

pytestmark = pytest.mark.slow


def test_weights_in_half_precision_are_read_in_single_precision(folders):
    encoder = encoder_of(f"transformers:{folders['vit']}")
    assert {parameter.dtype for parameter in encoder.parameters()} == {torch.float32}


def test_weights_of_torchvision_are_loaded_as_tensors_only(monkeypatch):
    network, options = torchvision.models.resnet18(weights=None).eval(), {}

    def get_state_dict(weights, **given):
        options.update(given)
        return network.state_dict()

    monkeypatch.setattr(torchvision.models.WeightsEnum, "get_state_dict", get_state_dict)
    encoder = encoder_of("torchvision:resnet18").eval()
    x = torch.randn(1, 3, 1, 224, 224)
    with torch.no_grad():
        torch.testing.assert_close(network.fc(encoder(x)), network(encoder._prepare(x[:, :, 0])))
    assert options["weights_only"] is True


@pytest.mark.parametrize(
    "name",
    [
        "timm:test_resnet",
        "timm:test_vit",
        "transformers:videomae",
        "transformers:clip",
        "transformers:vit",
        "transformers:deit",
    ],
)
def test_an_encoder_is_made_again_from_its_state_alone(folders, name):
    library, _, folder = name.partition(":")
    encoder = encoder_of(f"{library}:{folders[folder]}").eval()
    state = encoder.state_dict()
    config = EncodersConfig(rgb=f"{library}:/no/such/folder")
    again = make_pretrained_encoder("rgb", config, in_channels=3, architecture=state["_extra_state"]).eval()
    again.load_state_dict(state)
    x = torch.randn(1, 3, 4, 32, 32)
    with torch.no_grad():
        assert torch.equal(encoder(x), again(x))
    assert str(folders[folder]).encode() not in bytes(state["_extra_state"].tolist())


def test_a_model_of_the_hub_can_have_the_name_that_the_hub_gives_it(need_hub):
    need_hub("timm/resnet18.a1_in1k")
    known = load_backbone("timm:resnet18.a1_in1k")
    for name in ("hf-hub:timm/resnet18.a1_in1k", "timm/resnet18.a1_in1k"):
        backbone = load_backbone(f"timm:{name}")
        assert checksum_of(backbone.network) == checksum_of(known.network)
        assert backbone.format == known.format


def test_positions_are_those_of_the_size_that_the_weights_are_for():
    with torch.device("meta"):
        backbone = load_backbone("torchvision:vit_h_14", architecture={})
    assert backbone.format.height_px == 518
    assert backbone.network.encoder.pos_embedding.shape == (1, 1 + (518 // 14) ** 2, 1280)


@pytest.mark.parametrize("name", ["hrnet_w18_small", "dla34", "coatnet_nano_rw_224"])
def test_a_size_that_a_network_cannot_read_is_refused_with_others(name):
    network = timm.create_model(name, num_classes=0)
    architecture = {"name": name, "pretrained_cfg": dict(network.pretrained_cfg), "arguments": {}}
    with pytest.raises(ValueError, match=r"size_px 112 \(.*\); choose 96 or 128"):
        load_backbone(f"timm:{name}", architecture=architecture, size_px=112)
    backbone = load_backbone(f"timm:{name}", architecture=architecture, size_px=96)
    assert backbone.format.height_px == 96
    backbone.network.train()(torch.randn(2, 3, 96, 96)).sum().backward()


def test_a_network_of_torchvision_refuses_another_size_in_one_line():
    with pytest.raises(ValueError, match=r"s3d cannot read images of .* 112 \(.*\); leave it out") as caught:
        load_backbone("torchvision:s3d", architecture={}, size_px=112)
    assert "\n" not in str(caught.value)


def test_a_network_can_take_images_of_another_size(folders):
    for name in ("test_resnet", "test_vit"):
        encoder = encoder_of(f"timm:{folders[name]}", size_px=64).eval()
        assert encoder._prepare(torch.randn(1, 3, 80, 80)).shape == (1, 3, 64, 64)
        with torch.no_grad():
            assert encoder(torch.randn(1, 3, 1, 80, 80)).shape == (1, encoder.output_dim)


def test_images_with_borders_are_refused():
    architecture = {"name": "test_resnet", "pretrained_cfg": {"crop_mode": "border"}, "arguments": {}}
    with pytest.raises(ValueError, match="timm:test_resnet adds borders to its images"):
        load_backbone("timm:test_resnet", architecture=architecture)


@pytest.mark.parametrize(
    ("name", "settings", "message"),
    [
        ("timm:test_vit", {"last_blocks": 9}, "last_blocks is 9, and .* has 6 blocks; choose fewer"),
        ("transformers:vit", {"size_px": 64}, "cannot read images of size_px 64"),
        ("transformers:vjepa2", {}, r"has no weights for pooler\..*, which its features need; choose"),
        ("transformers:/no/such/folder", {}, "the weights of .* cannot be loaded .*Hugging Face cache"),
        ("transformers:mae", {}, r"\(vit_mae\) does not sum an image up in one vector .*; choose a model for class"),
        (
            "transformers:blue-first",
            {},
            r"prepares its images in a way that gblend does not know \(MobileViTImagePro",
        ),
        ("transformers:bert", {}, r"\(bert\) encodes neither images nor videos; for audio"),
        ("timm:/no/such/folder", {}, "there is no folder '/no/such/folder' with a model of timm"),
        ("torchvision:raft_small", {}, "is no model for the classification of images or videos"),
    ],
)
def test_unusable_networks_are_refused_in_one_line(folders, name, settings, message):
    library, _, folder = name.partition(":")
    with pytest.raises(ValueError, match=message) as caught:
        encoder_of(f"{library}:{folders.get(folder, folder)}", **settings)
    assert "\n" not in str(caught.value)


def test_transformers_cannot_read_optical_flow(folders):
    with pytest.raises(ValueError, match=r"model\.encoders\.flow cannot be .* models of transformers read rgb"):
        encoder_of(f"transformers:{folders['vit']}", "flow")


class Payload:
    """Creates a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self):
        return Path.touch, (self.path,)


@pytest.mark.parametrize("library", ["timm", "transformers"])
def test_no_code_from_weights_is_run(folders, tmp_path, library):
    source = folders["test_resnet" if library == "timm" else "vit"]
    for path in source.glob("*.json"):
        (tmp_path / path.name).write_bytes(path.read_bytes())
    torch.save({"weight": Payload(tmp_path / "ran")}, tmp_path / "pytorch_model.bin")
    with pytest.raises(ValueError, match="cannot be loaded"):
        encoder_of(f"{library}:{tmp_path}")
    assert not (tmp_path / "ran").exists()


def test_a_model_with_code_of_its_own_is_refused(tmp_path):
    (tmp_path / "mine.py").write_text(f"open({str(tmp_path / 'ran')!r}, 'w').close()\nclass Config: ...\n")
    config = {"model_type": "mine", "auto_map": {"AutoConfig": "mine.Config", "AutoModel": "mine.Config"}}
    (tmp_path / "config.json").write_text(json.dumps(config))
    with pytest.raises(ValueError, match="cannot be loaded"):
        encoder_of(f"transformers:{tmp_path}")
    assert not (tmp_path / "ran").exists()
