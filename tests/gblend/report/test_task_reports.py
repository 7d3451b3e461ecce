"""Tables, verdict and report for several tasks and for multi-label tasks."""

import re
from dataclasses import replace

import numpy as np
import pytest

from gblend.report.class_figure import load_gains
from gblend.results.advice import advise
from gblend.results.comparison import compare_runs
from gblend.results.comparison_table import comparison_table, comparison_tables
from gblend.results.predictor_scores import predictor_rows
from gblend.results.table_columns import comparison_columns, table_to_text, verdict_caption
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.schemas.run import OUTPUTS_FILE, HeadScore, PredictionScores, run_result
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from gblend.scoring.predictors import fit_and_score, score_heads
from gblend.storage.documents import to_json
from gblend.workers.runs_report import result_text
from tests.support.reports import write_report
from tests.support.synthetic import estimate, history, result, write_run

pytestmark = pytest.mark.slow


def two_tasks(method, seed, verb, noun, action, *, heads=("rgb", "fused")):
    """A run with these scores for its last head, and 0.1 for the others."""
    scores = {
        **{f"verb/{head}": verb if head == heads[-1] else 0.1 for head in heads},
        **{f"noun/{head}": noun if head == heads[-1] else 0.1 for head in heads},
        **{head: action if head == heads[-1] else 0.1 for head in heads},
    }
    run = result(method, seed, scores)
    return replace(run, heads=tuple(name for name in run.heads if "/" in name))


RUNS = [
    two_tasks("uni:rgb", 0, 0.5, 0.3, 0.2, heads=("rgb",)),
    two_tasks("naive", 0, 0.6, 0.25, 0.18, heads=("fused",)),
    two_tasks("equal", 0, 0.55, 0.4, 0.35),
]


def several_labels(method, seed, value, head="fused"):
    score = HeadScore(loss_nats=0.2, metrics={"mAP": value, "mAUC": 0.9, "d_prime": 1.81, "LRAP": 0.7}, count=200)
    return replace(result(method, seed, {head: 0.0}), scores={"val": {head: score}, "test": {head: score}})


MULTI = [several_labels("uni:rgb", s, 0.3 + s / 100, "rgb") for s in (0, 1)]
MULTI += [several_labels("naive", s, 0.4 + s / 50) for s in (0, 1)]


def test_there_is_a_table_for_all_tasks_together_and_one_for_each():
    tables = comparison_tables(RUNS)
    assert [table.task for table in tables] == ["", "verb", "noun"]
    assert [table.metric_label for table in tables] == [
        "accuracy of verb and noun together",
        "verb accuracy",
        "noun accuracy",
    ]
    assert all(table.heads == ("rgb", "fused") for table in tables)
    assert [table.row("equal").test["fused"].mean for table in tables] == [0.35, 0.55, 0.4]
    assert [table.row("equal").differences["best single"].mean for table in tables] == pytest.approx([0.15, 0.05, 0.1])


def test_one_task_has_one_table_without_task_names():
    (table,) = comparison_tables([result("naive", 0, {"fused": 0.5})])
    assert (table.task, table.tasks, table.metric_label) == ("", (), "accuracy")


def test_a_multi_label_table_has_a_column_for_each_metric():
    table = comparison_table(MULTI)
    assert [column.title for column in comparison_columns(table)["metrics"]] == ["mAUC", "d'", "LRAP"]
    text = table_to_text(table)
    assert "test mAP" in text
    assert "ccuracy" not in text


def test_the_verdict_on_map_does_not_speak_of_accuracy():
    table = comparison_table(MULTI)
    text = " ".join([*advise(table, None).sentences, verdict_caption(table, None)])
    assert "Mean mAP" in text
    assert "ccuracy" not in text


def test_the_verdict_on_several_tasks_is_about_all_of_them_together():
    table = comparison_tables(RUNS)[0]
    assert advise(table, None).answers[-1].startswith("Use equal weights: 0.350")
    assert "accuracy of verb and noun together" in verdict_caption(table, None)


def test_the_progress_line_names_the_metric():
    assert "fused mAP val 0.400, test 0.400" in result_text(MULTI[2])
    assert "fused accuracy of all tasks together val 0.350" in result_text(RUNS[2])


