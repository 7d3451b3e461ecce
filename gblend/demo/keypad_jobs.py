"""The jobs of ``gblend demo --keypad``: their settings, their commands, and a summary of their results."""

import json
from dataclasses import dataclass
from pathlib import Path

from gblend.demo.ray_jobs import WORKERS
from gblend.errors import JobError
from gblend.methods import label_of_row
from gblend.results.text_format import aligned, decimal
from gblend.runs.finished_runs import FinishedRun, read_run, read_runs
from gblend.search.final_comparison import UNSEARCHED, WINNER
from gblend.search.point_text import with_point
from gblend.search.race import RECIPE_TRIAL
from gblend.search.sampling import Point
from gblend.search.stored_models import compare_models
from gblend.search.trial_files import RUN_DIRECTORY, load_trials, trial_directory
from gblend.search.trial_results import Trial
from gblend.search.winner import read_selection
from gblend.storage.documents import read_json

SEED = 0
"""Seed of all trainings. It is the default of `gblend tune`."""

SETTINGS_FILE = "settings.json"

SETTINGS = json.loads(Path(__file__).with_name("keypad_settings.json").read_text())
"""They are a file, because `make demo-keypad` trains with them too. The tutorial explains them."""

SCHEDULE = "--blend.first-epochs 2 --blend.next-epochs 2 --blend.probe-end last"
"""These are not among the `SETTINGS`, because `compare` would warn that none of its methods uses them."""


def job_commands(*, compare: str, tune: str = "", predict: str = "") -> dict[str, str]:
    """Return the commands by their titles. Each argument has the flags that say where its job computes."""
    commands = {
        "preprocess on Ray Data: decode the frames, and compute optical flow and log-mel spectrograms": (
            'gblend preprocess --manifest "$OUT/clips.parquet" --videos "$OUT/videos" --out "$OUT/data" '
            "--rgb.fps 10 --rgb.short-side-px 25 --flow.preset fast --flow.codec raw"
        ),
        "compare on Ray Train: does a model of the frames (rgb) get worse if it also reads the audio?": (
            f'gblend compare "$OUT/{SETTINGS_FILE}" --data "$OUT/data" --out "$OUT/comparison" '
            f"--methods uni:rgb naive equal --seeds {SEED} {compare}"
        ),
        "tune on Ray Tune: train Gradient-Blending, which estimates a loss weight for each head, and two variants": (
            f'gblend tune "$OUT/{SETTINGS_FILE}" --data "$OUT/data" --out "$OUT/search" '
            f"--space schedules --num-samples 3 --no-retrain {SCHEDULE} {tune}"
        ),
        "predict on Ray Data: classify the test videos with the model of the search's winner": (
            f'gblend predict --run "$OUT/search" "$OUT/videos/test" --out "$OUT/predictions.parquet" '
            f"--clips 1 {predict}"
        ),
    }
    return {title: command.rstrip() for title, command in commands.items()}


JOBS = job_commands(compare=f"--workers {WORKERS}")
"""The jobs that the demo submits to its own cluster."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SearchScores:
    """The winner of a search, and the test scores of its model and of that of trial 0."""

    winner: Trial
    winner_changes: Point
    """The values in which the winner differs from trial 0."""
    winner_score: float
    recipe_score: float


@dataclass(frozen=True, kw_only=True, slots=True)
class Accuracies:
    """Test accuracies of the demo's models."""

    frames: float
    naive: float
    equal: float
    online: float
    """That of trial 0."""
    winner: float


