"""The log of a command: its times, the scores after each epoch, and its copy beside the results."""

import re
import subprocess
import sys

import fsspec
import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import run
from gblend.jobs.terminal import Result, as_process, echo
from gblend.runs.finished_runs import read_run
from gblend.runs.progress import GROUP_SCORES_EVERY_S, ProgressReporter
from gblend.schemas.run import EpochRecord, HeadScore
from gblend.storage.job_log import JobLog, save_log
from gblend.storage.outputs import claim_output
from tests.support.paths import ROOT


def work(*, out: str, ending: str = "") -> Result:
    """Do the work.

    Args:
        out: Directory.
        ending: How it fails.
    """
    echo("reading https://me:hunter2@host/a.mp4?X-Amz-Signature=abc with my-api-key-1234")
    with claim_output(out):
        if ending == "refused":
            raise gb.InputError("not these flags")
        save_log()
        if ending:
            raise {"failed": gb.JobError, "bug": KeyError}[ending]("half way")
    return Result(path=out)


def command(out: str, ending: str = "") -> int:
    with as_process("gblend work"):
        return run(work, ["--out", out, "--ending", ending])


@pytest.mark.parametrize("store", ["", "memory://"])
def test_every_start_is_added_to_the_log_with_its_end_and_without_secrets(store, tmp_path, monkeypatch):
    monkeypatch.setenv("WANDB_API_KEY", "my-api-key-1234")
    out = f"{store}{tmp_path}/out"
    assert [command(out, "failed"), command(out, "refused"), command(out)] == [1, 1, 0]
    with fsspec.open(f"{out}/job.log", "rt") as file:
        lines = re.findall(r"^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d[+-]\d{4} (.*)", file.read(), flags=re.MULTILINE)
    start = ["$ gblend work", "reading https://***@host/a.mp4 with ***"]
    assert lines == [*start, "error: half way", *start, out]


def test_the_traceback_of_a_bug_is_saved(tmp_path):
    with pytest.raises(KeyError):
        command(str(tmp_path), "bug")
    assert (tmp_path / "job.log").read_text().endswith("KeyError: 'half way'\n")


def test_the_log_is_saved_if_a_failed_job_has_removed_its_empty_directory_first(tmp_path):
    log = JobLog()
    log.add("error: half way")
    log.save_to(f"{tmp_path}/out/job.log")
    log.close()
    assert (tmp_path / "out/job.log").read_text().endswith("error: half way\n")


def test_a_refused_job_leaves_no_directory(tmp_path):
    assert command(f"{tmp_path}/out", "refused") == 1
    assert not list(tmp_path.iterdir())


def test_a_log_that_cannot_be_written_costs_one_warning(tmp_path, capsys):
    (tmp_path / "job.log").mkdir()
    assert command(str(tmp_path)) == 0
    assert capsys.readouterr().err.count("warning: the log is not saved in") == 1


def record(epoch: int) -> EpochRecord:
    def scores(value: float) -> dict[str, HeadScore]:
        metrics = {"verb/rgb": "accuracy", "verb/fused": "accuracy", "tags/fused": "mAP"}
        return {head: HeadScore(loss_nats=1.0, metrics={name: value}, count=4) for head, name in metrics.items()}

    return EpochRecord(epoch=epoch, train=scores(0.75), heldout=scores(0.5), weights={}, learning_rate=0.1)


@pytest.mark.parametrize(("has_holdout", "clips", "value"), [(True, "holdout", "0.500"), (False, "training", "0.750")])
def test_the_scores_of_an_epoch_name_their_clips_and_the_metric_of_each_head(has_holdout, clips, value, lines):
    ProgressReporter(title="run").show_scores(record(2), epochs=3, has_holdout=has_holdout)
    by_accuracy = f"{clips} accuracy: verb/rgb {value}, verb/fused {value}"
    assert lines == [f"run: epoch 2 of 3, {by_accuracy}; {clips} mAP: tags/fused {value}"]


def test_one_of_many_runs_does_not_log_every_short_epoch(lines):
    now_s = [0.0]
    progress = ProgressReporter(title="run", scores_every_s=GROUP_SCORES_EVERY_S, clock=lambda: now_s[0])
    for epoch in range(1, 6):
        now_s[0] += GROUP_SCORES_EVERY_S / 2
        progress.show_scores(record(epoch), epochs=5, has_holdout=True)
    assert [line.split()[2] for line in lines] == ["2", "4"]


@pytest.mark.release
def test_a_piped_run_logs_the_scores_of_its_worker_with_times_and_saves_them(tmp_path):
    labels, random = np.arange(60) % 2, np.random.default_rng(0)
    gb.Dataset.from_arrays(
        {name: random.normal(labels[:, None], size=(60, 4)) for name in "ab"}, labels, out=tmp_path / "data"
    )
    line = f"-m gblend train features --data {tmp_path}/data --out {tmp_path}/run --epochs 2"
    ended = subprocess.run([sys.executable, *line.split()], cwd=ROOT, capture_output=True, text=True, check=True)
    assert ended.stdout.splitlines()[-1] == f"{tmp_path}/run"
    saved = (tmp_path / "run/job.log").read_text()
    for each in read_run(f"{tmp_path}/run").history[1:]:
        scores = ", ".join(f"{head} {score.value:.3f}" for head, score in each.heldout.items())
        text = f"equal seed 0: epoch {each.epoch} of 2, holdout accuracy: {scores}"
        assert re.search(rf"^\d\d:\d\d:\d\d {text}", ended.stderr, flags=re.MULTILINE)
        assert text in saved
    assert saved.count(" of 2, holdout") == 2
