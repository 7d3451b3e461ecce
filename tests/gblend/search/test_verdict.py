"""The final comparison of a search: its rows, and what it concludes from given scores."""

import re
from dataclasses import replace

import pytest

from gblend.recipes import paper_r3d50, small_cpu
from gblend.results.table_columns import comparison_columns, table_to_text
from gblend.schemas.run import PredictionScores
from gblend.search.final_comparison import first_equal_rows, winner_and_baselines
from gblend.search.trial_callback import trial_text
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_results import Trial, TrialEpoch
from gblend.search.verdict import compare_rows, verdict
from gblend.search.winner import select
from gblend.storage.documents import to_json, write_json
from tests.support.predicting_runs import write_clips, write_predictions
from tests.support.synthetic import estimate, result, score, write_lines

PAPER = "online (10, 5)"
LOW, HIGH, UNSTABLE = (0.60, 0.66, 0.63, 0.58, 0.68), (0.72, 0.77, 0.76, 0.70, 0.80), (0.1, 0.9, 0.2, 0.8, 0.5)


def final(tmp_path, rows, *, rgb=0.0, clips=200):
    """Compare runs with these scores of the fused head. The head of rgb, and the stack, lead by a margin.

    None: only the stack has 0.8.
    """
    directories = {}
    config = replace(small_cpu(), predict_by="fused").to_json() | {"data": write_clips(tmp_path / "data")}
    for row, values in ({"found": LOW, "unsearched": LOW, PAPER: LOW, "equal": LOW} | rows).items():
        directories[row] = [f"{tmp_path}/{row}/{seed}" for seed in range(5)]
        for seed, (directory, fused) in enumerate(zip(directories[row], values, strict=True)):
            predictions = PredictionScores(
                scores={split: {"stack": score((fused or 0.8) + rgb)} for split in ("val", "test")},
                ranking=("rgb", "fused") if fused else ("rgb",),
                stack_weights={"rgb": 1.0, "fused": 0.0},
                stack_clips=60,
            )
            run = result("online", seed, {"rgb": (fused or 0.8) + rgb, "fused": fused or 0.1})
            scores = {head: replace(each, count=clips) for head, each in run.scores["test"].items()}
            run = replace(run, scores={"val": scores, "test": scores})
            write_json(f"{directory}/result.json", to_json(replace(run, predictions=predictions)))
            write_json(f"{directory}/config.json", config)
            write_predictions(directory, run)
    return compare_rows(directories)


@pytest.mark.parametrize(
    ("found", "unsearched", "start"),
    [
        (HIGH, LOW, "beats no search: 0.750"),
        (LOW, HIGH, "scores clearly below the settings that it began with: 0.630"),
        (UNSTABLE, LOW, "does not clearly"),
    ],
)
@pytest.mark.guarantee("search-control")
def test_the_verdict_is_about_no_search_first(tmp_path, found, unsearched, start):
    assert final(tmp_path, {"found": found, "unsearched": unsearched}).headline.startswith(f"The search {start}")


@pytest.mark.parametrize(
    ("found", "unsearched", "is_advised"),
    [(LOW, HIGH, True), (UNSTABLE, LOW, True), (LOW, UNSTABLE, False), (HIGH, LOW, False)],
)
def test_a_winner_below_no_search_comes_with_the_flag_to_train_instead(tmp_path, found, unsearched, is_advised):
    headline = final(tmp_path, {"found": found, "unsearched": unsearched}).headline
    assert headline.endswith("give --method online instead of --schedule.") == is_advised


@pytest.mark.parametrize(
    ("accuracy", "clips", "start"),
    [(0.2, 20, "is no better"), (0.3, 200, "is no better"), (0.3, 20, "may be no better"), (0.4, 200, "")],
)
def test_a_winner_that_a_lucky_guess_reaches_is_not_passed_off_as_a_model(tmp_path, accuracy, clips, start):
    """Four classes are equally frequent."""
    facts = final(tmp_path, {"found": [accuracy] * 5}, clips=clips).facts
    expected = [f"The winner {start} than guessing, which scores 0.250"] if start else []
    assert [fact.partition("0.250")[0] + "0.250" for fact in facts if "guessing" in fact] == expected


