"""Pre-trained models as encoders: their features are those of their library, and the settings say what is trained."""

import sys

import numpy as np
import pytest
import timm
import torch
import transformers
from PIL import Image
from torch.autograd.graph import saved_tensors_hooks

from gblend.networks.backbones.backbone import PatchLayer
from gblend.networks.backbones.encoder import PretrainedEncoder, freeze, load_backbone
from tests.support.image_models import encoder_of, images, rgb_input

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", ["test_resnet", "test_vit"])
def test_features_are_the_mean_over_time_of_those_of_timm(folders, name):
    network = timm.create_model(f"local-dir:{folders[name]}", pretrained=True, num_classes=0).eval()
    config = timm.data.resolve_model_data_config(network)
    levels = images(2, 3, 160, 160)
    with torch.no_grad():
        ours = encoder_of(f"timm:{folders[name]}").eval()(rgb_input(levels))
        standard = (levels / 255 - torch.tensor(config["mean"])) / torch.tensor(config["std"])
        expected = network(standard.flatten(0, 1).permute(0, 3, 1, 2)).unflatten(0, (2, 3)).mean(dim=1)
    torch.testing.assert_close(ours, expected, rtol=1e-3, atol=1e-4)


def test_images_of_another_size_are_resized_as_the_library_does(folders):
    encoder = encoder_of(f"timm:{folders['test_resnet']}")
    backbone = load_backbone(f"timm:{folders['test_resnet']}")
    levels = images(1, 2, 220, 220) // 2 + 60  # Levels whose resized values stay in range.
    transform = timm.data.create_transform(
        input_size=160, mean=backbone.format.mean, std=backbone.format.sd, crop_pct=1.0
    )
    theirs = torch.stack([transform(Image.fromarray(image.numpy())) for image in levels[0]])
    ours = encoder._prepare(rgb_input(levels)[0].transpose(0, 1))
    torch.testing.assert_close(ours, theirs, rtol=0, atol=0.03)  # Pillow rounds to whole levels.


def test_videomae_gives_what_its_classifier_reads(folders):
    model = transformers.VideoMAEForVideoClassification.from_pretrained(folders["videomae"]).eval()
    with torch.no_grad():
        model.fc_norm.weight.uniform_(0.5, 2.0)
        model.save_pretrained(folders["videomae"])
        levels = images(2, 4, 32, 32)
        features = encoder_of(f"transformers:{folders['videomae']}").eval()(rgb_input(levels))
        standard = (levels / 255 - 0.5) / 0.5
        expected = model(pixel_values=standard.permute(0, 1, 4, 2, 3)).logits
        torch.testing.assert_close(model.classifier(features), expected, rtol=1e-3, atol=1e-4)


def test_videomae_needs_no_3d_convolution_and_keeps_the_names_of_its_parameters(folders):
    network = load_backbone(f"transformers:{folders['videomae']}").network.model
    model = transformers.VideoMAEForVideoClassification.from_pretrained(folders["videomae"])
    convolutions = [module for module in network.modules() if isinstance(module, torch.nn.Conv3d)]
    assert [type(module) for module in convolutions] == [PatchLayer]
    assert [*network.state_dict()] == [name for name in model.state_dict() if not name.startswith("classifier.")]


def test_a_network_with_a_fixed_number_of_frames_reads_some_of_the_window(folders):
    encoder = encoder_of(f"transformers:{folders['videomae']}").eval()
    x = rgb_input(images(1, 8, 32, 32))
    with torch.no_grad():
        assert torch.equal(encoder(x), encoder(x[:, :, [1, 3, 5, 7]]))
        assert torch.equal(encoder(x[:, :, :2]), encoder(x[:, :, [0, 0, 1, 1]]))


@pytest.mark.parametrize(("possible", "read"), [(range(14, sys.maxsize), {8: 14, 32: 32}), (range(16, 17), {32: 16})])
def test_a_network_of_videos_reads_the_nearest_possible_number_of_frames(folders, possible, read):
    encoder = encoder_of(f"transformers:{folders['videomae']}").eval()
    encoder._frames, encoder.network = possible, CountFrames()
    encoder.output_dim = 1
    assert {frames: int(encoder(rgb_input(images(1, frames, 32, 32)))) for frames in read} == read


