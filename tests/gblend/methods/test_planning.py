"""Methods are checked against the settings that they read, and their runs come in the right order."""

import pytest

from gblend.config import BlendConfig, ModelConfig
from gblend.methods import RunSpec, all_methods, check_methods, find_method, needed_runs, with_needed_runs
from gblend.recipes import RECIPES
from gblend.schemas.heads import tasks_by_key
from tests.support.tiny import EVENT, MODALITIES, NOUN, VERB, tiny_config

PAIR = ("rgb", "logmel")


@pytest.mark.parametrize("method", ["uni:audio", "bogus"])
def test_an_unknown_method_names_the_allowed_ones(method):
    with pytest.raises(ValueError, match=rf"unknown method '{method}'; allowed here: uni:rgb, uni:logmel, naive, "):
        check_methods(["naive", method], PAIR, tiny_config())


def test_fixed_weights_must_fit_the_heads():
    config = tiny_config(blend=BlendConfig(fixed_weights=(0.5, 0.5)))
    with pytest.raises(ValueError, match=r"one non-negative number for each of rgb, flow, logmel and the fused head"):
        check_methods(["fixed"], MODALITIES, config)


@pytest.mark.parametrize(
    ("setting", "reader"),
    [
        ({"fixed_weights": (0.2, 0.3, 0.5)}, "fixed"),
        ({"probe_epochs": 2}, "online"),
        ({"probe_fraction": 0.5}, "online"),
        ({"probes": "sequential"}, "online"),
        ({"reuse": "offline"}, "online"),
        ({"ogm_alpha": 0.9}, "ogm-ge"),
        ({"smoothing": 0.5}, "tracked"),
        ({"measure": "accuracy"}, "offline"),
        ({"shrinkage": 0.5}, "tracked"),
    ],
)
def test_a_setting_that_no_method_of_the_comparison_reads_is_refused(setting, reader):
    config = tiny_config(blend=BlendConfig(first_epochs=2, **setting))
    (name,) = setting
    with pytest.raises(ValueError, match=rf"blend\.{name} is read by .*{reader}.* only, not by naive, equal; leave"):
        check_methods(["naive", "equal"], PAIR, config)
    check_methods(["naive", reader], PAIR, config)


def test_modality_dropout_needs_a_fused_head():
    config = tiny_config(modality_dropout=0.3)
    with pytest.raises(ValueError, match="modality_dropout is for the fused head, which uni:rgb lack"):
        check_methods(["uni:rgb"], PAIR, config)
    check_methods(["uni:rgb", "naive"], PAIR, config)


@pytest.mark.parametrize(("method", "blend"), [("early-stop", {}), ("online", {"staleness": 1})])
def test_patience_is_refused_where_it_says_nothing_or_wastes_probes(method, blend):
    config = tiny_config(patience=2, blend=BlendConfig(first_epochs=2, **blend))
    with pytest.raises(ValueError, match=r"with.* patience.*; leave one of them out"):
        check_methods([method], PAIR, config)


def test_tracked_is_refused_if_no_epoch_follows_its_first_super_epoch():
    config = tiny_config(epochs=2, blend=BlendConfig(first_epochs=2))
    with pytest.raises(ValueError, match=r"tracked needs an epoch after its first super-epoch, got 2 epochs and .* 2"):
        check_methods(["tracked"], PAIR, config)


def test_every_method_is_accepted_for_the_modalities_it_is_listed_for():
    config = tiny_config(blend=BlendConfig(first_epochs=2, fixed_weights=(0.2, 0.3, 0.5)))
    check_methods(
        all_methods(("pose", "touch")), ("pose", "touch"), config.with_settings({"model.tensor_encoder": "mlp"})
    )


@pytest.mark.parametrize("recipe", sorted(RECIPES))
@pytest.mark.parametrize("method", sorted({*all_methods(MODALITIES)} - {"fixed", "tracked", "linear", "linear+equal"}))
def test_every_recipe_can_run_every_method_by_itself(recipe, method):
    check_methods([method], MODALITIES, RECIPES[recipe]())


def test_one_modality_is_trained_alone_and_cannot_be_blended():
    check_methods(["uni:rgb"], ("rgb",), tiny_config())
    with pytest.raises(
        ValueError, match="method naive joins modalities, and there is only rgb; train it alone with uni:rg"
    ):
        check_methods(["uni:rgb", "naive"], ("rgb",), tiny_config())


@pytest.mark.parametrize(("tasks", "measure_by"), [((EVENT,), "accuracy"), ((VERB, NOUN), "f1")])
def test_a_metric_of_one_label_per_clip_needs_such_a_task(tasks, measure_by):
    with pytest.raises(ValueError, match=f"measure_by {measure_by} needs a single task with one label per clip"):
        check_methods(["naive"], ("rgb", "flow"), tiny_config(measure_by=measure_by), tasks_by_key(tasks))


def test_needed_runs_come_before_the_run_that_reads_them_and_only_once():
    chosen = [RunSpec(method=m, seed=0) for m in ("offline", "naive", "uni:rgb", "pretrain")]
    runs = with_needed_runs(chosen, PAIR, tiny_config())
    assert [run.method for run in runs] == ["uni:rgb", "uni:logmel", "naive", "offline", "pretrain"]


@pytest.mark.parametrize(("reuse", "needed"), [("none", []), ("offline", ["uni:rgb", "uni:logmel", "naive"])])
def test_online_needs_the_full_length_probes_only_when_it_reuses_them(reuse, needed):
    config = tiny_config(blend=BlendConfig(reuse=reuse))
    runs = needed_runs(RunSpec(method="online", seed=3), PAIR, config)
    assert list(runs.values()) == [RunSpec(method=method, seed=3) for method in needed]


@pytest.mark.parametrize(("given", "used"), [(0.0, 0.5), (0.3, 0.3)])
def test_the_dropout_baseline_drops_half_unless_the_configuration_says_how_much(given, used):
    config = tiny_config(model=ModelConfig(fused_dropout=given))
    assert find_method("dropout").configure(config).model.fused_dropout == used
    assert find_method("naive").configure(config) == config
