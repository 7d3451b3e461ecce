"""What every job says, where and to whom: lines, the result, a document, errors."""

import json
import os
import subprocess
import sys

import pytest

from gblend.errors import JobError
from gblend.jobs.cli import main, run
from gblend.jobs.terminal import Result, echo, echo_stderr, terminal_columns, using_output_options
from tests.support.paths import ROOT


def work(*, clips: int, rate: float = 0.5) -> Result:
    """Do the work.

    Args:
        clips: How many.
        rate: How fast.
    """
    if clips < 0:
        try:
            raise KeyError("the cause")
        except KeyError as error:
            raise JobError("nothing to do") from error
    echo("working")
    print("a library speaks")
    echo_stderr("half of it")
    return Result(path="/out", text="a table", data={"clips": clips, "rate": rate})


def logged(capsys, *arguments: str) -> tuple[str, str]:
    assert run(work, ["--clips", "3", *arguments]) == 0
    return capsys.readouterr()


def test_lines_come_first_and_the_result_last(capsys):
    out, err = logged(capsys)
    assert out.splitlines() == ["working", "a library speaks", "a table", "/out"]
    assert err == "half of it\n"


def test_a_quiet_job_says_its_result_alone(capsys):
    out, err = logged(capsys, "--quiet")
    assert out.splitlines() == ["a library speaks", "a table", "/out"]
    assert err == ""


def test_a_document_is_all_of_standard_output_whoever_prints(capsys):
    out, err = logged(capsys, "--json")
    assert json.loads(out) == {"result": "/out", "clips": 3, "rate": 0.5}
    assert err.splitlines() == ["working", "a library speaks", "half of it"]


def test_a_quiet_document_is_said_alone(capsys):
    out, err = logged(capsys, "--quiet", "--json")
    assert json.loads(out)["clips"] == 3
    assert err == "a library speaks\n"


def test_what_is_not_finite_is_null_in_a_document_and_a_result_may_be_no_place(capsys):
    assert run(lambda: Result(data={"loss": float("nan"), "all": [float("inf")]}), ["--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {"result": None, "loss": None, "all": [None]}


@pytest.mark.parametrize("line", ["--json work --clips 3", "work --json --clips 3", "work --clips 3 --json"])
def test_how_to_speak_may_stand_anywhere_on_the_line(capsys, line):
    assert run({"work": work, "other": work}, line.split()) == 0
    assert json.loads(capsys.readouterr().out)["clips"] == 3


def test_before_the_job_and_before_the_recipe_too(capsys):
    assert main(["--json", "inspect"]) == 1
    assert capsys.readouterr() == ("", "error: name one dataset: gblend inspect DATA\n")
    assert run(lambda *, config: Result(data={"of": config}), ["--json", "small"], recipes={"small": lambda: 3}) == 0
    assert json.loads(capsys.readouterr().out) == {"result": None, "of": 3}


def test_behind_two_dashes_words_are_the_jobs_own(capsys):
    assert run(work, ["--clips", "3", "--", "--json"]) == 2
    assert "working" not in capsys.readouterr().out


def test_an_error_has_its_traceback_where_it_is_asked_for(capsys):
    assert run(work, ["--clips", "-1"]) == 1
    assert capsys.readouterr() == ("", "error: nothing to do\n")
    assert run(work, ["--clips", "-1", "--debug", "--json"]) == 1
    out, err = capsys.readouterr()
    assert out == ""
    assert err.startswith("Traceback")
    assert "KeyError: 'the cause'" in err
    assert err.endswith("error: nothing to do\n")


def test_every_job_has_these_flags_in_its_help_and_guesses_them(capsys):
    assert run({"work": work, "other": work}, ["work", "--help"]) == 0
    out = capsys.readouterr().out
    assert all(flag in out for flag in ("--quiet", "--json", "--debug"))
    assert run(work, ["--clips", "3", "--quite"]) == 2
    assert "--quiet" in capsys.readouterr().err
    assert main(["--help"]) == 0
    assert "[--quiet] [--json] [--debug]" in capsys.readouterr().out


def test_a_job_speaks_as_before_when_another_has_ended(capsys):
    from gblend.jobs.terminal import OutputOptions

    with using_output_options(OutputOptions()):
        assert run(work, ["--clips", "3", "--quiet"]) == 0
        capsys.readouterr()
        echo("still here")
    assert capsys.readouterr().out == "still here\n"


def test_only_a_terminal_has_a_width(monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: False)
    assert terminal_columns() is None
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "97")
    assert terminal_columns() == 97


def run_gblend(*arguments, **given):
    """Run gblend in a process of its own and return its exit status and errors."""
    command = [sys.executable, "-m", "gblend", *arguments]
    done = subprocess.run(command, cwd=ROOT, stderr=subprocess.PIPE, text=True, check=False, **given)
    return done.returncode, done.stderr


@pytest.mark.parametrize("arguments", [["manifest", "folder", "--out", "clips.parquet"], ["--help"]])
def test_a_reader_that_ends_early_is_no_error(tmp_path, arguments):
    for label in ("cat", "dog"):
        (tmp_path / "v" / label).mkdir(parents=True)
        (tmp_path / "v" / label / "1.mp4").touch()
    if "--out" in arguments:
        arguments = [*arguments[:-1], str(tmp_path / "clips.parquet"), "--videos", str(tmp_path / "v")]
    reader, writer = os.pipe()
    os.close(reader)
    assert run_gblend(*arguments, stdout=writer) == (0, "")
    os.close(writer)
    assert (tmp_path / "clips.parquet").exists() == ("--out" in arguments)


def test_names_with_accents_are_printed_in_the_c_locale(tmp_path):
    (tmp_path / "clips.csv").write_text("path,split,label\na.mp4,train,x\n\u00e9.mp4,train,x\n", encoding="utf-8")
    (tmp_path / "a.mp4").touch()
    plain = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    arguments = ["--annotations", str(tmp_path / "clips.csv"), "--videos", str(tmp_path), "--out", str(tmp_path / "o")]
    with open(tmp_path / "report", "wb") as report:
        assert run_gblend("manifest", "csv", *arguments, stdout=report, env={**os.environ, **plain}) == (0, "")
    assert "missing: \u00e9.mp4" in (tmp_path / "report").read_text(encoding="utf-8")