class CountFrames(torch.nn.Module):
    def forward(self, x):
        return torch.full((len(x), 1), x.shape[2])


def test_a_model_without_a_classifier_gives_the_class_token_and_not_the_output_of_a_new_layer(folders):
    model = transformers.ViTModel.from_pretrained(folders["headless"]).eval()
    encoder = encoder_of(f"transformers:{folders['headless']}").eval()
    x = rgb_input(images(1, 1, 32, 32))
    with torch.no_grad():
        expected = model(pixel_values=encoder._prepare(x[:, :, 0])).last_hidden_state[:, 0]
        torch.testing.assert_close(encoder(x), expected)


@pytest.mark.parametrize("name", ["clip", "siglip"])
def test_of_a_model_with_a_text_tower_the_images_are_encoded(folders, name):
    model = transformers.AutoModel.from_pretrained(folders[name]).eval()
    encoder = encoder_of(f"transformers:{folders[name]}").eval()
    x = rgb_input(images(1, 1, 32, 32))
    with torch.no_grad():
        expected = model.vision_model(pixel_values=encoder._prepare(x[:, :, 0])).pooler_output
        torch.testing.assert_close(encoder(x), expected)


def test_of_a_distilled_model_both_tokens_count(folders):
    model = transformers.DeiTForImageClassificationWithTeacher.from_pretrained(folders["deit"]).eval()
    encoder = encoder_of(f"transformers:{folders['deit']}").eval()
    x = rgb_input(images(1, 1, 32, 32))
    with torch.no_grad():
        tokens = model.deit(encoder._prepare(x[:, :, 0])).last_hidden_state[:, :2]
        torch.testing.assert_close(encoder(x), tokens.mean(dim=1))


def test_a_model_that_has_no_classifier_gives_its_own_summary(folders):
    model = transformers.AutoModel.from_pretrained(folders["dinov3"]).eval()
    encoder = encoder_of(f"transformers:{folders['dinov3']}").eval()
    x = rgb_input(images(1, 1, 32, 32))
    with torch.no_grad():
        torch.testing.assert_close(encoder(x), model(encoder._prepare(x[:, :, 0])).pooler_output)


def test_a_model_with_its_own_name_for_videos_gives_what_its_classifier_reads(folders):
    model = transformers.VJEPA2ForVideoClassification.from_pretrained(folders["vjepa2-classes"]).eval()
    encoder = encoder_of(f"transformers:{folders['vjepa2-classes']}").eval()
    levels = images(2, 4, 32, 32)
    theirs = transformers.AutoVideoProcessor.from_pretrained(folders["vjepa2-classes"])
    with torch.no_grad():
        given = theirs([video.permute(0, 3, 1, 2) for video in levels], do_resize=False, return_tensors="pt")
        torch.testing.assert_close(
            model.classifier(encoder(rgb_input(levels))), model(**given).logits, atol=1e-4, rtol=0
        )


@pytest.mark.parametrize("name", ["r3d_18", "s3d", "resnet18"])
def test_networks_of_torchvision_read_windows_without_their_classifier(name):
    backbone = load_backbone(f"torchvision:{name}", architecture={})
    encoder = PretrainedEncoder(backbone, name=name, in_channels=3).eval()
    with torch.no_grad():
        assert encoder(torch.randn(1, 3, 2, 32, 32)).shape == (1, backbone.output_dim)


