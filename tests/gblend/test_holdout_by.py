"""``blend.holdout_by``: what is held out whole, what work keeps, and what jobs say of few groups."""

import json
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from gblend.api.search_request import open_search
from gblend.api.settings.resolve import resolve_settings
from gblend.recipes import ChangedRecipe
from tests.support.shards import gradient_clip, write_dataset

pytestmark = pytest.mark.in_process

TINY = {
    "epochs": 1,
    "batch_size": 24,
    "precise_bn_iters": 0,
    "input": {"frames": 1, "crop_px": 8, "scale_px": 8, "jitter_px": (), "mel_frames": 4},
    "model": {"visual_depth": None, "visual_layers": (1,), "visual_width": 2, "visual_weights": None},
    "model.audio_depth": None,
    "model.audio_layers": (1,),
    "model.audio_width": 4,
    "model.audio_weights": None,
    "model.fused_hidden": 4,
    "blend.holdout_share": 0.25,
    "blend.refit_epochs": 0,
}
"""Of ``epic-csn152``, which holds out videos. No job may fetch the weights that these settings replace."""


def epic(**settings):
    return gb.recipes.epic_csn152().with_settings(TINY).with_settings({f"blend.{k}": v for k, v in settings.items()})


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    """Four participants with six videos of two clips each, which are named PARTICIPANT_VIDEO_CLIP. Val has a fifth."""

    def clips(participants):
        names = [f"P{person}_{video}_{at}" for person in participants for video in range(6) for at in range(2)]
        return [gradient_clip(name, label=int(name[-1]), group=name[:2], uri=f"{name[:4]}.mp4") for name in names]

    return write_dataset(tmp_path_factory.mktemp("kitchens"), {"train": clips(range(4)), "val": clips([4])})


@pytest.mark.parametrize(("unit", "letters", "count"), [("group", 2, 1), ("video", 4, 6)])
def test_the_unit_is_held_out_whole_and_resampled_whole(data, unit, letters, count):
    loaded = gb.load_run_data(data, epic(holdout_by=unit, probe_fraction=1 / 3))
    held = {clip[:letters] for clip in loaded.heldout_ids}
    assert (len(held), len(loaded.heldout_ids)) == (count, 12)
    assert held.isdisjoint(clip[:letters] for clip in loaded.train.index.clip_ids)
    assert [name[:letters] for name in loaded.groups["heldout"]] == [clip[:letters] for clip in loaded.heldout_ids]
    assert len(set(loaded.groups["heldout"])) == count
    assert len({loaded.train.index.clip_ids[at][:letters] for at in loaded.probe_part}) == count
    assert set(loaded.splits["val"].index.groups) == {"P4"}


@pytest.mark.parametrize(("unit", "count"), [("group", 1), ("video", 6)])
def test_a_search_on_the_holdout_set_has_its_errors_over_the_unit(data, tmp_path, unit, count):
    config = epic(holdout_by=unit)
    search, *_ = open_search(data, str(tmp_path), config, gb.ComputeConfig(), space="schedules", seed=0)
    assert len(np.unique(list(search.scored_clips(config).groups))) == count


def test_a_share_that_is_less_than_a_video_is_refused_with_the_other_unit(data):
    with pytest.raises(gb.InputError, match=r"in whole videos, of which there are 24; .* --blend.holdout-by group"):
        gb.load_run_data(data, epic(holdout_share=0.01))


def test_work_of_the_last_release_keeps_its_holdout_set(data, tmp_path):
    former = Path(gb.fit(data, epic(holdout_by="group"), method="naive", out=tmp_path / "former").path)
    settings = json.loads((former / "config.json").read_text()) | {"settings_version": 12}
    del settings["blend"]["holdout_by"]
    (former / "config.json").write_text(json.dumps(settings))

    def unit(recipe, out, **options):
        return resolve_settings(recipe, data=data, out=str(out), **options).config.blend.holdout_by

    new = tmp_path / "new"
    assert unit(epic(), new) == "video"
    assert [unit(epic(), former), unit(former, new), unit(epic(), new, init=former)] == ["group"] * 3
    with pytest.raises(gb.InputError, match="holdout_by: group there, video now"):
        gb.fit(data, ChangedRecipe(recipe=epic(), changes={"blend.holdout_by": "video"}), method="naive", out=former)


@pytest.mark.parametrize(
    ("method", "settings", "count"),
    [
        ("online", {"holdout_by": "group"}, "1 group"),
        ("online", {"holdout_share": 1 / 6}, "4 videos"),
        ("online", {"holdout_share": 5 / 24}, ""),
        ("naive", {"holdout_by": "group"}, ""),
    ],
)
def test_an_estimate_on_fewer_than_five_says_how_many_before_the_training(
    data, tmp_path, lines, method, settings, count
):
    gb.fit(data, epic(**settings), method=method, out=tmp_path)
    first_epoch = next(at for at, line in enumerate(lines) if "epoch 1 of 1, holdout" in line)
    said = [line.partition(" of the holdout set")[0] for line in lines[:first_epoch] if "estimated on" in line]
    assert said == [f"The loss weights are estimated on {count}"] * bool(count)


@pytest.mark.slow
def test_so_does_its_dry_run(data, tmp_path, lines):
    gb.fit(data, epic(holdout_by="group"), method="online", out=tmp_path, dry_run=True)
    assert any("estimated on 1 group" in line for line in lines)


@pytest.mark.parametrize(
    ("settings", "retrain", "count", "cannot_choose"),
    [
        ({"holdout_by": "group"}, False, "1 group", True),
        ({"holdout_by": "group"}, True, "1 group", False),
        ({"holdout_share": 1 / 12}, False, "2 videos", False),
        ({}, False, "", False),
    ],
)
def test_so_does_a_search_and_whether_it_can_choose(data, tmp_path, lines, settings, retrain, count, cannot_choose):
    gb.tune(data, epic(**settings), out=tmp_path, num_samples=2, retrain=retrain, dry_run=True)
    said = [line for line in lines if line.startswith("warning: Trials are scored on")]
    assert [f"on {count} of the holdout set" in line for line in said] == [True] * bool(count)
    assert any("trial 0 wins" in line and "leave out --no-retrain" in line for line in said) == cannot_choose
