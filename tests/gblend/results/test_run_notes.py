"""The transcript about runs beside their scores, and the names of runs that differ in settings."""

import math
from dataclasses import replace

import pytest

from gblend.config import OptimConfig
from gblend.recipes import small_cpu
from gblend.report.comparison_report import _difference_notes
from gblend.results.comparison import compare_runs
from gblend.results.run_notes import divergence, has_diverged, name_by_settings, notes_on, require_useful
from gblend.results.table_columns import verdict_columns
from gblend.results.text_format import decimal
from gblend.runs.divergence import divergence_note
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.run import PredictionScores
from tests.support.synthetic import history, result, score


def run(
    method: str = "equal", *, seed: int = 0, accuracy: float = 0.5, place: str = "/runs/a", **settings
) -> FinishedRun:
    config = replace(small_cpu(), **settings).to_json() | {"method": method, "seed": seed}
    return FinishedRun(
        name=place.rpartition("/")[2],
        config=config,
        result=result(method, seed, {"rgb": accuracy, "fused": accuracy}),
        history=history(("rgb", "fused"), {"rgb": 1.0, "fused": 0.0}),
        estimates=(),
        directory=place,
    )


def diverged(*heads: str, since: int = 3) -> FinishedRun:
    whole = run(optim=OptimConfig(learning_rate=1e9))
    records = [
        replace(record, train=record.train | {head: score(0.0, math.nan) for head in heads if record.epoch >= since})
        for record in whole.history
    ]
    return replace(whole, history=tuple(records))


def test_losses_that_are_no_numbers_are_named_with_their_epoch_and_the_learning_rate():
    assert divergence(run()) == ""
    assert divergence(diverged("rgb")).startswith("the losses of rgb are not numbers after epoch 3; lower --optim.lea")
    assert "(1e+09)" in divergence(diverged("rgb", "fused"))
    assert [has_diverged(each) for each in (run(), diverged("rgb"), diverged("rgb", "fused"))] == [False, False, True]


def test_a_network_that_diverged_is_neither_scored_nor_asked():
    require_useful(diverged("rgb"))
    with pytest.raises(ValueError, match=r"the model in /runs/a is of no use: the losses of rgb and fused"):
        require_useful(diverged("rgb", "fused"))


def test_a_diverged_run_has_a_dash_for_its_training_clips_and_a_run_without_a_history_nothing():
    runs = [run("naive"), diverged("rgb", "fused"), replace(run("umt"), history=())]
    table = compare_runs(runs).table
    (train,) = (column for column in verdict_columns(table, ()) if column.title == "train")
    cells = {row.method: cell.text for row, cell in zip(table.rows, train.cells, strict=True)}
    assert cells == {"naive": f"{runs[0].history[-1].train['fused'].value:.3f}", "equal": decimal(None), "umt": ""}


def test_a_note_whose_subject_is_its_run_stays_a_sentence_for_several_runs():
    runs = [run(method) for method in ("naive", "equal")]
    notes = [divergence_note(f"{each.result.method}-s0", epoch=at + 1, kept_epoch=None) for at, each in enumerate(runs)]
    noted = [replace(each, result=replace(each.result, notes=(note,))) for each, note in zip(runs, notes, strict=True)]
    assert notes_on(noted[:1])[0] == notes[0]
    assert notes_on(noted)[0] == f"2 runs (naive, equal) have a note like this one: {notes[0]}"


def test_a_run_that_kept_an_epoch_before_its_losses_diverged_is_of_use():
    early = diverged("rgb", "fused", since=5)
    assert not has_diverged(replace(early, result=replace(early.result, kept_epoch=4)))


def test_a_head_that_was_never_trained_predicts_nothing():
    scores = {split: {"fused": score(0.2), "stack": score(0.5)} for split in ("val", "test")}
    predictions = PredictionScores(
        scores=scores, ranking=("rgb",), stack_weights={"rgb": 1.0, "fused": 0.0}, stack_clips=60
    )
    untrained = replace(run(), result=replace(run().result, predictions=predictions))
    assert (untrained.result.predict_by, untrained.result.primary) == ("fused", "stack")
    assert untrained.result.primary_score("test").value == 0.5
    (note,) = notes_on([untrained])
    assert note.endswith(
        "the loss weight of fused was always 0, so no predictor asks this head; stack predicts in place of fused"
    )


def stacked(factors: dict[str, float], *, seed: int = 0, predict_by: str = "stack", **settings) -> FinishedRun:
    plain = run(seed=seed, **settings)
    predictions = PredictionScores(
        scores={}, ranking=("rgb", "fused"), stack_weights={}, stack_factors=factors, stack_clips=60
    )
    return replace(plain, result=replace(plain.result, predictions=predictions, predict_by=predict_by))


def test_the_factors_of_stacks_are_named_beside_their_scores():
    assert notes_on([stacked({"": 0.237})]) == (
        "The heads are overconfident on the holdout clips, so stack multiplies its weights by 0.24.",
    )
    (note,) = notes_on([stacked({"verb": 0.5, "noun": 1.0}), stacked({"verb": 0.3, "noun": 0.2}), stacked({})])
    assert note.startswith("In 2 of 3 runs with a stack, the heads are overconfident")
    assert note.endswith("by 0.20 to 0.50.")