def verbs_and_events(method, seed, verbs, *, heads=("fused",)):
    """A run on ten clips with predictions for the events of three clips and for the verbs of ``verbs`` clips."""
    events = np.zeros((10, 2), dtype=bool)
    events[:3, 0] = True
    truths = {"verb": np.zeros(10, dtype=int), "event": events}
    has_prediction = {"verb": np.arange(10) < verbs, "event": np.arange(10) < 3}
    tasks = {
        key: HeadOutputs(
            heads=heads,
            log_probs=np.log(np.full((1, 10, 2), 0.5)),
            counted=has_prediction[key][None],
            labels=truths[key],
            positions=np.arange(10),
        )
        for key in truths
    }
    run = result(method, seed, {f"{key}/{head}": 0.5 for key in tasks for head in heads})
    splits = {"val": tasks, "test": tasks}
    predictions = None if method.startswith("uni:") else fit_and_score(tasks, splits, stack_sum="at-most-one")
    return replace(run, scores=dict.fromkeys(splits, score_heads(tasks)), predictions=predictions)


def test_runs_scored_on_different_clips_have_no_difference_in_the_mean_metric():
    runs = [verbs_and_events("uni:rgb", 0, 10, heads=("rgb",)), verbs_and_events("equal", 0, 5)]
    table = comparison_tables(runs)[0]
    assert table.metric == "mean"
    assert table.row("equal").differences == {}
    (row,) = predictor_rows(runs, table)
    assert row.over_best_single == {}
    alike = [runs[0], verbs_and_events("equal", 0, 10)]
    table = comparison_tables(alike)[0]
    assert table.row("equal").differences["best single"].mean == 0.0
    assert predictor_rows(alike, table)[0].over_best_single["fused"].mean == 0.0


def test_clips_of_several_tasks_are_added_up():
    table = comparison_tables([verbs_and_events("equal", 0, 5)])[0]
    assert table.clips == 3 + 5
    assert "8 test clips (sum over tasks)" in verdict_caption(table, None)


def test_predictor_scores_and_table_json_have_every_task():
    scores = {
        f"{task}{predictor}": RUNS[2].scores["test"]["fused"]
        for task in ("", "verb/", "noun/")
        for predictor in ("fused", "mean")
    }
    scores["noun/mean"] = replace(scores["noun/mean"], metrics={"accuracy": 0.44})
    predictions = PredictionScores(
        scores={"val": scores, "test": scores}, ranking=("verb/fused",), stack_weights={}, stack_clips=60
    )
    runs = [*RUNS[:2], replace(RUNS[2], predictions=predictions)]
    comparison = compare_runs([FinishedRun(name="", config={}, result=run, history=(), estimates=()) for run in runs])
    (noun,) = comparison.predictors[2]
    assert noun.scores["mean"].mean == 0.44
    assert noun.over_best_single["mean"].mean == pytest.approx(0.14)
    values = comparison.to_json()
    assert values["metric"] == "accuracy"
    assert list(values["by_task"]) == ["verb", "noun"]
    assert values["by_task"]["noun"]["ways"][0]["scores"]["mean"]["mean"] == 0.44


def written(folder, runs):
    loaded = []
    for run in runs:
        directory = folder / f"{run.method.replace(':', '-')}-s{run.seed}"
        heads = [head for head in run.heads if head != "mean"]
        records = history(heads, dict.fromkeys(heads, 0.5)) if "/" not in heads[0] else two_histories(heads)
        estimates = [
            estimate(of, (0.2, 0.4), (0.5, 0.6), (0.7, 0.3))
            for of in (("verb/rgb", "verb/fused"), ("noun/rgb", "noun/fused"))
            if run.method == "offline"
        ]
        write_run(directory, run, records, estimates)
        loaded.append(read_run(str(directory)))
    return loaded


def two_histories(heads):
    """The same loss curves for both tasks."""
    branches = tuple(dict.fromkeys(head.split("/")[1] for head in heads))
    return [
        replace(
            record,
            train={head: record.train[head.split("/")[1]] for head in heads},
            heldout={head: record.heldout[head.split("/")[1]] for head in heads},
        )
        for record in history(branches, dict.fromkeys(branches, 0.5))
    ]


