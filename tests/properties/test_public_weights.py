"""With a library's checkpoint and the flags of its architecture, frames give the features of the library's network.

The variances are small, so another eps fails. The frames are small, so the padding of the first convolution matters.
"""

import pytest
import torch

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.data.inputs import to_inputs
from gblend.recipes import ChangedRecipe, paper_r3d50
from gblend.schemas import FeatureSpec
from tests.support.cases import case_seed
from tests.support.public_networks import FAMILIES
from tests.support.shards import gradient_clip, write_dataset


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_dataset(tmp_path_factory.mktemp("public") / "data", {"train": [gradient_clip("only")]})


@pytest.mark.parametrize(("number", "name"), list(enumerate(FAMILIES)), ids=FAMILIES)
def test_frames_give_the_features_of_the_library(number, name, data, tmp_path):
    family, file = FAMILIES[name], tmp_path / "published.pth"
    torch.manual_seed(case_seed() + number)
    length, height, width = int(torch.randint(3, 10, ())), *torch.randint(33, 48, (2,)).tolist()
    frames = torch.randint(0, 256, (3, length, height, width, 3), dtype=torch.uint8)
    expected = family.publish(file, frames)
    small = {"model.fused_hidden": 4, "input.scale_px": 128, "input.crop_px": 112, "input.jitter_px": ()}
    recipe = ChangedRecipe(recipe=paper_r3d50(), changes=family.model_settings(file) | small)
    model = resolve_config(recipe, data=data, out=str(tmp_path / "run")).model
    encoder = gb.make_model(("rgb",), 2, model, seed=0).encoders["rgb"].eval()
    with torch.no_grad():
        features = encoder(to_inputs({"rgb": frames}, FeatureSpec())["rgb"])
    assert (expected[0] - expected[1]).norm() > 0.05 * expected[0].norm()
    assert (features - expected).norm() < 1e-3 * expected.norm()
