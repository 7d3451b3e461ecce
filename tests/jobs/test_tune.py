"""`gblend tune`: searches that train on a few clips, and flags that are refused before a search starts."""

import json
import os
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import ray
from ray.tune.schedulers import FIFOScheduler, TrialScheduler

from benchmarks.shared.processes import descendants
from gblend.api.search_request import identifying_settings, open_search
from gblend.config import EncodersConfig
from gblend.data.run_data import load_run_data, without_test
from gblend.jobs.cli import main
from gblend.methods import RunSpec
from gblend.process.durations import Report
from gblend.recipes import small_cpu
from gblend.runs.runner import Runner
from gblend.schemas import Task
from gblend.schemas.heads import tasks_by_key
from gblend.search import run_search as module
from gblend.search.final_comparison import plan_rows, winner_and_baselines
from gblend.search.population_based_training import generation_ends
from gblend.search.run_search import run_search
from gblend.search.sampling import random_points
from gblend.search.search_config import SearchOptions
from gblend.search.search_file import require_same_search, write_search
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_points import draw_points, require_not_drawn, require_same_trials, require_usable_points
from gblend.search.trial_task import shared_runs_id
from gblend.workers.worker import WorkerTask, process_here
from tests.support.interrupted_runs import assert_same_run
from tests.support.tiny_search import COMPUTE, CONFIG, make_search, write_data

OPTIONS = SearchOptions(search="random", scheduler="asha", samples=3)

CUSTOM = "gblend.search.search_spaces:blends"

SMALL = "--modalities rgb logmel --input.crop-px 8 --input.scale-px 8 --input.frames 2 --input.mel-frames 8 --workers 1"


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    return write_data(tmp_path_factory.mktemp("clips") / "data")


class WorkerHere:
    """Trains trials in this process, one after another: they would share random numbers."""

    def start(self) -> None:
        """Start at once."""

    def run(self, task: WorkerTask, report: Report) -> Any:
        return task.work(process_here(COMPUTE, sharers=1))

    def request_stop(self) -> None:
        """Save nothing."""

    def stop(self) -> None:
        """End at once."""


@pytest.mark.release
def test_the_worse_trial_of_a_population_copies_the_better_one_and_both_can_be_trained_from_the_start(
    data, tmp_path, ray_session
):
    config = replace(CONFIG, epochs=2)
    assert generation_ends(config.epochs) == [1, 2]
    out = tmp_path / "population"
    search = make_search(out, data=data, recipe=config, space="weights")
    options = SearchOptions(search="random", scheduler="pbt", samples=2, max_concurrent=2)
    trials = run_search(search, options, workers=[WorkerHere()])
    assert [trial.state for trial in trials] == ["finished", "finished"]
    (generation,) = json.loads((out / "generations.json").read_text())
    (copy,) = generation["taken_over"]
    objectives = [generation["objectives"][str(number)] for number in (0, 1)]
    assert copy["from"] == max((0, 1), key=lambda number: (objectives[number], -number)) != copy["trial"]
    assert trials[copy["trial"]].trial_config.settings["later"]
    run_data = without_test(load_run_data(data, config), data)
    assert require_same_trials(search, options, draw_points(search, options), trials) == []
    assert set(run_data.splits) == {"val"}
    for trial in trials:
        alone = Runner(data=run_data, config=trial.trial_config.config(config), data_path=data)
        alone.run(RunSpec(method="fixed", seed=0), str(tmp_path / str(trial.number)))
        assert_same_run(Path(trial.directory) / "run", tmp_path / str(trial.number))


class StopAll(FIFOScheduler):
    """Stops every trial after its first epoch."""

    def on_trial_result(self, tune_controller, trial, result):
        return TrialScheduler.STOP


def placement_group_cleaners():
    return {process.pid for process in descendants(os.getpid()) if "PlacementGroupCleaner" in process.command}


