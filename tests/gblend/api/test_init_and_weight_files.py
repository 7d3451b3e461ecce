"""``init`` replaces the weight files of a stored recipe, for the modalities that the source run has."""

import shutil

import pytest
import torch

import gblend as gb
from gblend.api.settings.resolve import resolve_settings
from gblend.networks.make_model import make_model
from gblend.recipes import ChangedRecipe, stored_recipe
from tests.support.setting_setups import TINY, write_media
from tests.support.trained_runs import parameters

pytestmark = pytest.mark.in_process

VISUAL, AUDIO = "model.visual_weights", "model.audio_weights"


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """A dataset, and runs that began with a file of weights: of frames and audio, and of frames alone."""
    root = tmp_path_factory.mktemp("weights")
    data = write_media(root / "data")
    torch.save(make_model(("rgb", "logmel"), 3, TINY.model, seed=1).state_dict(), root / "weights.pt")
    config = TINY.with_settings(
        {"modalities": ("rgb", "logmel"), **dict.fromkeys((VISUAL, AUDIO), f"{root}/weights.pt")}
    )
    gb.fit(data, config, method="equal", out=root / "both")
    gb.fit(data, config, method="uni:rgb", out=root / "frames")
    return root


def files_of(root, recipe, *, out="new", **options):
    return [*resolve_settings(recipe, data=f"{root}/data", out=f"{root}/{out}", **options).config.model.weight_files()]


def with_flags(run, changes):
    stored = stored_recipe(run)
    return ChangedRecipe(recipe=stored.config, changes=changes, stored=stored)


def test_a_run_trains_on_from_itself_and_the_same_command_finds_the_result(root, tmp_path):
    recipe = with_flags(root / "both", {"model.encoders.trained": "none"})
    for _ in range(2):
        assert gb.fit(root / "data", recipe, init=root / "both", out=tmp_path).config.model.weight_files() == {}
    source, longer = parameters(root / "both"), parameters(tmp_path)
    assert all(torch.equal(longer[name], source[name]) for name in source if name.startswith("encoders"))


def test_a_modality_that_the_source_lacks_keeps_its_file_also_when_the_run_is_repeated(root):
    assert files_of(root, root / "both", init=root / "frames") == [AUDIO]
    gb.fit(root / "data", root / "both", init=root / "frames", out=root / "mixed")
    assert files_of(root, root / "mixed") == [AUDIO]


def test_a_flag_keeps_a_file_and_so_does_the_work_that_has_begun_with_it(root):
    recipe = with_flags(root / "both", {AUDIO: f"{root}/weights.pt"})
    gb.fit(root / "data", recipe, init=root / "both", out=root / "begun")
    assert files_of(root, root / "both", init=root / "both", out="begun") == [AUDIO]
    assert files_of(root, root / "begun") == [AUDIO]
    assert files_of(root, root / "begun", init=root / "both") == [AUDIO]


def test_a_file_stays_with_a_note_if_the_encoder_of_the_source_would_not_fit(root, lines):
    wider = TINY.with_settings({"modalities": ("rgb", "logmel"), "model.visual_width": 4})
    gb.fit(root / "data", wider, out=root / "wider")
    assert files_of(root, root / "both", init=root / "wider") == [VISUAL]
    assert any("the encoder of --init has another model.visual_width" in line for line in lines)


def test_the_files_of_a_configuration_are_the_users_choice_which_the_refusal_names(root, tmp_path):
    with pytest.raises(gb.InputError, match=f"set {VISUAL} and {AUDIO} to None"):
        gb.fit(root / "data", gb.load_run(root / "both").config, init=root / "both", out=tmp_path)


def test_one_file_for_frames_and_flow_stays_with_a_note_if_the_source_has_only_one(root, lines):
    recipe = with_flags(root / "both", {"modalities": ("rgb", "flow", "logmel")})
    assert files_of(root, recipe, init=root / "both") == [VISUAL]
    assert any("to start rgb from --init, add --model.visual-weights None" in line for line in lines)


def test_a_search_starts_from_the_run_without_its_files(root, tmp_path):
    run = shutil.copytree(root / "both", tmp_path / "run")
    (run / "config.json").write_text((run / "config.json").read_text().replace("weights.pt", "gone.pt"))
    assert gb.tune(root / "data", run, init=run, out=tmp_path / "search", num_samples=2, dry_run=True)
