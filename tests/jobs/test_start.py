"""What a command does not do at its start and its end. `benchmarks.start` measures the time."""

import gc
import subprocess
import sys
from functools import partial

import pytest

from gblend.jobs.cli import main
from tests.support.feature_tables import noisy_vectors, write_features

pytestmark = pytest.mark.report


def python(*arguments, cwd):
    return subprocess.run([sys.executable, *arguments], cwd=cwd, check=True, capture_output=True, text=True)


@pytest.fixture
def train(tmp_path):
    data = write_features(tmp_path, {name: noisy_vectors(8, seed=ord(name)) for name in "ab"})
    return ["train", "features", "--data", data.path, "--out", str(tmp_path / "run"), "--epochs", "1"]


@pytest.mark.release
def test_a_finished_command_imports_neither_figures_nor_events_nor_what_workers_need(train, tmp_path):
    python("-m", "gblend", *train, cwd=tmp_path)
    imported = python("-X", "importtime", "-m", "gblend", *train, cwd=tmp_path).stderr
    assert "gblend.runs.plan" in imported
    assert [
        name for name in ("matplotlib", "onnx_export", "event_detection", "torch._dynamo") if name in imported
    ] == []


@pytest.mark.release
def test_a_report_is_written_again_if_it_is_cut_or_its_scores_change(train, tmp_path, request):
    request.addfinalizer(partial(gc.set_threshold, *gc.get_threshold()))
    report, thresholds = tmp_path / "run/report.html", (701, 11, 12)
    gc.set_threshold(*thresholds)
    assert main(train) == 0
    whole = report.read_text()
    report.write_text(whole[: len(whole) // 2])
    assert (main(train), report.read_text()) == (0, whole)
    assert main([*train, "--measure-by", "f1"]) == 0
    assert report.read_text() != whole
    assert gc.get_threshold() == thresholds  # This process is the caller's.


def test_a_file_that_custom_code_leaves_open_is_flushed_at_the_exit(tmp_path):
    """A class is part of a cycle, so only the last garbage collection closes its file."""
    (tmp_path / "mine.py").write_text("class Mine: log = open('log', 'w')\ndef recipe(): Mine.log.write('called')\n")
    with pytest.raises(subprocess.CalledProcessError):  # The recipe returns nothing.
        python("-m", "gblend", "train", "mine:recipe", cwd=tmp_path)
    assert (tmp_path / "log").read_text() == "called"
