"""What limits a cross-validation stands beside its score, once, and only if it applies."""

import math

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend as gb

pytestmark = pytest.mark.in_process

CLIPS = 36
SPEAKERS = [f"speaker {at // 6}" for at in range(CLIPS)]


def compare(directory, *, folds=3, settings=None, **columns):
    vectors = np.random.default_rng(0).normal(size=(CLIPS, 3)).tolist()
    usual = {"id": [f"c{at}" for at in range(CLIPS)], "split": ["train"] * CLIPS, "label": ["cat", "dog"] * 18}
    table = directory / "table.parquet"
    pq.write_table(pa.table(usual | {"look": vectors} | columns), table)
    data = gb.preprocess(gb.Manifest.from_table(table, videos=table), out=directory / "data")
    config = gb.recipes.features().with_settings(settings or {})
    return gb.compare(data, config, methods=["linear"], folds=folds, out=directory / "out")


def test_drawn_folds_without_groups_name_the_columns_that_could_serve(tmp_path):
    titles = [f"take {at}" for at in range(CLIPS)]
    (note,) = compare(tmp_path, speaker=SPEAKERS, title=titles, city=["Rome"] * CLIPS).to_json()["notes"]
    assert "as independent" in note
    assert note.endswith(": speaker.")


@pytest.mark.parametrize(("column", "folds"), [("group", 3), ("speaker", "speaker")])
def test_groups_or_given_folds_get_no_such_note(tmp_path, column, folds):
    assert compare(tmp_path, folds=folds, **{column: SPEAKERS}).to_json()["notes"] == []


@pytest.mark.parametrize(
    ("column", "names", "missing"), [("cv", "123", "NA"), ("fold", "abc", "#N/A"), ("fold", (0.0, 1.0, 2.0), math.nan)]
)
def test_a_marker_of_a_missing_value_is_no_fold(tmp_path, column, names, missing):
    comparison = compare(tmp_path, folds=column, **{column: [*names] * 11 + [missing] * 3})
    assert "33 test clips in 3 folds" in comparison.to_text()


def test_north_america_stays_a_fold_with_a_note(tmp_path):
    text = compare(tmp_path, folds="region", region=["EU", "NA", "SA"] * 12).to_text()
    assert "36 test clips in 3 folds" in text
    assert text.count("'NA' in the column region counts as a fold of 12 clips") == 1


@pytest.mark.parametrize(
    ("metric", "owls", "is_noted"), [("balanced-accuracy", 2, True), ("f1", 4, False), ("accuracy", 2, False)]
)
def test_classes_that_some_folds_lack_are_named_if_the_metric_is_a_mean_over_classes(tmp_path, metric, owls, is_noted):
    labels = (["owl"] * owls + ["cat", "dog"] * 18)[:CLIPS]
    text = compare(tmp_path, settings={"measure_by": metric}, label=labels).to_text()
    assert ("Some folds lack 1 of the 3 classes of label (owl)" in text) == is_noted


def test_all_folds_share_one_line_on_clips_without_a_modality(tmp_path, lines):
    comparison = compare(tmp_path, voice=[[at, 1.0] if at >= 4 else None for at in range(CLIPS)])
    for notes in (lines, comparison.to_json()["notes"]):
        assert [note for note in notes if note.startswith("Left out")] == ["Left out: 4 of 36 clips, which lack voice."]


@pytest.mark.parametrize(("value", "is_error"), [("#N/A", True), ("#DIV/0!", True), ("#NV", True), ("#3", False)])
def test_an_error_of_a_spreadsheet_is_named_before_the_training_and_beside_the_score(tmp_path, lines, value, is_error):
    text = compare(tmp_path, folds="session", session=["A", "B", value] * 12).to_text()
    note = f"{value!r} in the column session"
    assert (note in text) == any(f"warning: {note}" in line for line in lines) == is_error