@pytest.mark.release
def test_a_group_of_workers_goes_on_with_the_next_trial_when_one_is_stopped(data, tmp_path, monkeypatch, ray_session):
    of_other_tests = placement_group_cleaners()  # Without a dashboard, a cleaner misses the death of its controller.
    monkeypatch.setattr(module, "make_scheduler", lambda name: StopAll())
    config, compute = replace(CONFIG, epochs=10), replace(COMPUTE, workers=2)
    fingerprint = load_run_data(data, config).fingerprint
    search = make_search(tmp_path, data=data, fingerprint=fingerprint, recipe=config, space="weights", compute=compute)
    options = SearchOptions(search="random", scheduler="asha", samples=2, max_concurrent=1)
    for trial in run_search(search, options):
        assert trial.state == "stopped"
        assert len(trial.reached) == 1
        assert not (Path(trial.directory) / "run" / "state").exists()
    assert not list(tmp_path.rglob("ray-*"))
    deadline = time.monotonic() + 60  # Ray needs some time to update its free resources and to end its processes.
    while ray.available_resources().get("CPU", 0) < 2 or placement_group_cleaners() - of_other_tests:
        assert time.monotonic() < deadline, ray.available_resources()
        time.sleep(0.2)


def test_the_runs_of_each_winner_and_of_its_baselines_have_their_own_directories(data, tmp_path):
    """A search that continues may find another winner, with another learning rate for the baselines."""

    def directories(rate: float) -> dict[str, str]:
        winner = TrialConfig(method="tracked", settings={"blend.first_epochs": 1, "optim.learning_rate": rate})
        rows = plan_rows(winner, CONFIG, (1,), data=data, out=str(tmp_path), compute=COMPUTE)
        return {row.name: str(Path(*(run.directory for run in row.plan.runs))) for row in rows}

    first, other = directories(0.2), directories(0.1)
    assert first == directories(0.2)
    assert len({*first.values(), *other.values()}) == 8  # The two with the recipe's settings are the same.


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--blend.ogm-alpha", "0.3"], "blend.ogm_alpha is read by ogm-ge only, not by"),
        (
            ["--space", CUSTOM, "--name", "mine", "--blend.first-epochs", "2"],
            "--blend.first-epochs 2 would not be used",
        ),
        (["--space", CUSTOM, "--blend.first-epochs", "2"], f"2 would not be used: --space {CUSTOM} draws it"),
        (["--space", "mine"], "--space must be blends or schedules or weights or module:function, got 'mine'"),
        (["--first-cut-epoch", "0"], "--first-cut-epoch must be a whole number of at least 1, got 0"),
        (["--first-cut-epoch", "2", "--scheduler", "none"], "--first-cut-epoch 2 is for --scheduler asha or median"),
        (["--time-limit-s", "0"], "--time-limit-s must be positive"),
        (["--later", "1 optim.learning_rate 0.1"], "--later is not for a search"),
        (
            ["--final-seeds", "0"],
            "--final-seeds must be one or more seeds, none negative and none the seed of the search (0)",
        ),
        (["--final-seeds", "-1", "2"], "--final-seeds must be one or more seeds, none negative and none the seed"),
        (["--scheduler", "pbt", "--num-samples", "1"], "--scheduler pbt needs a population of --num-samples 2 or more"),
    ],
)
def test_flags_that_a_search_cannot_use_are_refused_in_one_line(data, tmp_path, capsys, arguments, message):
    line = f"tune small-cpu --data {data} --out {tmp_path} {SMALL}".split()
    assert main([*line, *arguments]) == 1
    error = capsys.readouterr().err.strip()
    assert message in error
    assert "\n" not in error


TOUCH = EncodersConfig(other={"touch": "mine:encoder"})


def test_a_search_can_train_probes_sequentially_although_some_trials_have_none(tmp_path):
    """Sequential probes need less memory and give the same results. The baseline with probes uses them too."""
    recipe = replace(small_cpu(), blend=replace(small_cpu().blend, probes="sequential"))
    search = make_search(tmp_path, recipe=recipe)
    samples = random_points(search.draw_trial, seed=0, count=8)
    assert {sample.output.method for sample in samples} == {"online", "tracked"}
    require_usable_points(
        search, OPTIONS, samples, tasks_by_key((Task(name="action", kind="single", classes=("a", "b")),))
    )
    for sample in samples:
        rows = winner_and_baselines(sample.output, recipe)
        probes = {name: row.config(recipe).blend.probes for name, row in rows.items()}
        winner_probes = "sequential" if sample.output.method == "online" else "shared"
        assert probes == {
            "found": winner_probes,
            "unsearched": "sequential",
            "online (10, 5)": "sequential",
            "equal": "shared",
            "recipe": "shared",
        }


