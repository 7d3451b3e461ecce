"""What a job of the demo prints."""

import logging

import pytest

from gblend.errors import InputError
from gblend.jobs.cli import run
from gblend.jobs.terminal import Result
from gblend.process.brief_log import BRIEF_VARIABLE
from gblend.process.logs import COUNTS, EPOCHS, SUMMARY, log_engine


def job(*, fails: bool = False) -> Result:
    log_engine("tune", "first")
    log_engine("evaluate", "second")
    for number in range(1, 10):
        logging.getLogger(COUNTS).info(f"count {number}")
        logging.getLogger(EPOCHS).info("epoch")
    logging.getLogger("gblend.runs").info("detail")
    logging.getLogger(EPOCHS).warning("warning")
    logging.getLogger(SUMMARY).info("summary")
    if fails:
        raise InputError("the reason")
    return Result(path="result")


@pytest.mark.parametrize("fails", [False, True])
def test_a_job_of_the_demo_prints_some_progress_and_every_warning_and_error(fails, monkeypatch, capsys):
    monkeypatch.setenv(BRIEF_VARIABLE, "1")
    assert run(job, ["--fails"] * fails) == fails
    out, err = capsys.readouterr()
    assert out.splitlines() == ["summary", *["result"] * (not fails)]
    progress = ["engine of tune: first", "count 1", "count 2", "count 4", "count 8"]
    assert err.splitlines() == [*progress, "warning", *["error: the reason"] * fails]


def test_any_other_job_prints_every_line(capsys):
    assert run(job, []) == 0
    assert len("".join(capsys.readouterr()).splitlines()) == 24
