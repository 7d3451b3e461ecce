"""The parts of the recipe ``ogm-resnet18``, against torchvision and numbers worked out on paper."""

from dataclasses import replace

import numpy as np
import pytest
import torch
import torchvision
from scipy.stats import ks_2samp

import gblend as gb
from gblend.data.choose_window import Views, choose_window
from gblend.data.inputs import cut_window
from gblend.data.resized_crop import draw_box
from gblend.data.stored_clip import StoredClip
from gblend.networks.encoders import make_encoder
from gblend.schemas import FeatureSpec

RECIPE = gb.recipes.ogm_resnet18()
INPUT = replace(RECIPE.input, frames=3, scale_px=8, crop_px=8, mel_frames=12)
SPEC = FeatureSpec().as_raw()
CLIP = StoredClip(
    rgb=[bytes([at]) * (16 * 16 * 3) for at in range(12)],
    logmel=np.arange(5, dtype=np.float16)[:, None].repeat(40, axis=1),
    height=16,
    width=16,
)


def arrays(rng=None, **view):
    return cut_window(CLIP, choose_window(CLIP, INPUT, rng, spec=SPEC, **view), INPUT, SPEC, ("rgb", "logmel"))


@pytest.mark.parametrize("is_training", [False, True])
def test_the_visual_encoder_is_the_mean_of_a_resnet_18_over_the_frames(is_training, tmp_path):
    theirs = torchvision.models.resnet18()
    theirs.fc = torch.nn.Identity()
    torch.save(theirs.state_dict(), tmp_path / "weights.pt")
    ours = make_encoder("rgb", replace(RECIPE.model, visual_weights=str(tmp_path / "weights.pt")))
    clips = torch.randn(2, 3, 4, 40, 40, dtype=torch.float64)
    with torch.no_grad():
        expected = theirs.double().train(is_training)(clips.transpose(1, 2).flatten(0, 1)).view(2, 4, -1).mean(dim=1)
        torch.testing.assert_close(ours.double().train(is_training)(clips), expected)


def test_each_frame_comes_from_its_segment_and_the_audio_from_the_whole_clip():
    windows = [arrays(np.random.default_rng(seed)) for seed in range(40)]
    frames = np.array([window["rgb"][:, 0, 0, 0] for window in windows])
    assert [set(segment) for segment in frames.T] == [{0, 1, 2, 3}, {4, 5, 6, 7}, {8, 9, 10, 11}]
    assert arrays()["rgb"][:, 0, 0, 0].tolist() == [2, 6, 10]
    assert arrays(views=Views(windows_in_time=2), view=1)["rgb"][:, 0, 0, 0].tolist() == [3, 7, 11]
    assert {tuple(each["logmel"][:, 0]) for each in (*windows, arrays())} == {(0, 1, 2, 3, 4) * 2 + (0, 1)}


def test_crops_are_distributed_as_those_of_torchvision():
    torch.manual_seed(0)
    rng, image, crop = np.random.default_rng(0), torch.zeros(3, 90, 120), torchvision.transforms.RandomResizedCrop(8)
    theirs = [crop.get_params(image, crop.scale, crop.ratio) for _ in range(2000)]
    boxes = [draw_box(rng, height=90, width=120, may_flip=False) for _ in range(2000)]
    ours = [(box.rows.start, box.columns.start, *image[0, box.rows, box.columns].shape) for box in boxes]
    assert ks_2samp(ours, theirs).pvalue.min() > 1e-4