@pytest.mark.release
def test_the_report_of_two_tasks_has_tables_and_panels_of_each(tmp_path):
    unseen = replace(two_tasks("offline", 0, 0.6, 0.4, 0.3), untrained_classes={"noun": 12, "verb": 1})
    runs = written(tmp_path, [*RUNS, unseen])
    page = (tmp_path / "report.html").as_posix()
    write_report(compare_runs(runs), out=page, title="Two tasks")
    text = (tmp_path / "report.html").read_text()
    assert re.findall(r"<h3>(.*?)</h3>", text)[:3] == ["accuracy of verb and noun together", "verb", "noun"]
    for title in ("naive, verb", "naive, noun", "offline, verb: OGR = |O / G|", "offline, noun: O against G"):
        assert title in text, title
    assert "For verb, trained alone" in text
    assert "Offline Gradient-Blending for noun gives the largest weight to rgb (0.70)" in text
    assert "no training clip of 12 noun classes; no training clip of 1 verb class<" in text
    ids = re.findall(r'\bid="([^"]*)"', text)
    assert len(ids) == len(set(ids))


def test_all_tasks_show_the_method_that_is_recommended(tmp_path, monkeypatch):
    """Naive training is best for verb, equal weights are best for noun and for both together."""
    shown = []
    monkeypatch.setattr(
        "gblend.report.run_report.load_gains", lambda runs, table, names, *, joint, **_: shown.append(joint)
    )
    monkeypatch.setattr(
        "gblend.report.run_report.load_confusion", lambda runs, table, names, *, method, **_: shown.append(method)
    )
    write_report(compare_runs(written(tmp_path, RUNS)), out=str(tmp_path / "report.html"), title="Two tasks")
    assert shown == ["equal"] * 4
    assert "Use equal weights" in (tmp_path / "report.html").read_text()


def test_a_multi_label_report_does_not_mention_accuracy(tmp_path):
    for run in MULTI:
        write_run(tmp_path / f"{run.method[:3]}-s{run.seed}", run)
    runs = [read_run(str(tmp_path / f"{run.method[:3]}-s{run.seed}")) for run in MULTI]
    write_report(compare_runs(runs), out=str(tmp_path / "report.html"), title="Several labels")
    text = (tmp_path / "report.html").read_text()
    assert ">test mAP</th>" in text
    assert not re.findall("ccuracy", re.sub('(#|id=")accuracy', "", text))


def test_every_table_of_estimates_has_the_unit_of_its_own_task(tmp_path):
    run = two_tasks("offline", 0, 0.6, 0.4, 0.5)
    several = {name: replace(s, metrics={"mAP": s.value}) for name, s in run.scores["test"].items() if "noun/" in name}
    run = replace(run, scores={split: {**heads, **several} for split, heads in run.scores.items()})
    (run,) = written(tmp_path, [run])
    write_report(compare_runs([run]), out=str(tmp_path / "report.html"), title="Verbs and several nouns")
    text = (tmp_path / "report.html").read_text()
    units = re.findall(r'data-estimates="offline, (\w+)".*?Means over seeds, in ([\w ]+);', text, re.DOTALL)
    assert units == [("verb", "nats"), ("noun", "nats per class")]


def test_multi_label_gains_are_differences_of_average_precision(tmp_path):
    truth = np.array([[1, 0], [1, 0], [0, 1], [0, 1]], dtype=bool)
    good, bad = np.where(truth, -0.1, -2.0), np.where(truth[::-1], -0.1, -2.0)
    bad[:, 1] = good[:, 1]
    for run, log_probs in ((MULTI[0], bad), (MULTI[2], good)):
        directory = tmp_path / run.method[:3]
        write_run(directory, run)
        outputs = HeadOutputs(
            heads=run.heads,
            log_probs=log_probs[None].astype(np.float32),
            counted=np.ones((1, 4), dtype=bool),
            labels=truth,
            positions=np.arange(4),
        )
        save_outputs(f"{directory}/{OUTPUTS_FILE}", {"": {"test": outputs}})
    runs = [read_run(str(tmp_path / name)) for name in ("uni", "nai")]
    gains = load_gains(runs, comparison_table([run.result for run in runs]), ("low", "high"), joint="naive")
    assert gains.metric == "average precision"
    # Ranked last, two clips of four have the precision 1/2 (ties count together); ranked first, 1.
    assert {gain.name: (gain.clips, gain.gains) for gain in gains.classes} == {
        "low": (2, (0.5,)),
        "high": (2, (0.0,)),
    }


def test_results_that_have_only_an_accuracy_can_be_read():
    run = result("naive", 0, {"fused": 0.5})
    values = to_json(run)
    for heads in values["scores"].values():
        for score in heads.values():
            score["accuracy"] = score.pop("metrics")["accuracy"]
    assert run_result(values) == run