def test_all_rows_of_the_final_comparison_start_alike_and_step_as_far():
    recipe = replace(CONFIG, blend=replace(CONFIG.blend, start="uni", scale="heads"))
    rows = winner_and_baselines(TrialConfig(method="tracked", settings={"blend.first_epochs": 2}), recipe)
    blends = {name: row.config(recipe).blend for name, row in rows.items()}
    assert {blend.start for blend in blends.values()} == {"uni"}
    assert blends["equal"].scale == blends["found"].scale == "heads"


def test_a_search_accepts_custom_modalities(tmp_path):
    recipe = small_cpu()
    touched = replace(recipe, model=replace(recipe.model, encoders=TOUCH))
    search = make_search(tmp_path, recipe=touched)
    require_not_drawn(search, draw_points(search, OPTIONS), recipe=recipe)


def test_a_custom_recipe_may_set_what_the_space_draws(tmp_path):
    mine = replace(CONFIG, name="mine", blend=replace(CONFIG.blend, first_epochs=2))
    search = make_search(tmp_path, recipe=mine)
    require_not_drawn(search, draw_points(search, OPTIONS), recipe=mine)


def test_a_dataset_without_val_and_test_is_refused(tmp_path, capsys):
    data = write_data(tmp_path / "data", splits=("train",))
    assert main(f"tune small-cpu --data {data} --out {tmp_path}/out {SMALL}".split()) == 1
    assert "has no labelled clip in val or test, on which the winner of a search is compared" in capsys.readouterr().err


def test_a_dry_run_prints_the_cost_and_writes_nothing(data, tmp_path, capsys):
    line = f"tune small-cpu --data {data} --out {tmp_path}/out {SMALL} --space weights --num-samples 4 --dry-run"
    assert main(line.split()) == 0
    # A run costs 10, or 40 with probes, as the first trial. Two trials may stop after 5. All four may race with two
    # seeds. Three final seeds train two rows with probes, and one to three without.
    assert capsys.readouterr().out.splitlines()[-4:] == [
        "in all: 330 to 540 branch epochs, as much as 8.2 to 13.5 runs of the recipe's online",
        "search: 4 trials, 60 to 70 branch epochs, first cut after epoch 5",
        "race of the best trials: 0 to 140 branch epochs",
        "final comparison: 270 to 330 branch epochs",
    ]
    assert main([*line.split(), "--no-retrain", "--seed", "1", "--final-seeds", "1"]) == 0
    printed = capsys.readouterr()
    assert printed.out.splitlines()[-2:] == [
        "in all: 60 to 70 branch epochs, as much as 1.5 to 1.8 runs of the recipe's online",
        "search: 4 trials, 60 to 70 branch epochs, first cut after epoch 5",
    ]
    assert "--final-seeds has no effect with --no-retrain" in printed.out + printed.err
    assert not (tmp_path / "out").exists()


def test_a_search_continues_with_more_micro_batches_and_accepts_what_its_recipe_sets(data, tmp_path):
    recipe, ids = CONFIG.with_settings({"blend.ogm_alpha": 0.8, "batch_size": 9}), set()
    for count in (1, 2, 3):
        config = replace(recipe, micro_batches=count)
        search, tasks, _ = open_search(data, str(tmp_path), config, COMPUTE, space="weights", seed=0, defaults=recipe)
        require_usable_points(search, OPTIONS, draw_points(search, OPTIONS), tasks)
        for step in (require_same_search, write_search):
            step(search.out, identifying_settings(search, OPTIONS))
        ids.add(shared_runs_id(config, search))
    assert len(ids) == 1


def test_the_controls_get_the_settings_in_the_name_of_the_winners_method():
    assert winner_and_baselines(TrialConfig(method="naive(epochs=7)"), CONFIG)["equal"].config(CONFIG).epochs == 7
