"""The maps of all built-in encoders stay channels-last, so no layer has to convert them."""

import pytest
import torch
from torch._subclasses.fake_tensor import FakeTensorMode

from gblend.config import ModelConfig
from gblend.networks.fusion import MidConcat
from gblend.networks.resnet import Trunk
from gblend.networks.resnet2d import resnet2d
from gblend.networks.resnet3d import resnet3d
from tests.support.memory_formats import OtherFormats

VISUAL = [(block, kind) for block in ("r3d", "r2plus1d", "mc3", "ip_csn", "ir_csn") for kind in ("basic", "bottleneck")]
STEMS = ("small", "authors", "imagenet")
CLIPS = 16
"""With fewer, one CPU thread computes pointwise convolutions with a kernel that knows one format only."""


def visual_trunk(block: str, kind: str) -> tuple[Trunk, torch.Tensor]:
    """Return a trunk without its pooling, and images as they come from the loader."""
    config = ModelConfig(visual_block=block, visual_residual=kind, visual_layers=(2, 1), visual_width=8)
    trunk = resnet3d(config, in_channels=3)
    trunk.pool = None
    return trunk, torch.randn(CLIPS, 4, 16, 16, 3).permute(0, 4, 1, 2, 3)


def audio_trunk(stem: str) -> tuple[Trunk, torch.Tensor]:
    trunk = resnet2d(ModelConfig(audio_stem=stem, audio_layers=(2, 1), audio_width=16), in_channels=1)
    trunk.pool = None
    return trunk, torch.randn(CLIPS, 1, 24, 40)


def require_channels_last(trunk: Trunk, x: torch.Tensor, *, backward: bool) -> None:
    with OtherFormats() as formats:
        features = trunk(x)
        if backward:
            features.backward(torch.randn_like(features))
    assert formats.maps > 30
    assert formats.found == []


@pytest.mark.parametrize(("block", "kind"), VISUAL)
def test_maps_of_images_stay_channels_last_forward_and_backward(block, kind):
    require_channels_last(*visual_trunk(block, kind), backward=True)


@pytest.mark.parametrize("stem", STEMS)
def test_maps_of_audio_stay_channels_last_forward_and_backward(stem):
    require_channels_last(*audio_trunk(stem), backward=True)


def test_joined_maps_of_video_and_audio_are_channels_last():
    stages = torch.nn.Identity()
    stages.output_dim = 10
    images = torch.randn(2, 3, 4, 5, 6).contiguous(memory_format=torch.channels_last_3d)
    joined = MidConcat(stages)([images, torch.randn(2, 7, 9, 8)])
    assert joined.shape == (2, 10, 4, 5, 6)
    assert joined.is_contiguous(memory_format=torch.channels_last_3d)


@pytest.mark.skipif(torch.version.cuda is None, reason="PyTorch was built without CUDA")
def test_cudnn_would_keep_them_channels_last():
    """Tensors without values follow the rules of a GPU, also where there is none."""
    with FakeTensorMode(), torch.device("cuda"):
        dense = [names for names in VISUAL if "csn" not in names[0]]
        for trunk, x in [*(visual_trunk(*names) for names in dense), *(audio_trunk(stem) for stem in STEMS)]:
            require_channels_last(trunk, x, backward=False)


@pytest.mark.skipif(torch.version.cuda is None, reason="PyTorch was built without CUDA")
@pytest.mark.parametrize(("block", "kind"), [names for names in VISUAL if "csn" in names[0]])
def test_depthwise_convolutions_of_a_gpu_would_get_pytorchs_kernels_and_not_cudnns(block, kind):
    backends = []

    def note_backend(conv, inputs):
        arguments = (None, conv.stride, conv.padding, conv.dilation, False, (0, 0, 0), conv.groups)
        backends.append(torch._C._select_conv_backend(inputs[0], conv.weight, *arguments).name)

    with FakeTensorMode(), torch.device("cuda"):
        trunk, x = visual_trunk(block, kind)
        for part in trunk.modules():
            if isinstance(part, torch.nn.Conv3d) and part.groups > 1:
                part.register_forward_pre_hook(note_backend)
        trunk(x)
    assert set(backends) == {"CudaDepthwise3d"}