def test_no_factor_is_named_if_it_is_about_one_or_another_predictor_is_scored():
    assert (
        notes_on([stacked({}), stacked({"": 1.0}), stacked({"": 0.999}), stacked({"": 0.2}, predict_by="mean")]) == ()
    )


@pytest.mark.parametrize(
    ("predict_by", "rows"),
    [("stack", {"equal (stack_sum one)", "equal (stack_sum at-most-one)"}), ("fused", {"equal"})],
)
def test_runs_with_the_former_stack_have_their_own_row_only_if_it_scores_them(predict_by, rows):
    runs = [stacked({}, predict_by=predict_by, stack_sum="one"), stacked({"": 0.5}, seed=1, predict_by=predict_by)]
    assert {each.result.method for each in name_by_settings(runs)} == rows


def test_a_report_names_the_rule_of_the_stack_only_if_runs_with_a_stack_differ_in_it():
    (note,) = _difference_notes([stacked({}, stack_sum="one"), stacked({"": 0.5}, seed=1)])
    assert "differ in stack_sum," in note
    assert _difference_notes([run("naive", stack_sum="one"), stacked({"": 0.5})]) == []


def test_a_head_that_was_never_trained_is_named_with_its_task():
    heads = ("verb/rgb", "verb/fused", "noun/rgb", "noun/fused")
    ranking = ("verb/rgb", "verb/fused", "noun/fused")
    predictions = PredictionScores(scores={}, ranking=ranking, stack_weights={}, stack_clips=60)
    untrained = replace(run(), result=replace(run().result, heads=heads, predictions=predictions, scores={}))
    (note,) = notes_on([untrained])
    assert note.endswith("the loss weight of noun/rgb was always 0, so no predictor asks this head")


@pytest.mark.parametrize("seeds", [(0, 0), (0, 1)])
def test_two_learning_rates_are_two_rows(seeds):
    runs = [
        run(seed=seed, accuracy=rate * 10, place=f"/runs/{rate}", optim=OptimConfig(learning_rate=rate))
        for seed, rate in zip(seeds, (0.01, 0.05), strict=True)
    ]
    rows = {row.method: row.test["fused"].mean for row in compare_runs(name_by_settings(runs)).table.rows}
    assert rows == {"equal (optim.learning_rate 0.01)": 0.1, "equal (optim.learning_rate 0.05)": 0.5}


def test_runs_on_two_datasets_are_two_rows_unless_one_was_moved():
    def on(data: str, fingerprint: str, seed: int) -> FinishedRun:
        trained = run(seed=seed, place=f"{data}/run-{seed}")
        return replace(trained, config=trained.config | {"data": data, "data_fingerprint": fingerprint})

    def names(*runs: FinishedRun) -> set[str]:
        return {each.result.method for each in name_by_settings(runs)}

    assert names(on("/a", "1", 0), on("/b", "2", 1)) == {"equal (data a)", "equal (data b)"}
    assert names(on("/a/data", "1", 0), on("/b/data", "2", 1)) == {"equal (data /a/data)", "equal (data /b/data)"}
    seeds_on_both = [on(data, data, seed) for data in ("/a", "/b") for seed in (0, 1)]
    assert names(*seeds_on_both) == {"equal (data a)", "equal (data b)"}
    assert names(on("/a", "1", 0), on("/b", "1", 1)) == names(on("/a", "1", 0), on("/a", "2", 1)) == {"equal"}


def test_only_settings_that_a_method_reads_set_its_runs_apart():
    blend = replace(small_cpu().blend, shrinkage=0.5, probe_epochs=1)
    runs = [
        run(method, seed=seed, **({"blend": blend} if seed else {}))
        for method in ("equal", "online")
        for seed in (0, 1)
    ]
    names = {each.result.method for each in name_by_settings(runs)}
    assert names == {
        "equal",
        "online (blend.shrinkage noise, blend.probe_epochs 0)",
        "online (blend.shrinkage 0.5, blend.probe_epochs 1)",
    }


def test_repeated_runs_are_named_by_their_directories():
    runs = [run(place="/runs/monday"), run(place="/runs/friday")]
    assert {each.result.method for each in name_by_settings(runs)} == {"equal (monday)", "equal (friday)"}
    with pytest.raises(ValueError, match="two runs of 'equal' have seed 0"):
        compare_runs(name_by_settings([run(), run()]))


def test_runs_that_all_diverged_are_not_told_to_take_more_clips():
    advice = compare_runs([diverged("rgb", "fused")]).advice
    assert advice.answers[0].startswith("No model is of any use: the losses of rgb and fused are not numbers")
    assert (advice.method, advice.explanation) == (None, "")


@pytest.mark.parametrize(("kept", "helps"), [(8, False), (11, True)], ids=["val stopped improving", "limit came first"])
def test_more_epochs_are_advised_unless_val_stopped_improving_in_every_run(kept, helps):
    runs = [run(seed=seed, patience=4, epochs=12) for seed in (0, 1)]
    runs += [run("naive", accuracy=0.4, patience=4, epochs=12)]
    kept_epochs = [8, 8, kept]  # of 12
    runs = [
        replace(each, result=replace(each.result, kept_epoch=epoch))
        for each, epoch in zip(runs, kept_epochs, strict=True)
    ]
    assert any("In 1 of 3 runs, the epochs ended" in reason for reason in compare_runs(runs).advice.reasons) == helps
    assert not any("epochs ended" in reason for reason in compare_runs([run(), run("naive")]).advice.reasons)
