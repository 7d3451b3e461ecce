import re
import runpy
import sys
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
import ray
from ray.exceptions import RayTaskError, WorkerCrashedError

import gblend
from gblend.errors import InputError, JobError
from gblend.jobs.cli import JOBS, Flat, Unchanged, main, run
from gblend.jobs.help import COMMON_FLAGS
from gblend.methods.names import BUILT_IN
from tests.releases import interface


def work(*, clips: int, rate: float = 0.5) -> str:
    """Do the work.

    Args:
        clips: How many.
        rate: How fast.
    """
    if clips == 0:
        raise JobError("nothing\nto do")
    if clips < 0:
        raise InputError(f"clips must not be negative, got {clips}")
    print("working")
    return f"result-{clips}-{rate}"


@dataclass(frozen=True, kw_only=True)
class Counted:
    name: str
    """Of the recipe."""
    clips: int = 3
    """How many."""


def test_the_result_is_the_last_line_on_stdout(capsys):
    assert run(work, ["--clips", "3", "--rate", "0.25"]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == "result-3-0.25"


@pytest.mark.parametrize(("clips", "message"), [(0, "nothing to do"), (-1, "clips must not be negative, got -1")])
def test_failed_work_exits_1_with_one_line(capsys, clips, message):
    assert run(work, ["--clips", str(clips)]) == 1
    captured = capsys.readouterr()
    assert captured.err == f"error: {message}\n"
    assert captured.out == ""


def test_a_misspelt_flag_exits_2_with_a_suggestion(capsys):
    assert run(work, ["--clips", "3", "--rat", "1"]) == 2
    assert "--rate" in capsys.readouterr().err


def test_of_several_flags_with_a_similar_name_only_the_nearest_is_proposed(capsys):
    def job(*, config: Flat[Counted], epochs: int = 1, first_epochs: int = 1, next_epochs: int = 1) -> str:
        """Work."""
        return "done"

    arguments = ["few", "--epoch", "3"]
    assert run(job, arguments, recipes={"few": lambda: Counted(name="few")}) == 2
    assert capsys.readouterr().err == "error: there is no flag --epoch; did you mean --epochs?\n"


@pytest.mark.parametrize(
    ("method", "hint"),
    [
        ("equals", "did you mean 'equal'?"),
        ("rgb", "did you mean 'uni:rgb'?"),
        ("gradient-blending", "Gradient-Blending is 'offline' (weights estimated once) or 'online' (again and again)"),
    ],
)
def test_a_misspelt_method_is_an_error_with_a_suggestion(capsys, method, hint):
    assert (
        main(["compare", "small-cpu", "--data", "d", "--out", "o", "--methods", "naive", method, "--seeds", "0"]) == 2
    )
    assert capsys.readouterr().err.splitlines()[-1] == f"error: there is no method {method!r}; {hint}"


def test_a_misspelt_subcommand_is_an_error_with_a_suggestion(capsys):
    assert main(["manifest", "folders"]) == 2
    assert capsys.readouterr().err == "error: there is no subcommand 'folders'; did you mean 'folder'?\n"


def test_an_interrupted_job_says_so_in_a_line_and_exits_130(capsys):
    def interrupted() -> str:
        """Be interrupted."""
        raise KeyboardInterrupt

    assert run(interrupted, []) == 130
    assert capsys.readouterr() == ("", "error: interrupted; run the same command again to continue\n")


def test_help_shows_the_documentation_of_the_function(capsys):
    assert run(work, ["--help"], prog="gblend work") == 0
    out = capsys.readouterr().out
    assert "Do the work." in out
    assert "How many." in out


def test_a_dict_of_functions_is_a_set_of_subcommands(capsys):
    assert run({"work": work, "other": work}, ["work", "--clips", "2"]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == "result-2-0.5"
    assert run({"work": work, "other": work}, ["wrk"]) == 2


def test_the_console_script_lists_its_jobs_and_guesses_misspelt_ones(capsys):
    assert main(["--help"]) == 0
    assert "preprocess" in capsys.readouterr().out
    assert main(["preproces"]) == 2
    assert "did you mean 'preprocess'" in capsys.readouterr().err


def test_the_console_script_tells_its_version(capsys):
    assert main(["--version"]) == 0
    assert capsys.readouterr().out == f"gblend {gblend.__version__}\n"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [(["predict"], "predict: loading PyTorch\n"), (["predict", "--quiet"], ""), (["manifest"], "")],
)
def test_a_job_that_starts_slowly_says_so_at_once(arguments, message, capsys, monkeypatch):
    def load(name: str) -> SimpleNamespace:
        assert capsys.readouterr() == ("", message)
        return SimpleNamespace(**{arguments[0]: lambda: "done"})

    monkeypatch.delitem(sys.modules, "torch", raising=False)
    monkeypatch.setattr("gblend.jobs.cli.importlib.import_module", load)
    assert main(arguments) == 0
    assert capsys.readouterr() == ("done\n", "")


@pytest.mark.filterwarnings("ignore:.*found in sys.modules:RuntimeWarning")
@pytest.mark.parametrize("job", JOBS)
def test_every_job_is_a_module_that_exits_with_its_status(job, monkeypatch):
    """So `python -m jobs.train` that fails is a failed job on a cluster."""
    monkeypatch.setattr(sys, "argv", ["", "--no-such-flag"])
    with pytest.raises(SystemExit) as ended:
        runpy.run_module(f"gblend.jobs.{job}", run_name="__main__")
    assert ended.value.code == 2


def in_a_task(cause: Exception) -> Exception:
    """What `ray.get` raises for an error in a task."""
    return RayTaskError("f", "\x1b[36mray::f()\x1b[39m\n  Traceback", cause).as_instanceof_cause()


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (in_a_task(InputError("ale-py has no game 'chess'")), "ale-py has no game 'chess'"),
        (in_a_task(OSError("no space")), "no space"),
        (in_a_task(JobError("not today")), "not today"),
        (in_a_task(in_a_task(InputError("deep"))), "deep"),
        (ConnectionError("\x1b[31mno cluster\x1b[0m\nthere"), "no cluster there"),
        (WorkerCrashedError(), str(WorkerCrashedError())),
    ],
)
def test_an_error_of_ray_or_in_a_task_is_one_line_without_colours(capsys, error, message):
    def fail() -> str:
        raise error

    assert run(fail, []) == 1
    assert capsys.readouterr().err == f"error: {message}\n"


