"""Whose settings get a warning if they have no effect, and in which jobs."""

import pytest

import gblend as gb
from gblend.networks.fusion import Concat
from gblend.recipes import features, small_cpu
from tests.support.setting_setups import write_features, write_media

pytestmark = pytest.mark.in_process


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("features"), splits={"train": 48, "val": 24, "test": 6})


@pytest.fixture(scope="module")
def media(tmp_path_factory):
    return write_media(tmp_path_factory.mktemp("media"))


@pytest.fixture
def warnings(lines, tmp_path, monkeypatch):
    """Returns the warnings of a comparison about unused settings. It ends before its first run."""

    def stop(*_, **__):
        raise KeyboardInterrupt

    def compare(data, config, *methods, **options):
        lines.clear()
        with pytest.raises(KeyboardInterrupt):
            gb.compare(data, config, methods=methods, seeds=[0], out=tmp_path, **options)
        return [line.removeprefix("warning: ") for line in lines if "no effect" in line or "does not use" in line]

    monkeypatch.setattr("gblend.api.training.train_plans", stop)
    return compare


def test_the_settings_of_a_built_in_recipe_and_of_a_schedule_get_none(data, warnings):
    schedule = gb.TrialConfig(method="online", settings={"blend.first_epochs": 2, "blend.shrinkage": 0.5})
    assert not warnings(data, small_cpu(), "naive")
    assert not warnings(data, features(), "naive", schedule=schedule)


def test_flags_and_a_custom_recipe_get_one_line_for_each_reason(data, warnings):
    config = features().with_settings({"input.flip": "horizontal", "input.crop_px": 20, "model.fused_hidden": 8})
    expected = [
        "--input.crop-px and --input.flip have no effect without the modality rgb or flow",
        "--model.fused-hidden has no effect in a linear head; add --model.fused-layers 2",
    ]
    assert warnings(data, config, "equal") == warnings(data, lambda: config, "equal") == expected


def test_one_run_that_uses_a_setting_is_enough_even_if_another_only_builds_on_it(media, warnings):
    model = {"audio_width": 4, "fused_layers": 3}
    config = small_cpu().with_settings({"modalities": ["rgb", "logmel"], "input.scale_px": 24, "input.crop_px": 16})
    config = config.with_settings({"model": model, "blend.holdout_share": 0.34})
    audio = "--model.audio-width has no effect without the built-in encoder of logmel"
    fused = "--model.fused-layers has no effect without a fused head"
    assert warnings(media, config, "uni:rgb") == [audio, fused]
    assert warnings(media, config, "ensemble") == [fused]
    assert not warnings(media, config, "ensemble+naive")
    assert not warnings(media, config, "uni:rgb", "naive")


def test_the_settings_in_the_name_of_a_method_count(data, warnings):
    assert warnings(data, features(), "naive", "naive(lmf_rank=2)") == [
        "method naive(model.lmf_rank=2): --model.lmf-rank has no effect without --model.fusion lmf"
    ]
    config = features().with_settings({"model.lmf_rank": 2})
    assert not warnings(data, config, "naive", "naive(fusion='lmf')")
    assert warnings(data, features().with_settings({"epochs": 2}), "naive(epochs=3)") == [
        "--epochs has no effect if every method has its own value"
    ]


class Custom(gb.Method):
    """It could read any field of ``blend``."""


def test_custom_code_may_read_any_setting_of_its_kind(data, warnings):
    config = features().with_settings({"blend.first_epochs": 2, "model.lmf_rank": 2})
    assert not warnings(data, config.with_settings({"model.fusion": f"{__name__}:concatenation"}), Custom)


def concatenation(dims, config):
    return Concat(dims)


def test_milestones_that_a_run_does_not_reach(data, warnings):
    config = features().with_settings({"epochs": 3, "optim": {"schedule": "step", "milestones": (3, 5)}})
    assert warnings(data, config, "equal") == ["--optim.milestones has no effect in a run that ends after epoch 3"]
    assert not warnings(data, config.with_settings({"epochs": 4}), "equal")


def fusions(draw, recipe, heads):
    return gb.TrialConfig(method="equal", settings={"model.fusion": draw.choice("fusion", ["concat", "lmf"])})


def test_a_search_warns_of_what_none_of_its_trials_uses(data, tmp_path, lines):
    config = features().with_settings({"model.lmf_rank": 2, "model.token_layers": 1})
    gb.tune(data, config, out=tmp_path, space=fusions, search="grid", dry_run=True)
    assert [line for line in lines if "no effect" in line] == [
        "warning: --model.token-layers has no effect without --model.fusion tokens"
    ]
