"""Work of 0.15.0 keeps the length of a removed clip, and new work does not. See `add_edited_work.py`."""

import json
import shutil
from pathlib import Path

import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from tests.releases.add_edited_work import ARCHIVE, COMPARE, PREPROCESS, TRAIN
from tests.support.trained_runs import history_of

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

FORMER = "keeps lengths or statistics of features that count removed clips"


@pytest.fixture(
    autouse=True, params=[pytest.param(False, marks=pytest.mark.release), True], ids=["as stored", "preprocessed again"]
)
def unpacked(request, tmp_path, monkeypatch):
    shutil.unpack_archive(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)
    if request.param:
        assert main(PREPROCESS.split()) == 0


def read(run, file):
    return json.loads(Path(run, file).read_text())


def test_begun_work_keeps_its_length_and_new_work_gets_that_of_the_manifest(capsys):
    saved = history_of(Path("stopped"))[:3]
    assert gb.load_run("stopped", unfinished=True).predict(["media/file00.npz"])[0].label == "day"
    for out in ("finished", "stopped"):
        assert main([*TRAIN.split(), out]) == 0
        assert FORMER in " ".join("".join(capsys.readouterr()).split())
    assert history_of(Path("stopped"))[:3] == saved
    assert read("stopped", "inputs.json") == read("finished", "inputs.json")
    assert read("stopped", "inputs.json")["columns"]["pose"]["shape"] == [20, 3]
    assert gb.load_run("stopped").scores == gb.load_run("finished").scores == {"val": 1.0, "test": 1.0}
    torch.testing.assert_close(  # Processors round differently, and Adam amplifies that.
        *(gb.load_run(out).load_model().state_dict() for out in ("stopped", "finished")), atol=0.03, rtol=0
    )

    assert main([*TRAIN.split(), "new"]) == 0
    assert FORMER not in " ".join("".join(capsys.readouterr()).split())
    assert read("new", "inputs.json")["columns"]["pose"]["shape"] == [4, 3]
    assert gb.load_run("new").scores["test"] == 1.0


@pytest.mark.release
def test_a_comparison_takes_a_further_seed_and_a_fold_that_had_not_begun():
    runs = sorted(Path("comparison/runs").iterdir())
    fingerprints = {read(run, "config.json")["data_fingerprint"] for run in runs}
    for run in runs:
        if read(run, "config.json")["fold"] == "3-fold=2":
            shutil.rmtree(run)
    assert main([*COMPARE.split(), "0", "1"]) == 0
    runs = list(Path("comparison/runs").iterdir())
    assert len(runs) == 12  # With the linear control.
    assert {read(run, "config.json")["data_fingerprint"] for run in runs} == fingerprints
