import dataclasses
import json
import math
import statistics
from pathlib import Path

import pytest

from gblend.results import comparison_table as tables
from gblend.results.noise import Spread
from gblend.results.table_columns import table_to_text
from gblend.runs.finished_runs import read_run, read_runs, unfinished_runs
from gblend.schemas.run import PredictionScores
from gblend.scoring.compared_by import with_predictor
from gblend.storage.documents import to_json, write_json
from tests.support.synthetic import estimate, history, result, score, write_run


def both_seeds(method: str, *tests: dict[str, float], **kwargs):
    return [result(method, seed, test, **kwargs) for seed, test in enumerate(tests)]


RESULTS = [
    *both_seeds("online", {"rgb": 0.40, "logmel": 0.30, "fused": 0.52}, {"rgb": 0.42, "logmel": 0.32, "fused": 0.56}),
    *both_seeds("naive", {"fused": 0.50}, {"fused": 0.48}),
    *both_seeds("uni:logmel", {"logmel": 0.55}, {"logmel": 0.55}, val={"logmel": 0.40}),
    *both_seeds("uni:rgb", {"rgb": 0.45}, {"rgb": 0.47}, val={"rgb": 0.46}),
    *both_seeds("equal", {"fused": 0.51}, {"fused": 0.57}, branch_epochs=12.0, seconds=40.0),
]


def test_rows_and_columns_have_a_fixed_order():
    table = tables.comparison_table(RESULTS)
    assert [row.method for row in table.rows] == ["uni:rgb", "uni:logmel", "naive", "equal", "online"]
    assert table.heads == ("rgb", "logmel", "fused")
    assert [row.primary for row in table.rows] == ["rgb", "logmel", "fused", "fused", "fused"]


def test_mean_and_sample_sd_per_head_are_those_of_the_statistics_module():
    row = tables.comparison_table(RESULTS).row("online")
    assert row is not None
    for head, values in {"rgb": [0.40, 0.42], "logmel": [0.30, 0.32], "fused": [0.52, 0.56]}.items():
        assert row.test[head].mean == pytest.approx(statistics.fmean(values))
        assert row.test[head].sd == pytest.approx(statistics.stdev(values))


def scored_by_stack(method: str, fused: tuple[float, ...], stack: tuple[float, ...]):
    """Runs that are scored by the stack of their heads, with the same scores on val and test."""
    runs = both_seeds(method, *({"rgb": 0.1, "fused": value} for value in fused))
    return [
        dataclasses.replace(
            run,
            predict_by="stack",
            predictions=PredictionScores(
                scores={split: {"fused": score(one), "stack": score(other)} for split in ("val", "test")},
                ranking=("fused", "rgb"),
                stack_weights={"rgb": 0.5, "fused": 0.5},
                stack_clips=60,
            ),
        )
        for run, one, other in zip(runs, fused, stack, strict=True)
    ]


def test_networks_with_several_heads_have_a_primary_score_and_differences_of_the_fused_head():
    runs = [
        *both_seeds("uni:rgb", {"rgb": 0.50}, {"rgb": 0.52}),
        *both_seeds("naive", {"fused": 0.40}, {"fused": 0.42}),
        *scored_by_stack("equal", (0.30, 0.32), (0.60, 0.66)),
    ]
    table = tables.comparison_table(runs)
    row = table.row("equal")
    assert row is not None
    assert table.heads == ("rgb", "fused", "stack")
    assert row.primary == "stack"
    assert row.test["stack"].values == (0.60, 0.66)
    assert row.test["fused"].values == (0.30, 0.32)
    assert row.differences["best single"].values == pytest.approx((-0.20, -0.20))
    assert row.differences["naive"].values == pytest.approx((-0.10, -0.10))


@pytest.mark.parametrize("untrained", [0, 1])
def test_a_run_without_a_trained_fused_head_counts_by_its_stack(untrained):
    runs = scored_by_stack("offline", (0.5, 0.5), (0.7, 0.7))
    runs = [dataclasses.replace(run, predict_by="fused") for run in runs]
    assert runs[untrained].predictions is not None
    without_fused = dataclasses.replace(runs[untrained].predictions, ranking=("rgb",))
    runs[untrained] = dataclasses.replace(runs[untrained], predictions=without_fused)
    row = tables.comparison_table(runs).rows[0]
    expected = (0.7, 0.5) if untrained == 0 else (0.5, 0.7)
    assert (row.primary, row.test["fused"].values, row.val["fused"].values) == ("fused", expected, expected)
    assert list(row.test) == ["rgb", "fused"]


