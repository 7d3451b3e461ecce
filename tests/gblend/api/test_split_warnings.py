"""What has happened to the user's tables stays with every score."""

import shlex
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import gblend as gb
from gblend.jobs.cli import main

pytestmark = [pytest.mark.slow, pytest.mark.in_process]


@pytest.fixture
def clips(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("media").mkdir()
    for at in range(60):
        np.save(f"media/{at}.npy", np.random.default_rng(at).normal(3 * (at % 2), size=8).astype("f4"))
    return pd.DataFrame({"path": [f"{at}.npy" for at in range(60)], "label": ["bus", "park"] * 30})


def auto(source):
    result = gb.auto(source, videos="media", out="out", compare=False)
    (score,) = result.scores
    assert score.value > 0.9
    (warning,) = [each.text for each in score.warnings if each.kind == "splits"]
    assert warning.partition(". ")[0] in Path(result.report).read_text()
    return result, warning


@pytest.mark.release
def test_mixed_tables_are_named_with_commands_that_keep_them_apart(clips):
    clips[:40].to_csv("last year.csv", index=False)
    clips[40:].to_csv("this year.csv", index=False)
    result, warning = auto("*.csv")
    assert "last year.csv, this year.csv" in warning
    assert auto(result.held_out)[1] == warning
    assert warning in gb.compare(result.dataset, "features", methods=["linear"], seeds=[0], out="c").to_json()["notes"]
    assert [main(shlex.split(command)[1:]) for command in warning.split("`")[1::2]] == [0, 0]


@pytest.mark.release
def test_a_copy_of_val_is_the_test_split_and_only_drawn_folds_mix_it(clips):
    for name, rows in {"train": clips[:40], "val": clips[40:], "test": clips[40:]}.items():
        rows.to_csv(f"{name}.csv", index=False)
    result, warning = auto("*.csv")
    assert "test.csv is a copy of val.csv" in warning
    assert (result.scores[0].source, result.scores[0].clips) == ("test", 20)
    folds = gb.compare(result.dataset, "features", methods=["linear"], folds=3, out="folds")
    assert "folds mix the tables test.csv, train.csv, val.csv" in folds.to_text()
    (note,) = [note for note in folds.to_json()["notes"] if "folds mix" in note]
    assert main([*shlex.split(note.split("`")[1])[1:], "--methods", "linear", "--seeds", "0"]) == 0
