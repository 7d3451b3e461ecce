from dataclasses import replace

import pytest

from gblend.results.comparison_table import comparison_table
from gblend.results.predictor_scores import left_without, predictor_rows
from gblend.results.table_columns import predictor_columns
from gblend.schemas.run import PredictionScores
from tests.support.synthetic import result, score


def with_predictors(run, **accuracies):
    scores = {split: {name.replace("_", "-"): score(a) for name, a in accuracies.items()} for split in ("val", "test")}
    predictions = PredictionScores(
        scores=scores, ranking=("fused", "rgb"), stack_weights={"fused": 1.0}, stack_clips=60
    )
    return replace(run, predictions=predictions)


RESULTS = [
    result("uni:rgb", 0, {"rgb": 0.40}),
    result("uni:rgb", 1, {"rgb": 0.50}),
    result("naive", 0, {"fused": 0.45}),
    with_predictors(result("equal", 1, {"rgb": 0.3, "fused": 0.52}), fused=0.52, mean=0.58, stack=0.60, best_head=0.52),
    with_predictors(result("equal", 0, {"rgb": 0.3, "fused": 0.50}), fused=0.50, mean=0.54, stack=0.52, best_head=0.50),
    with_predictors(result("online", 0, {"rgb": 0.3, "fused": 0.50}), fused=0.50, refit=0.55, mean=0.51, stack=0.53),
]


def rows():
    return predictor_rows(RESULTS, comparison_table(RESULTS))


def test_methods_with_several_heads_have_a_row_and_seeds_are_in_order():
    assert [(row.method, row.seeds) for row in rows()] == [("equal", (0, 1)), ("online", (0,))]


def test_a_predictor_has_the_mean_and_the_standard_deviation_of_its_seeds():
    stack = rows()[0].scores["stack"]
    assert stack.values == (0.52, 0.60)
    assert stack.mean == pytest.approx(0.56)
    assert stack.sd == pytest.approx(0.08 / 2**0.5)


def test_differences_are_from_the_best_single_modality_with_the_same_seed():
    over = rows()[0].over_best_single["stack"]
    assert over.values == pytest.approx((0.52 - 0.40, 0.60 - 0.50))
    assert rows()[1].over_best_single["refit"].values == pytest.approx((0.15,))


def test_there_is_no_difference_from_a_run_that_was_scored_on_other_clips():
    fewer = [replace(r, scores={s: {"rgb": score(0.4, count=150)} for s in ("val", "test")}) for r in RESULTS[:2]]
    results = [*fewer, *RESULTS[2:]]
    assert all(not row.over_best_single for row in predictor_rows(results, comparison_table(results)))


def test_columns_without_values_are_left_out():
    cells = {column.title: str(column.cells[0]) for column in predictor_columns(rows()[:1])}
    assert list(cells)[:4] == ["fused", "best-head", "mean", "stack"]
    assert list(cells.values())[:4] == ["0.510 (SD 0.014)", "0.510 (SD 0.014)", "0.560 (SD 0.028)", "0.560 (SD 0.057)"]
    assert cells["stack vs best single"] == "+0.110 (SD 0.014)"


def test_methods_with_one_head_have_no_row():
    assert predictor_rows(RESULTS[:3], comparison_table(RESULTS[:3])) == ()


def test_what_is_left_without_a_modality_is_the_mean_over_seeds_by_the_main_predictor():
    runs = [
        replace(
            with_predictors(result("equal", seed, {"rgb": 0.3, "pose": 0.4, "fused": 0.5}), stack=0.6),
            predict_by="stack",
            without={
                "rgb": {"test": {"stack": score(0.4 + seed / 10), "mean": score(0.9)}},
                "pose": {"test": {"stack": score(0.3)}},
            },
        )
        for seed in (0, 1)
    ]
    table = comparison_table(runs)
    logged = "Without frames (rgb), equal weights reach 0.450 accuracy and without pose 0.300."
    assert left_without(runs, table, "equal").startswith(
        f"{logged} If clips may lack one, try `gblend train --modality"
    )
    near = [replace(run, without={"rgb": {"test": {"stack": score(0.55)}}}) for run in runs]
    assert left_without(near, table, "equal") == "Without frames (rgb), equal weights reach 0.550 accuracy."
    fused = [replace(run, predict_by="fused") for run in runs]
    assert "only for clips that have all modalities" in left_without(fused, comparison_table(fused), "equal")
    assert left_without(RESULTS, table, "equal") == ""
    assert left_without(runs, table, "equal", modality_dropout=0.3) == logged


def test_what_is_left_without_a_modality_is_not_said_of_a_part_of_the_clips():
    easier, all_clips = {"test": {"fused": score(0.95, count=70)}}, {"test": {"fused": score(0.45)}}
    run = replace(result("equal", 0, {"fused": 0.5}), without={"watch": easier, "phone": all_clips})
    table = comparison_table([run])
    assert left_without([run], table, "equal") == "Without phone, equal weights reach 0.450 accuracy."
    assert left_without([replace(run, without={"watch": easier})], table, "equal") == ""