def test_the_verdict_counts_the_runs_whose_weights_are_mostly_chance(tmp_path):
    steady = estimate(["rgb", "fused"], [0.1, 0.1], [0.5, 0.5], [0.5, 0.5])
    for seed in range(5):
        write_lines(f"{tmp_path}/found/{seed}/weights.jsonl", [replace(steady, weights_moved=0.1 * seed)])
    (fact,) = [fact for fact in final(tmp_path, {}).facts if "mostly chance" in fact]
    assert fact.startswith("In 2 of 5 runs with estimates (found), ")


def test_an_unstable_third_row_hides_no_difference(tmp_path):
    compared = final(tmp_path, {"found": HIGH, PAPER: UNSTABLE})
    assert re.fullmatch(r"Against equal weights: \+0.120 ± 0.0\d\d, more than chance explains.", compared.facts[1])
    assert "may be chance" in compared.facts[0]


def test_a_clearly_better_predictor_or_modality_is_named_and_a_slightly_better_one_is_not(tmp_path):
    assert final(tmp_path, {}, rgb=0.01).facts[2:] == ()
    facts = final(tmp_path, {"recipe": LOW}, rgb=0.2).facts[2:]
    assert tuple(fact.partition(" ± ")[0] for fact in facts) == (
        "The winner is clearly better with --predict-by stack: +0.200",
        "The winner's head of rgb alone is clearly better: +0.200",
        "Without a search, --method equal --predict-by stack is clearly better than the winner: +0.200",
    )


def test_a_mean_over_two_predictors_is_declared_and_does_not_stand_under_fused(tmp_path):
    (table,) = final(tmp_path, {PAPER: (0.5, 0.5, 0.5, None, None)}).tables
    at = table.rows.index(table.row(PAPER))
    cells = {column.title: column.cells[at].text for column in comparison_columns(table)["heads"]}
    assert (cells["fused"], cells["fused or stack"]) == ("", "0.620")
    assert table_to_text(table).count("averages two predictors: it is scored by stack in 2 of 5 runs") == 1
    assert list(table.to_json()["rows"][at]["stacked_seeds"]) == [3, 4]


def test_equal_rows_train_once():
    def trained(recipe, method, **blend):
        winner = TrialConfig(method=method, settings={f"blend.{name}": value for name, value in blend.items()})
        return set(first_equal_rows(winner_and_baselines(winner, recipe), recipe).values())

    assert trained(paper_r3d50(), "online") == {"found", "equal"}
    assert trained(paper_r3d50(), "online", next_epochs=4) == {"found", "unsearched", "equal"}
    assert trained(small_cpu(), "online") == {"found", PAPER, "equal"}
    assert trained(small_cpu(), "equal") == {"found", "unsearched", PAPER}


def test_readers_see_one_row_for_each_set_of_runs_and_the_winner_first(tmp_path):
    final(tmp_path, {"found": HIGH})
    trained = {"equal": "found", "found": "found", "unsearched": "unsearched", PAPER: PAPER, "recipe": "unsearched"}
    compared = compare_rows({row: [f"{tmp_path}/{by}/{seed}" for seed in range(5)] for row, by in trained.items()})
    (table,) = compared.labelled_tables
    assert [row.method for row in table.rows[:2]] == ["found (winner) = equal", "unsearched = recipe"]
    assert [table.score(row) for row in table.rows] == pytest.approx([0.75, 0.63, 0.63])
    assert "equal" not in table.rows[0].differences
    assert {row.method for row in compared.tables[0].rows} == set(trained), "programs read the rows by name"


def test_the_line_of_a_trial_and_the_verdict_have_the_drawn_values():
    reached = (TrialEpoch(epoch=2, super_epoch=1, value=0.5, branch_epochs=2.0, seconds=1.0),)
    drawn = {"point": {"method": "equal", "mixup": 0.1234}, "trial_config": TrialConfig(method="equal")}
    trial = Trial(number=3, seed=0, state="finished", metric="accuracy", reached=reached, **drawn)
    assert trial_text(trial).endswith("(mixup 0.1234)")
    assert trial_text(replace(trial, state="failed", reason="no memory", reached=())).endswith("memory (mixup 0.1234)")
    (best, _) = verdict(select([trial], None, starts_from_recipe=False), None)
    assert best == "Trial 3 is best: equal with mixup 0.1234, 0.500 accuracy on val."