@pytest.mark.parametrize("name", ["test_resnet", "test_vit"])
def test_optical_flow_with_equal_components_gives_the_features_of_a_grey_image(folders, name):
    flow = encoder_of(f"timm:{folders[name]}", "flow").eval()
    network = timm.create_model(f"local-dir:{folders[name]}", pretrained=True, num_classes=0).eval()
    x = torch.randn(1, 1, 1, 160, 160)
    with torch.no_grad():
        torch.testing.assert_close(
            flow(x.expand(-1, 2, -1, -1, -1)), network(x[:, :, 0].expand(-1, 3, -1, -1)), rtol=1e-3, atol=1e-4
        )


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"trained": "none"}, set()),
        ({"trained": "last-blocks"}, {"blocks.5", "norm"}),
        ({"trained": "last-blocks", "last_blocks": 2}, {"blocks.4", "blocks.5", "norm"}),
        ({"trained": "norms"}, {*(f"blocks.{i}" for i in range(6)), "norm"}),
        ({"trained": "all"}, {*(f"blocks.{i}" for i in range(6)), "norm", "patch_embed", "cls_token", "pos_embed"}),
    ],
    ids=lambda value: str(value) if isinstance(value, dict) else "",
)
def test_the_settings_decide_what_is_trained(folders, settings, expected):
    network = encoder_of(f"timm:{folders['test_vit']}", **settings).network
    trained = {name for name, parameter in network.named_parameters() if parameter.requires_grad}
    parts = {".".join(name.split(".")[: 2 if name.startswith("blocks") else 1]) for name in trained}
    assert {part for part in parts if part != "fc_norm"} == expected
    if settings["trained"] == "norms":
        assert all("norm" in name for name in trained)


def test_frozen_layers_keep_their_statistics_and_have_no_dropout():
    backbone = load_backbone("torchvision:r3d_18", architecture={})
    encoder = PretrainedEncoder(backbone, name="r3d_18", in_channels=3)
    encoder.network.stem.append(torch.nn.Dropout(0.5))
    freeze(encoder.network, "last-blocks", last_blocks=1, name="r3d_18")
    before = {name: values.clone() for name, values in encoder.named_buffers()}
    encoder.train()(torch.randn(2, 3, 2, 32, 32))
    changed = {name for name, values in encoder.named_buffers() if not torch.equal(values, before[name])}
    assert changed == {name for name in before if name.startswith("network.layer4.1.")}
    assert not any(part.training for part in encoder.network.stem)


@pytest.mark.release
def test_a_compiled_network_of_videos_takes_any_number_of_frames():
    backbone = load_backbone("torchvision:r3d_18", architecture={})
    encoder = PretrainedEncoder(backbone, name="r3d_18", in_channels=3).eval()
    compiled = torch.compile(encoder, backend="eager")
    with torch.no_grad():
        for frames in (2, 3, 4, 5):
            videos = torch.randn(1, 3, frames, 32, 32)
            torch.testing.assert_close(compiled(videos), encoder(videos))


def test_frozen_layers_before_the_first_trained_one_need_no_memory(folders):
    def saved_bytes(trained: str) -> int:
        encoder, sizes = encoder_of(f"timm:{folders['test_resnet']}", trained=trained).train(), {}

        def keep(tensor):
            sizes[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
            return tensor

        with saved_tensors_hooks(keep, lambda tensor: tensor):
            encoder(torch.randn(2, 3, 2, 160, 160))
        return sum(sizes.values())

    assert saved_bytes("none") == 0
    assert saved_bytes("last-blocks") < 0.2 * saved_bytes("all")


@pytest.mark.parametrize("crop_mode", ["center", "squash"])
@pytest.mark.parametrize("crop_pct", [0.875, 1.0])
def test_images_are_prepared_as_the_library_does(crop_mode, crop_pct):
    config = {"architecture": "test_resnet", "input_size": (3, 160, 160), "crop_mode": crop_mode, "crop_pct": crop_pct}
    architecture = {"name": "test_resnet", "pretrained_cfg": config, "arguments": {}}
    backbone = load_backbone("timm:test_resnet", architecture=architecture)
    image = Image.fromarray(images(12, 9).numpy()).resize((300, 200), Image.Resampling.BICUBIC)
    theirs = timm.data.create_transform(**timm.data.resolve_model_data_config(backbone.network))(image)
    ours = backbone.format.apply(torch.from_numpy(np.array(image)).permute(2, 0, 1)[None])[0]
    assert (ours - theirs).abs().mean() < 0.01  # Pillow rounds to whole levels.
