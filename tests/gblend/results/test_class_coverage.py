"""A mean over classes says so if some classes have no scored clip."""

import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.results.comparison import compare_runs
from gblend.runs.finished_runs import read_run
from gblend.search.final_comparison import PAPER_SCHEDULE, WINNER
from gblend.search.verdict import compare_rows
from tests.support.feature_tables import write_features

pytestmark = pytest.mark.in_process

CONFIG = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0, "model.tensor_width": 4})
SPLITS = np.repeat(["train", "val", "test"], 12)
CLASSES = np.where(SPLITS == "test", np.arange(36) % 2, np.arange(36) % 4)


@pytest.mark.parametrize(
    ("is_multi_label", "measure_by", "metric"),
    [(True, "auto", "mAP"), (False, "balanced-accuracy", "balanced accuracy"), (False, "auto", None)],
)
def test_every_score_counts_the_classes_that_it_covers(tmp_path, caplog, is_multi_label, measure_by, metric):
    labels = [[f"c{each}"] if is_multi_label else f"c{each}" for each in CLASSES]
    if is_multi_label:
        labels[0] = ["c0", "c1"]
    vectors = np.random.default_rng(0).normal(np.eye(4)[CLASSES])
    data = write_features(tmp_path, {"a": vectors}, {"label": labels}, SPLITS)
    run = gb.fit(data, CONFIG.with_settings({"measure_by": measure_by}), out=tmp_path / "run")

    shown = metric or "balanced accuracy"

    def coverage(notes):
        return [note for note in notes if "covers only" in note]

    note = f"The {shown} of label covers only 2 of its 4 classes, because no test clip has the others: c2, c3."
    expected = [note] if metric else []
    assert coverage(caplog.messages) == expected
    assert coverage(compare_rows({WINNER: [run.path], PAPER_SCHEDULE: [run.path]}).facts) == expected
    assert main(["report", run.path, "--out", str(tmp_path / "report.html")]) == 0
    assert (tmp_path / "report.html").read_text().count(note) == 1
    for split, notes in (("test", [note]), ("val", [])):
        caplog.clear()
        run.evaluate(split=split, views=1, compute=gb.ComputeConfig(in_process=True))
        assert coverage(caplog.messages) == notes

    files = write_features(tmp_path / "new", {"a": vectors[24:]}, {"label": labels[24:]}, SPLITS[24:])
    table = files.path.replace("/data", "/table.parquet")
    (score,) = run.evaluate(table, videos=table).expected
    assert coverage(each.text for each in score.warnings) == [each.replace("test", "scored") for each in expected]

    if metric is None:
        assert "F1" in coverage(compare_runs([read_run(run.path, measure_by="f1")]).notes)[0]
