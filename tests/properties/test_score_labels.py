"""Every number of a comparison is the score of the clips, task, predictor, metric and windows that its label names.

Runs start from a source or are refitted. Then labels are corrected, a test split is added, and the runs are evaluated.
"""

import re
from functools import partial

import numpy as np
import pandas as pd
import pytest

from gblend.methods import label_of_row
from tests.support.cases import seeds
from tests.support.score_histories import CLIPS, PARTS, History

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

PREDICTORS = ("fused", "best-head", "mean", "stack")

HISTORIES = {
    "a source knows val": {"kind": "features", "known": [20, 3], "steps": [("val", 1, "stack"), "correct test"]},
    "a refit, and a test split of training clips": {
        "kind": "tasks",
        "refits": True,
        "steps": [("val", 1, None), "move to test", ("test", 1, "best-head")],
    },
    "an added split, and another best head by F1": {
        "kind": "features",
        "seed": 4,
        "has_test": False,
        "steps": ["add test", ("test", 10, None)],
    },
    "former labels with more windows": {
        "kind": "audio",
        "has_test": False,
        "steps": ["add test", ("test", 3, None), "correct test", ("test", 2, None), "correct train", ("val", 3, None)],
    },
}


def drawn(seed):
    rng = np.random.default_rng(seed)
    kind = rng.choice(["features", "tasks", "audio"])
    edits = ["correct train", "correct val", "correct test", "add test", "move to test"]
    steps = [
        rng.choice(edits)
        if rng.random() < 0.5
        else (str(rng.choice(["val", "test"])), int(rng.integers(1, 4)), rng.choice([None, *PREDICTORS]))
        for _ in range(6)
    ]
    known = [rng.choice([0, 5, 12, 13, 24]), rng.choice([0, 6, 7, 12])] if rng.random() < 0.5 else [0, 0]
    return {"kind": kind, "has_test": rng.random() < 0.5, "known": known, "refits": rng.random() < 0.3, "steps": steps}


def printed_tables(text):
    """Return the tables of a text, each as its rows by name, and the caption below it."""
    tables, lines = [], [*text.splitlines(), ""]
    for at, rule in enumerate(lines):
        if re.fullmatch(r"-+(  -+)+", rule):
            spans = [found.span() for found in re.finditer("-+", rule)]
            end = next(row for row in range(at, len(lines)) if re.match(r"Mean |Scores on |'cost'|- |$", lines[row]))
            titles, *rows = ([line[a:b].strip() for a, b in spans] for line in [lines[at - 1], *lines[at + 1 : end]])
            rows = [row for row in rows if any(row[1:])]  # A long name goes on in further lines.
            tables.append(({row[0]: dict(zip(titles, row, strict=True)) for row in rows}, lines[end]))
    return tables


def assert_cell(cell, value):
    if value is None:
        assert cell in ("", "–") or pd.isna(cell)
    else:
        assert float(str(cell).split()[0].replace("−", "-")) == pytest.approx(value, abs=5.1e-4)


class Expected:
    """The scores of the methods, given the annotations and the windows of each split."""

    def __init__(self, history, protocols, metric):
        self.history, self.protocols, self.metric = history, protocols, metric

    def counted(self, method, predictor, split, **options):
        version, views = self.protocols[split]
        value, clips = self.history.score(method, predictor, version, split, views=views, metric=self.metric, **options)
        return value, clips, len(self.history.trained[method].intersection(clips))

    def score(self, method, predictor, split, **options):
        value, clips, trained = self.counted(method, predictor, split, **options)
        return None if 2 * trained > len(clips) else value

    def plain(self, method):
        return {"uni:a": "a", "uni:logmel": "logmel"}.get(method, "fused")

    def difference(self, method, baseline, split):
        both = {*self.counted(method, self.plain(method), split)[1]}
        both = sorted(both.intersection(self.counted(baseline, self.plain(baseline), split)[1]))
        one, other = (self.counted(name, self.plain(name), split, among=both)[0] for name in (method, baseline))
        return one - other, len(both)

    def train(self, method, task):
        """The runs have measured their training clips by accuracy alone."""
        history = self.history
        score = partial(history.score, method, self.plain(method), history.first, "train", views=1)
        tasks = [*history.first.labels] if task is None else [task]
        return np.mean([score(task=each, metric="accuracy")[0] for each in tasks])


def check_csv(table, expected, split):
    tasks = [task for task in expected.history.first.labels if task]
    for method, row in table.iterrows():
        for task, prefix in [(None, ""), *((task, f"{task}/") for task in tasks)]:
            for name in ("val", "test"):
                if pd.isna(row[f"{prefix}{name}_clips"]):
                    assert name not in expected.protocols or (method, name) == ("linear+equal", "val")
                    assert pd.isna(row[prefix + name])
                    continue
                _, clips, trained = expected.counted(method, row["predictor"], name, task=task)
                assert row[[f"{prefix}{name}_clips", f"{prefix}{name}_trained_clips"]].tolist() == [len(clips), trained]
                assert_cell(row[prefix + name], expected.score(method, row["predictor"], name, task=task))
                if task is None:
                    assert_cell(row[f"{name}_fused"], expected.score(method, expected.plain(method), name))
                if expected.history.is_audio and not pd.isna(row[name]):
                    assert row[f"{name}_windows"] == expected.protocols[name][1]
            if method != "linear+equal":  # Its history is that of its network.
                assert_cell(row[f"{prefix}train"], expected.train(method, task))
        assert row["train_metric"] == ("accuracy as the mean of verb and noun" if tasks else "accuracy")
        if not pd.isna(row["difference"]):
            assert not table.loc[[method, row["baseline"]], split].isna().any()
            difference = expected.difference(method, row["baseline"], split)
            assert row[["difference", "difference_clips"]].tolist() == pytest.approx(difference)