@pytest.mark.parametrize("error", [TypeError("x"), AssertionError("x"), RuntimeError("x")])
@pytest.mark.parametrize("wrap", [lambda error: error, in_a_task])
def test_a_mistake_in_the_program_keeps_its_traceback(error, wrap):
    def fail() -> str:
        raise wrap(error)

    with pytest.raises(type(error)):
        run(fail, [])


@pytest.mark.slow
def test_an_error_in_a_real_task_is_one_line(ray_session, capsys):
    @ray.remote
    def task() -> None:
        raise InputError("bad clip")

    def work_in_ray() -> str:
        return ray.get(task.remote())

    assert run(work_in_ray, []) == 1
    assert capsys.readouterr().err == "error: bad clip\n"


def test_a_job_may_be_told_the_recipe_as_it_was_before_any_flag(capsys):
    def count(*, config: Flat[Counted], recipe: Unchanged[Counted] = None) -> str:
        """Count.

        Args:
            config: The recipe.
            recipe: What it was.
        """
        return f"{config.name} {config.clips} {recipe}"

    assert run(count, ["few", "--name", "mine", "--clips", "5"], recipes={"few": lambda: Counted(name="few")}) == 0
    assert capsys.readouterr().out.strip() == f"mine 5 {Counted(name='few')}"
    assert run(count, ["few", "--recipe.clips", "5"], recipes={"few": lambda: Counted(name="few")}) == 2


@pytest.mark.parametrize("job", COMMON_FLAGS)
def test_help_has_the_common_flags_and_help_all_has_every_one(job, help_of):
    short, full = help_of(job, "--help"), help_of(job, "--help-all")
    assert len(short.splitlines()) <= 24
    assert "--help-all" in short
    for flag in COMMON_FLAGS[job]:
        assert flag in short
        assert re.search(rf"{flag.split()[0]}[ ,]", full)
    assert not re.findall(r".*\bSTR\b", full)


def test_a_program_gets_the_flags_and_defaults_of_help_all(help_of, monkeypatch):
    """So the tests of releases, which call ``main([..., "--help"])``, check what users see."""
    of_program = interface.flags("train small-cpu")
    monkeypatch.setattr(interface, "help_text", lambda command: help_of(*command.split(), "--help-all"))
    assert interface.flags("train small-cpu") == of_program


@pytest.mark.parametrize("job", ["train", "compare"])
def test_help_all_names_every_method(job, help_of):
    assert BUILT_IN.keys() <= set(re.findall(r"([\w+-]+),", help_of(job, "--help-all")))


@pytest.fixture
def help_of(monkeypatch, capsys):
    """Run gblend as a whole process does, and return what it prints."""
    monkeypatch.setattr("gblend.jobs.cli.collect_rarely", lambda: None)
    monkeypatch.setenv("COLUMNS", "100")

    def call(*words):
        monkeypatch.setattr("sys.argv", ["gblend", *words])
        assert main() == 0
        return capsys.readouterr().out

    return call
