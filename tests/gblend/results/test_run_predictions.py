"""What guessing reaches, from the labels that runs have stored."""

import math
from dataclasses import replace

import numpy as np
import pytest

from gblend.results.comparison import compare_runs, guess_of
from gblend.results.comparison_table import comparison_table
from gblend.runs.finished_runs import read_run
from gblend.schemas.run import OUTPUTS_FILE, HeadScore
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from tests.support.synthetic import result, write_run


def test_guessing_several_tasks_names_their_most_frequent_combination(tmp_path):
    one_task = result("naive", 0, {"fused": 0.5})
    scores = {name: one_task.scores["test"]["fused"] for name in ("verb/fused", "noun/fused", "fused")}
    heads = ("verb/fused", "noun/fused")
    write_run(tmp_path, replace(one_task, heads=heads, scores={"test": scores}))
    verbs, nouns = np.array([0, 0, 0, 1, 1, -1]), np.array([0, 1, 1, 0, 0, 1])
    save_outputs(
        f"{tmp_path}/{OUTPUTS_FILE}",
        {
            task: {
                "test": HeadOutputs(
                    heads=("fused",),
                    log_probs=np.zeros((1, 6, 2), dtype=np.float32),
                    counted=(labels >= 0)[None],
                    labels=labels,
                    positions=np.arange(6),
                )
            }
            for task, labels in (("verb", verbs), ("noun", nouns))
        },
    )
    run = read_run(str(tmp_path))
    guesses = [guess_of([run], comparison_table([run.result], task)) for task in ("", "verb", "noun")]
    assert [guess and guess.score for guess in guesses] == pytest.approx([2 / 5, 3 / 5, 1 / 2])


def events_run(place, truth, *, fold: str = "", method: str = "equal"):
    """Return a run on a multi-label task whose test clips have these classes."""
    labels = np.array(truth, dtype=bool)
    mean_precision = 0.5 if labels.any() else math.nan
    metrics = {"mAP": mean_precision, "mAUC": mean_precision, "d_prime": mean_precision, "LRAP": 0.5}
    one = result(method, int(fold[-1:] or 0), {"fused": 0.5})
    scored = HeadScore(loss_nats=1.0, metrics=metrics, count=len(labels))
    write_run(place, replace(one, scores={"test": {"fused": scored}}, fold=fold))
    outputs = HeadOutputs(
        heads=("fused",),
        log_probs=np.full((1, *labels.shape), -0.7, dtype=np.float32),
        counted=np.ones((1, len(labels)), dtype=bool),
        labels=labels,
        positions=np.arange(len(labels)),
    )
    save_outputs(f"{place}/{OUTPUTS_FILE}", {"": {"test": outputs}})
    return read_run(str(place))


NOTHING, SOME = [[False, False]] * 4, [[True, False], [False, False], [True, False], [False, False]]


def test_runs_whose_clips_have_none_of_the_events_are_compared_without_a_guess(tmp_path):
    runs = [events_run(tmp_path / method, NOTHING, method=method) for method in ("naive", "equal")]
    comparison = compare_runs(runs)
    assert comparison.advice.guess is None
    assert comparison.to_text(columns=None)


def test_guessing_leaves_out_folds_that_have_none_of_the_events(tmp_path):
    runs = [events_run(tmp_path / str(i), truth, fold=f"day={i}") for i, truth in enumerate((SOME, NOTHING))]
    guessed, alone = (guess_of(those, comparison_table([run.result for run in those])) for those in (runs, runs[:1]))
    assert guessed == alone
    assert guessed is not None
    assert guessed.score == 0.5


def test_a_fold_without_events_is_named_and_left_out_of_the_mean(tmp_path):
    runs = [
        events_run(tmp_path / f"{method}{i}", truth, fold=f"day={i}", method=method)
        for i, truth in enumerate((SOME, NOTHING, SOME))
        for method in ("naive", "equal")
    ]
    comparison = compare_runs(runs)
    row = comparison.table.row("equal")
    assert row is not None
    assert (comparison.table.score(row), row.differences["naive"].seeds) == (0.5, (0, 2))
    assert comparison.table.label().clips_text == comparison.table.label(row).clips_text == "8 test clips in 2 folds"
    note = "The test clips of day=1 have none of the classes, so they have no score; means leave them out."
    assert comparison.notes.count(note) == 1
