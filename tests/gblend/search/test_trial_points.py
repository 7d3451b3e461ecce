"""What is checked before the first trial: the points of a space, and whether begun trials still belong to it."""

import importlib
import math
import sys
from dataclasses import replace

import pytest

from gblend.errors import InputError
from gblend.runs.identity.same_work import code_checksums
from gblend.schemas import Task
from gblend.search.search_config import SearchOptions
from gblend.search.trial_files import begin_trial, end_trial, load_trials, trial_directory
from gblend.search.trial_points import draw_points, require_same_trials, require_usable_points
from gblend.storage.documents import write_json
from tests.support.tiny_search import make_search

OPTIONS = SearchOptions(search="random", scheduler="none", samples=3)

LAB = """
import gblend as gb

class Mine(gb.Method):
    label = "first"

def loss(logits, labels):
    return logits.sum(1)

def space(draw, config, heads):
    rate = draw.real("optim.learning_rate", 1e-3, 1e-2, scale="log")
    settings = {"optim.learning_rate": rate, "loss.callable": "edited_lab:loss", "model.tensor_width": 2}
    return gb.TrialConfig(method="edited_lab:Mine", settings=settings)
"""


@pytest.fixture
def edit(tmp_path, monkeypatch):
    """Writes the module with one replacement, and returns a search of its space."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def write(old="", new=""):
        (tmp_path / "edited_lab.py").write_text(LAB.replace(old, new))
        sys.modules.pop("edited_lab", None)
        importlib.invalidate_caches()
        return make_search(tmp_path / "out", space="edited_lab:space", split="holdout")

    yield write
    sys.modules.pop("edited_lab", None)


def begin(search, state):
    """Write the first trial, as from a processor whose last digits differ."""
    point = {name: math.nextafter(value, 0) for name, value in draw_points(search, OPTIONS)[0].point.items()}
    trial, directory = search.at(point).output, trial_directory(search.out, 0)
    code = code_checksums(trial.config(search.recipe), trial.method)
    begin_trial(directory, number=0, point=point, trial_config=trial, seed=0, code=code)
    end_trial(directory, state)


def outdated(search, options=OPTIONS):
    return require_same_trials(search, options, draw_points(search, options), load_trials(search.out))


@pytest.mark.parametrize("options", [OPTIONS, replace(OPTIONS, search="optuna"), replace(OPTIONS, scheduler="pbt")])
@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('width": 2', 'width": 128', r"\(model.tensor_width: 2 there, 128 now\)"),
        ("1e-3, 1e-2", "0.1, 1.0", "optim.learning_rate cannot be"),
        ('"edited_lab:Mine"', '"equal"', "method: edited_lab:Mine there, equal now"),
        ('"first"', '"second"', "edited_lab:Mine was edited"),
        ("sum(1)", "mean(1)", "edited_lab:loss was edited"),
    ],
)
def test_trials_from_before_an_edit_are_refused_with_the_change(edit, options, old, new, message):
    begin(edit(), "finished")
    assert outdated(edit("as gb", "as gb  # A comment changes nothing."), options) == []
    with pytest.raises(InputError, match=message):
        outdated(edit(old, new), options)


def test_a_wider_range_gives_a_random_search_other_points(edit):
    begin(edit(), "stopped")
    with pytest.raises(InputError, match=r"optim.learning_rate: \S+ there, \S+ now"):
        outdated(edit("1e-2", "0.5"))


def test_a_failed_trial_starts_anew_after_its_code_was_repaired(edit):
    begin(edit(), "failed")
    assert [trial.number for trial in outdated(edit("sum(1)", "mean(1)"))] == [0]


@pytest.mark.parametrize(
    ("name", "values", "message"),
    [
        ("model.tensor_widht", "[4]", "did you mean model.tensor_width"),
        ("batch_size", "[4, 0]", "batch_size must be at least 1, got 0 .--space edited_lab:space at "),
        ("batch_size", "['four']", "x four"),
        ("batch_size", "[{4}]", "x must choose among texts, numbers, None or tuples of them"),
        ("blend.smoothing", "[0.0, 0.5]", "blend.smoothing is read by"),
        ("patience", "[0, 2]", "--patience is not for a search"),
        ("keep_epoch_0", "['always']", "--keep-epoch-0 always is not for a search"),
        ("stand_in", "['never']", "stand_in must be the same in all trials"),
        ("epochs", "[9, 20]", "with --scheduler pbt, all trials need the recipe's 9 epochs, got 20"),
        ("blend.holdout_share", "[0.0]", "changes the holdout set, on which all trials are scored"),
        ("sampling", "['uniform', 'balanced']", "choose one metric for all with --measure-by"),
    ],
)
def test_a_space_with_an_unusable_point_is_refused(edit, name, values, message):
    search = edit('"model.tensor_width": 2', f'"{name}": draw.choice("x", {values})')
    options = replace(OPTIONS, scheduler="pbt", samples=8)
    tasks = {"": Task(name="action", kind="single", classes=("a", "b"))}
    with pytest.raises(InputError, match=message):
        require_usable_points(search, options, draw_points(search, options), tasks)


def test_a_search_of_0_3_0_that_ranks_by_two_metrics_continues_with_a_warning(edit, caplog):
    search = edit('"model.tensor_width": 2', '"sampling": draw.choice("x", ["uniform", "balanced"])')
    write_json(f"{search.out}/search.json", {"settings_version": 3})
    options, tasks = replace(OPTIONS, samples=8), {"": Task(name="action", kind="single", classes=("a", "b"))}
    require_usable_points(search, options, draw_points(search, options), tasks)
    assert "with --measure-by, and another --out" in caplog.text
