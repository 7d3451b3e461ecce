"""Weights that are mostly chance are told in the log and beside the score."""

from dataclasses import replace

import pytest

import gblend as gb
from gblend.config.blend_config import ROBUST
from gblend.results.run_notes import notes_on
from gblend.runs.finished_runs import read_run
from gblend.storage.documents import read_json
from tests.support.loud_encoders import CONFIG, draw_labels, fit_features, write_features

pytestmark = pytest.mark.in_process

RULES = "--blend.probe-end best-v --blend.overfitting-floor standard-error --blend.shrinkage noise"


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("loud") / "data", draw_labels("verb"))


def told(lines):
    return [line for line in lines if "mostly chance" in line]


def test_train_warns_once_at_the_estimate_and_again_beside_the_score(data, tmp_path, lines):
    run = read_run(fit_features(data, "online", tmp_path).path)
    assert sum(estimate.weights_moved > 0.2 for estimate in run.estimates) > 1
    early, late = told(lines)
    (score,) = [line for line in lines if "accuracy val" in line]
    assert lines.index(early) < lines.index(score) < len(lines) - 1 - lines[::-1].index(late)
    assert RULES in early
    assert f"up to {max(estimate.weights_moved for estimate in run.estimates):.0%}" in late


def test_a_comparison_counts_the_runs_in_one_line_and_leaves_out_those_that_shrinkage_made_safe(data, tmp_path):
    methods = ["equal", "online", "online(shrinkage=0.9)"]
    result = gb.compare(data, CONFIG, methods=methods, seeds=[0, 1], out=tmp_path)
    safe = [read_run(run.path) for run in result.runs if "shrinkage" in run.method]
    assert all(any(estimate.warnings for estimate in run.estimates) for run in safe)
    (note,) = told(read_json(f"{tmp_path}/table.json")["notes"])
    assert note.startswith("In 2 of 4 runs with estimates (online), ")


def test_few_clips_are_told_and_rules_that_are_on_are_not_advised(data, tmp_path, lines):
    settings = {f"blend.{name}": value for name, value in ROBUST.items()} | {"blend.holdout_share": 0.1}
    run = read_run(fit_features(data, "tracked", tmp_path, settings).path)
    assert len(told(lines)) == 2
    assert all("fewer than 20 clips" in line and "--blend.shrinkage" not in line for line in told(lines))
    enough = tuple(replace(each, valid_clips=(20, 20, 20), weights_moved=0.2) for each in run.estimates)
    assert not told(notes_on([replace(run, estimates=enough)]))