def test_runs_with_different_predictors_are_refused_until_one_is_chosen():
    runs = [*scored_by_stack("equal", (0.3,), (0.6,)), result("online", 0, {"rgb": 0.1, "fused": 0.4})]
    with pytest.raises(ValueError, match=r"different predictors \(fused, stack\); choose one with --predict-by"):
        tables.comparison_table(runs)
    row = tables.comparison_table([with_predictor(run, "fused") for run in runs]).row("equal")
    assert row is not None
    assert (row.primary, row.test["fused"].values) == ("fused", (0.3,))


def test_differences_are_paired_by_seed():
    row = tables.comparison_table(RESULTS).row("online")
    assert row is not None
    naive, equal = row.differences["naive"], row.differences["equal"]
    assert naive.values == pytest.approx((0.02, 0.08))
    assert naive.mean == pytest.approx(0.05)
    assert naive.sd == pytest.approx(0.06 / math.sqrt(2))
    assert equal.values == pytest.approx((0.01, -0.01))
    assert equal.mean == pytest.approx(0.0)


def test_the_best_single_modality_is_the_best_on_val():
    table = tables.comparison_table(RESULTS)
    assert table.best_single == "uni:rgb"  # On test, logmel is better.
    row = table.row("naive")
    assert row is not None
    assert row.differences["best single"].against == "uni:rgb"
    assert row.differences["best single"].values == pytest.approx((0.05, 0.01))


def test_a_method_is_not_compared_with_itself():
    table = tables.comparison_table(RESULTS)
    assert {row.method: tuple(row.differences) for row in table.rows} == {
        "uni:rgb": ("naive", "equal"),
        "uni:logmel": ("naive", "equal", "best single"),
        "naive": ("equal", "best single"),
        "equal": ("naive", "best single"),
        "online": ("naive", "equal", "best single"),
    }


def test_only_common_seeds_are_paired_whatever_the_order_of_the_runs():
    runs = [
        result("naive", 3, {"fused": 0.5}),
        result("online", 1, {"fused": 0.9}),
        result("online", 3, {"fused": 0.6}),
    ]
    row = tables.comparison_table(runs).row("online")
    assert row is not None
    assert row.seeds == (1, 3)
    assert row.differences["naive"].seeds == (3,)
    assert row.differences["naive"].values == pytest.approx((0.1,))
    assert row.differences["naive"].sd is None


def test_one_seed_has_no_sd_and_no_seed_noise():
    table = tables.comparison_table([result("naive", 0, {"fused": 0.5})])
    assert table.rows[0].test["fused"] == Spread(values=(0.5,), mean=0.5, sd=None)
    assert table.to_json()["noise_95"] is None
    assert table.best_single is None
    assert "SD" not in table_to_text(table).splitlines()[2]


def test_cost_is_the_mean_over_seeds():
    runs = [
        result("offline", 0, {"fused": 0.5}, branch_epochs=60.0, borrowed_epochs=48.0, seconds=10.0),
        result("offline", 1, {"fused": 0.5}, branch_epochs=62.0, borrowed_epochs=48.0, seconds=20.0),
    ]
    row = tables.comparison_table(runs).rows[0]
    assert (row.branch_epochs, row.borrowed_epochs, row.seconds) == (61.0, 48.0, 15.0)


def test_two_runs_of_one_method_and_seed_are_refused():
    with pytest.raises(ValueError, match="two runs of 'naive' have seed 0"):
        tables.comparison_table([result("naive", 0, {"fused": 0.5})] * 2)


def test_no_runs_are_refused():
    with pytest.raises(ValueError, match="no run to compare"):
        tables.comparison_table([])