def check_verdict_table(rows, caption, expected, split, *, task=None):
    stated = re.match(rf"Mean .* on (\d+) {split} clips", caption)
    for label, cells in rows.items():
        (method,) = (name for name in expected.history.trained if label_of_row(name).startswith(label))
        if method == "linear+equal" and split == "val" and not cells.get("clips"):
            continue
        _, clips, trained = expected.counted(method, expected.plain(method), split, task=task)
        assert_cell(cells.get(split, ""), expected.score(method, expected.plain(method), split, task=task))
        assert (int(cells.get("clips", stated[1])), int(cells.get("trained clips", 0))) == (len(clips), trained)
        for title, cell in cells.items():
            if title.startswith("with ") and cell:
                assert_cell(cell, expected.score(method, title.removeprefix("with "), split, task=task))
            if title.startswith("train") and title != "trained clips" and method != "linear+equal":
                assert ("mean of tasks" in title) == (task is None and len(expected.history.first.labels) > 1)
                assert ("accuracy" in title) == ("accuracy" not in caption)
                assert_cell(cell, expected.train(method, task))


def check_verdict(comparison, table, expected, split):
    verdict = " ".join(comparison.advice)
    primary = {method: partial(expected.score, method, predictor) for method, predictor in table["predictor"].items()}
    if used := re.search(r"Use [^:]*: (\S+) on (?:\d+ )?(val|test)", verdict):
        assert primary[comparison.recommended.method]("val") is not None
        assert_cell(used[1], primary[comparison.recommended.method](used[2]))
    if reached := re.match(r"[^.]* reach(?:es)? (\d\S+) .*?on (\d+) (val|test) clips", verdict):
        assert reached[3] == split
        assert_cell(reached[1], table[split].max())
        assert int(reached[2]) in table[f"{split}_clips"].tolist()
    if scores := re.search(r"naive scores (\S+), a alone (\S+) \(", verdict):
        among = expected.counted("uni:a", "a", split)[1]
        assert expected.score("naive", "fused", split) is not None
        assert_cell(scores[1], expected.counted("naive", "fused", split, among=among)[0])
        assert_cell(scores[2], expected.score("uni:a", "a", split))


def check(history, *, predict_by, metric):
    comparison = history.load(predict_by=predict_by, measure_by=metric)
    comparison.save_table(str(history.root / "table"))
    table = pd.read_csv(history.root / "table/table.csv").set_index("method")
    protocols = {split: choices[-1] for split in ("val", "test") if (choices := history.expected(split))}
    expected = Expected(history, protocols, metric)
    split = comparison.to_json()["split"]
    check_csv(table, expected, split)
    check_verdict(comparison, table, expected, split)
    tables = printed_tables(comparison.to_text())
    if len(table) > 1:
        check_verdict_table(*tables.pop(0), expected, split)
    for (rows, _), task in zip(tables, [None, *filter(None, history.first.labels)], strict=False):
        for method, cells in rows.items():
            for title, cell in cells.items():
                name, _, kind = title.partition(" ")
                if name in protocols and cell:
                    column = {"clips": f"{name}_clips", "trained clips": f"{name}_trained_clips"}.get(kind, name)
                    assert_cell(cell, table.loc[method, f"{task}/{column}" if task else column])


def check_just_evaluated(history, evaluated, split, views):
    """The text has a score of every method on today's clips: in a table, or if they are trained ones, in a note."""
    text = evaluated.to_text()
    expected = Expected(history, {split: (history.today, views)}, "accuracy")
    verdict, _, beside = text.partition(f"Scores on {split}, with today's clips and labels:")
    if beside:
        tasks = [None, *filter(None, history.first.labels)]
        for table, task in zip(printed_tables(beside), tasks, strict=True):
            check_verdict_table(*table, expected, split, task=task)
    for method, predictor in zip(*evaluated.table.select(["method", "predictor"]).to_pydict().values(), strict=True):
        is_left_out = expected.score(method, predictor, split) is None
        value = expected.counted(method, predictor if is_left_out else expected.plain(method), split)[0]
        assert f"{value:.3f}" in (beside or verdict)


@pytest.mark.parametrize(
    ("seed", "case"),
    [
        *(pytest.param(case.get("seed", 0), case, id=name) for name, case in HISTORIES.items()),
        *(pytest.param(seed, drawn(seed), id=str(seed)) for seed in seeds(1)),
    ],
)
def test_every_number_is_the_score_that_its_label_names(seed, case, tmp_path):
    history = History(tmp_path, case["kind"], seed=seed, has_test=case.get("has_test", not case.get("refits")))
    known = zip(("val", "test"), case.get("known", (0, 0)), strict=True)
    source_clips = [clip for part, count in known for clip in CLIPS[part == PARTS][:count]]
    history.train("uni:logmel" if history.is_audio else "naive", source_clips=source_clips)
    for method in () if history.is_audio else ("uni:a", "equal"):
        history.train(method)
    if case.get("refits") and not history.is_audio:
        history.train("linear+equal", refits=True)
    stored = history.stored_scores()
    for step in case["steps"]:
        if isinstance(step, tuple):
            split, views, predict_by = step
            if split in history.today.splits:
                check_just_evaluated(history, history.evaluate(split, views=views, predict_by=predict_by), split, views)
        elif step.startswith("correct"):
            if (split := step.split()[1]) in history.today.splits:
                history.correct(split)
        else:
            history.add_to_test(from_train=14 if step == "move to test" else 2)
    check(history, predict_by="best-head", metric="f1")
    check(history, predict_by=history.rng.choice(["fused", "mean", "stack"]), metric="accuracy")
    assert history.stored_scores() == stored
