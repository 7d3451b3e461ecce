from dataclasses import replace

import pytest

from gblend.report.figures import loss_figure, weights_figure
from gblend.report.ogr_figure import ogr_figure
from gblend.results.method_runs import loss_curves
from tests.gblend.report.test_figures import make_run, offline


@pytest.mark.parametrize(("error", "apart"), [(0.01, True), (0.2, False)])
def test_a_difference_between_ogrs_within_their_errors_is_marked(error, apart):
    # ln 3 is 1.10. With an error of 0.01: 0.01/.2 + 0.01/.4 and 0.01/.6 + 0.01/.4, together 0.085; with 0.2: 1.71.
    run = offline(o=(0.2, 0.6, 0.4), g=(0.4, 0.4, 0.5))
    errors = {"overfitting_se": (error,) * 3, "generalization_se": (error,) * 3}
    run = replace(run, estimates=tuple(replace(estimate, **errors) for estimate in run.estimates))
    assert ("may come from the choice of clips" in ogr_figure([run]).caption) != apart


def test_heads_with_the_same_ogr_overfit_equally_fast():
    caption = ogr_figure([offline(o=(0.201, 0.2, 0.4), g=(0.4, 0.4, 0.5))]).caption
    assert "rgb overfits as fast as flow (OGR 0.50 against 0.50" in caption


def test_the_caption_says_how_much_faster_one_modality_overfits_than_another():
    assert "flow overfits 3.0 times faster than rgb (OGR 1.5 against 0.50)" in ogr_figure([offline()]).caption
    assert "Eq. 3" in ogr_figure([offline()]).caption


def test_a_head_whose_held_out_loss_rose_is_named_but_not_compared():
    caption = ogr_figure([offline(g=(0.4, -0.1, 0.5))]).caption
    assert caption.endswith("the holdout loss of flow did not fall.")
    assert "faster" not in caption


def test_the_caption_has_the_widest_and_the_narrowest_gap():
    runs = [make_run(f"uni:{head}", heads=(head,)) for head in ("rgb", "flow")]
    curves = {head: loss_curves([run])[head] for head, run in zip(("rgb", "flow"), runs, strict=True)}
    caption = loss_figure(runs).caption
    assert f"widest for flow ({curves['flow'].gap:.2f} nats after 12 epochs" in caption
    assert f"lowest after epoch {curves['flow'].best_epoch}" in caption
    assert f"narrowest for rgb ({curves['rgb'].gap:.2f})" in caption


def test_the_first_warning_is_quoted_and_the_others_are_counted():
    run = offline()
    warned = replace(run, estimates=tuple(replace(e, warnings=("V is small",)) for e in (*run.estimates,) * 3))
    assert "Caution: V is small (and 2 similar warnings)." in weights_figure([warned]).caption
    assert "Caution" not in weights_figure([run]).caption


def test_a_warning_about_one_of_several_seeds_names_it():
    second = offline(1)
    warned = replace(second, estimates=tuple(replace(e, warnings=("the weights are equal",)) for e in second.estimates))
    assert "Caution: seed 1: the weights are equal." in weights_figure([offline(0), warned]).caption


def test_a_single_rule_is_named_and_several_are_left_to_the_table():
    assert "O = 0: flow" in weights_figure([offline(reason="O = 0: flow")]).caption
    several = [offline(reason="O = 0: flow"), offline(1, reason="O = 0: rgb")]
    assert "the table of G and O lists them" in weights_figure(several).caption
    assert "O = 0" not in weights_figure(several).caption
    assert "gives the largest weight to rgb (0.60)" in weights_figure([offline()]).caption


def test_of_equal_weights_none_is_the_largest():
    run = offline()
    run = replace(run, estimates=tuple(replace(each, weights=(1 / 3,) * 3) for each in run.estimates))
    assert "gives all heads the same weight (0.33)" in weights_figure([run]).caption