@dataclass(frozen=True, kw_only=True, slots=True)
class Summary:
    """What the jobs have found."""

    accuracies: Accuracies
    winner_trial: int
    winner_method: str
    """With the settings in which it differs from the recipe."""

    def __str__(self) -> str:
        return "\n".join([self.table(), "", self._differences(), self._winner(), CAVEAT])

    def table(self) -> str:
        """Return the test accuracy of each model."""
        rows = {
            "frames alone": self.accuracies.frames,
            f"frames and audio, {label_of_row('naive')}": self.accuracies.naive,
            f"frames and audio, {label_of_row('equal')}": self.accuracies.equal,
            f"frames and audio, {label_of_row('online')} (trial {RECIPE_TRIAL})": self.accuracies.online,
            f"frames and audio, the search's winner (trial {self.winner_trial})": self.accuracies.winner,
        }
        return aligned(["model", "test accuracy"], [[name, decimal(score)] for name, score in rows.items()])

    def _differences(self) -> str:
        scores = self.accuracies
        return (
            f"With audio, naive training scored {_relation(scores.naive, scores.frames)} the frames alone. The paper's "
            f"method, with gblend's rules against noise (trial {RECIPE_TRIAL}), scored "
            f"{_relation(scores.online, scores.naive)} naive training, {_relation(scores.online, scores.equal)} equal "
            f"weights, and {_relation(scores.online, scores.frames)} the frames alone."
        )

    def _winner(self) -> str:
        if self.winner_trial == RECIPE_TRIAL:
            return (
                f"The search kept trial {RECIPE_TRIAL}, because no variant led it by more than a standard error on val."
            )
        return (
            f"On val, the search chose a variant that is not in the paper: {self.winner_method}. On test, it scored "
            f"{_relation(self.accuracies.winner, self.accuracies.online)} trial {RECIPE_TRIAL}."
        )


CAVEAT = "The videos, networks and settings were designed to show the paper's effect, and these scores are of one seed."


def is_of_earlier_demo(out: Path) -> bool:
    """Whether a directory is of the demo of 0.12.0, which had other videos, and whose settings name no encoder."""
    path = out / SETTINGS_FILE
    return path.exists() and not read_json(str(path)).get("model", {}).get("encoders")


def read_models(out: str, *, winner_trial: int) -> dict[str, FinishedRun]:
    """Read the run of each model, by its name in `Accuracies`."""
    baselines = {run.result.method: run for run in _read_baselines(out)}
    trials = {"online": RECIPE_TRIAL, "winner": winner_trial}
    directories = {model: trial_directory(f"{out}/search", number) for model, number in trials.items()}
    return {
        "frames": baselines["uni:rgb"],
        "naive": baselines["naive"],
        "equal": baselines["equal"],
        **{model: read_run(f"{directory}/{RUN_DIRECTORY}") for model, directory in directories.items()},
    }


def _read_baselines(out: str) -> list[FinishedRun]:
    """Leave out the seeds that a user has added to the comparison."""
    return [run for run in read_runs(f"{out}/comparison") if run.result.seed == SEED]


def read_summary(out: str) -> Summary:
    """Read the scores that the jobs have stored in a directory."""
    results = [run.result for run in _read_baselines(out)]
    baselines = {result.method: score.value for result in results if (score := result.primary_score("test"))}
    found = read_search(f"{out}/search")
    return Summary(
        accuracies=Accuracies(
            frames=baselines["uni:rgb"],
            naive=baselines["naive"],
            equal=baselines["equal"],
            online=found.recipe_score,
            winner=found.winner_score,
        ),
        winner_trial=found.winner.number,
        winner_method=with_point(found.winner.trial_config, found.winner_changes),
    )


def read_search(search: str) -> SearchScores:
    """Read the test scores of the trials' own models, also if a race has followed."""
    selection = read_selection(search, load_trials(search))
    if selection is None or selection.baseline is None:
        raise JobError(f"trial {RECIPE_TRIAL} has failed (the log of `tune` has why); run the demo again to retry it")
    if (models := compare_models(search, selection)) is None:
        raise JobError(f"{search} has a winner that the demo has not scored; delete it, and run the demo again")
    table = models.tables[0]
    scores = {row.method: table.score(row) for row in table.rows}
    recipe_row = WINNER if selection.keeps_recipe else UNSEARCHED
    if recipe_row not in scores:
        raise JobError(f"{search} lacks the run of trial {RECIPE_TRIAL}; delete the search, and run the demo again")
    recipe = selection.baseline.point
    return SearchScores(
        winner=selection.winner,
        winner_changes={name: value for name, value in selection.winner.point.items() if value != recipe.get(name)},
        winner_score=scores[WINNER],
        recipe_score=scores[recipe_row],
    )


def _relation(score: float, other: float) -> str:
    """Compare two scores as the table shows them.

    >>> _relation(0.87, 0.96), _relation(0.9467, 0.8733), _relation(0.9, 0.9)
    ('0.090 below', '0.074 above', 'the same as')
    """
    difference = round(score, 3) - round(other, 3)
    if difference == 0:
        return "the same as"
    return f"{decimal(abs(difference))} {'above' if difference > 0 else 'below'}"