def test_without_a_test_split_the_validation_split_is_compared_and_named():
    run = result("naive", 0, {"fused": 0.5})
    val_only = type(run)(**{**{f: getattr(run, f) for f in run.__slots__}, "scores": {"val": {"fused": score(0.4)}}})
    table = tables.comparison_table([val_only])
    assert table.split == "val"
    assert "0.400" in table_to_text(table)
    assert table_to_text(table).splitlines()[0].split() == ["method", "predictor", "val", "accuracy", "cost"]


def test_folds_without_a_clip_for_all_tasks_are_left_out_if_others_have_some():
    def fold(seed: int, metric: str, value: float):
        heads = ("verb/fused", "noun/fused")
        scores = {**{name: score(value, count=50) for name in heads}, "fused": score(value, count=50)}
        scores["fused"] = dataclasses.replace(scores["fused"], metrics={metric: value})
        run = result("naive", seed, {"fused": value})
        return dataclasses.replace(run, heads=heads, scores={"test": scores}, fold=f"f={seed}")

    both, apart = fold(0, "accuracy", 0.5), fold(1, "mean", 0.9)
    table = tables.comparison_table([both, apart])
    assert (table.metric, table.score(table.rows[0]), table.label().clips_text) == (
        "accuracy",
        0.5,
        "50 test clips in one fold",
    )
    table = tables.comparison_table([apart])
    assert (table.metric, table.score(table.rows[0])) == ("mean", 0.9)


def test_table_json_is_strict_json_with_the_same_numbers():
    table = tables.comparison_table([*RESULTS, result("fixed", 0, {"fused": math.nan})])
    values = json.loads(json.dumps(table.to_json(), allow_nan=False))
    online = next(row for row in values["rows"] if row["method"] == "online")
    assert online["test"]["fused"]["mean"] == pytest.approx(0.54)
    assert next(row for row in values["rows"] if row["method"] == "fixed")["test"]["fused"]["mean"] is None


def test_a_run_directory_reads_back_what_was_written(tmp_path: Path):
    run = result("offline", 1, {"rgb": 0.4, "fused": 0.5})
    records = history(("rgb", "fused"), {"rgb": 0.3, "fused": 0.7})
    estimates = [estimate(("rgb", "fused"), (0.2, 0.0), (0.4, 0.0), (1.0, 0.0), reason="G = 0")]
    write_run(tmp_path / "offline-1", run, records, estimates, {"method": "offline", "optim": {"lr": 0.01}})
    loaded = read_run(str(tmp_path / "offline-1"))
    assert (loaded.name, loaded.result, loaded.history) == ("offline-1", run, records)
    assert loaded.config["optim"]["lr"] == 0.01
    assert loaded.estimates[0].ogr[0] == 0.5
    assert math.isnan(loaded.estimates[0].ogr[1])


def test_a_comparison_directory_gives_its_runs_by_name_and_names_the_unfinished(tmp_path: Path):
    write_run(tmp_path / "runs" / "naive-1", result("naive", 1, {"fused": 0.5}))
    write_run(tmp_path / "runs" / "naive-0", result("naive", 0, {"fused": 0.5}))
    write_json(str(tmp_path / "runs" / "online-0" / "config.json"), {})
    assert [run.name for run in read_runs(str(tmp_path))] == ["naive-0", "naive-1"]
    assert unfinished_runs(str(tmp_path)) == ("online-0",)


def test_missing_and_foreign_files_are_one_clear_line(tmp_path: Path):
    write_json(str(tmp_path / "old" / "result.json"), {"method": "naive"})
    (tmp_path / "empty").mkdir()
    (tmp_path / "none" / "runs").mkdir(parents=True)
    write_json(str(tmp_path / "cut" / "result.json"), to_json(result("naive", 0, {"fused": 0.5})))
    (tmp_path / "cut" / "history.jsonl").write_text('{"epoch": 0, "tra')
    for name, message in {
        "absent": "does not exist",
        "empty": "holds no result.json",
        "old": "not written by this version",
        "none": "no finished run",
        "cut": "not written by this version",
    }.items():
        with pytest.raises(ValueError, match=message) as caught:
            read_runs(str(tmp_path / name))
        assert str(tmp_path / name) in str(caught.value)
        assert "\n" not in str(caught.value)
