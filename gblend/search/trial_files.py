"""Files of a search and its trials. A restarted search continues from them, without any state of Ray Tune.

search.json          the settings and rules of the search (`gblend.search.search_file`)
data.json            where its dataset is now (`gblend.runs.identity.dataset_location`)
budget.json          the number of its trials, and the time that it has used (`gblend.search.budget`)
trials/NNNN/         the directory of a trial:
    trial.json       its point, method, settings and seed; written first, and changed only if population based training
                     copies another trial (`gblend.search.population_based_training`)
    reached.json     its objective and cost after every epoch; written by worker 0
    run/             its run directory (`gblend.runs.identity.run_files`)
    end.json         how it ended, and why it failed; written last

A finished or stopped trial is not changed any more. Other trials continue from the last saved state of their run.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal

from gblend.config import TrainConfig
from gblend.runs.checkpoints import copy_checkpoint
from gblend.runs.divergence import can_try_again, return_to_last_finite
from gblend.runs.evaluation_files import DIRECTORY as EVALUATION_DIRECTORY
from gblend.runs.identity.run_files import delete_ray_directories, identifying_settings
from gblend.runs.identity.same_work import code_changes, code_checksums, stored_code
from gblend.runs.tracking.loggers import LOGS_FILE, TENSORBOARD_DIRECTORY
from gblend.schemas.run import CHECKPOINT_FILE, CONFIG_FILE, RUN_FILES, STATE_DIRECTORY
from gblend.search.sampling import Point, plain_value
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_results import Trial, TrialEpoch, trial_epoch, write_trials
from gblend.storage.documents import read_json, read_object, to_json, write_json
from gblend.storage.files import delete, exists, list_directory
from gblend.storage.own_files import delete_own

TRIALS_DIRECTORY, TRIALS_FILE = "trials", "trials.parquet"

TRIAL_FILE, REACHED_FILE, END_FILE, RUN_DIRECTORY = "trial.json", "reached.json", "end.json", "run"


def trial_directory(out: str, number: int) -> str:
    """Return the directory of a trial.

    >>> trial_directory("s3://b/search", 7)
    's3://b/search/trials/0007'
    """
    return f"{out.rstrip('/')}/{TRIALS_DIRECTORY}/{number:04d}"


def begin_trial(
    directory: str,
    *,
    number: int,
    point: Point,
    trial_config: TrialConfig,
    seed: int,
    code: Mapping[str, str] | None = None,
) -> None:
    """Write ``trial.json``.

    ``code`` has the trial's `gblend.runs.identity.same_work.code_checksums`.
    """
    values = {"number": number, "point": point, **trial_config.to_json(), "seed": seed, "code": code or {}}
    write_json(f"{directory}/{TRIAL_FILE}", values)


def code_edits(trial: Trial, recipe: TrainConfig) -> list[str]:
    """Describe which custom code of a trial has changed since it began."""
    # Up to 0.6.0, only its run had the checksum of the method.
    stored = stored_code(_read(f"{trial.directory}/{RUN_DIRECTORY}/{CONFIG_FILE}") or {})
    stored |= read_json(f"{trial.directory}/{TRIAL_FILE}").get("code", {})
    config = trial.trial_config
    return code_changes(stored, code_checksums(config.config(recipe), config.method)) if stored else []


def take_over(directory: str, source: str, *, epoch: int, point: Point, trial_config: TrialConfig) -> bool:
    """Let a trial continue from the checkpoint of a paused ``source`` trial that has finished ``epoch`` epochs.

    ``point`` and ``trial_config`` are new, and describe the whole run, from its start. If this was done before, nothing
    changes, and the result is False.
    """
    trial, their_settings = read_json(f"{directory}/{TRIAL_FILE}"), read_json(f"{source}/{RUN_DIRECTORY}/{CONFIG_FILE}")
    copies = trial.get("taken_over", [])
    if any(copy["epoch"] == epoch for copy in copies):
        return False
    run = f"{directory}/{RUN_DIRECTORY}"
    settings = {**their_settings, "later": list(trial_config.settings.get("later", ()))}
    _delete_runs(run)
    write_json(f"{run}/{CONFIG_FILE}", settings)
    copy_checkpoint(
        f"{run}/{STATE_DIRECTORY}",
        identifying_settings(settings),
        of=f"{source}/{RUN_DIRECTORY}/{STATE_DIRECTORY}",
        their_settings=identifying_settings(their_settings),
    )
    write_json(f"{directory}/{REACHED_FILE}", read_json(f"{source}/{REACHED_FILE}"))
    theirs = read_json(f"{source}/{TRIAL_FILE}")
    copies = [*copies, {"epoch": epoch, "trial": theirs["number"]}]
    # Written last: if the process ends before this line, the next start copies everything again.
    changes = {"point": point, **trial_config.to_json(), "taken_over": copies, "code": theirs.get("code", {})}
    write_json(f"{directory}/{TRIAL_FILE}", {**trial, **changes})
    return True


def write_reached(directory: str, metric: str, epochs: Sequence[TrialEpoch], *, split: str = "val") -> None:
    """Write the results after every epoch so far to ``reached.json``."""
    write_json(
        f"{directory}/{REACHED_FILE}",
        {"metric": metric, "split": split, "reached": [to_json(epoch) for epoch in epochs]},
    )


def read_reached(directory: str) -> tuple[TrialEpoch, ...]:
    """Read the results after every epoch so far."""
    stored = _read(f"{directory}/{REACHED_FILE}") or {"reached": []}
    return tuple(trial_epoch(values) for values in stored["reached"])


def end_trial(
    directory: str, state: Literal["finished", "stopped", "failed"], reason: str = "", failure: str = ""
) -> None:
    """Write ``end.json`` unless it exists: the first reason is the right one."""
    if _read(f"{directory}/{END_FILE}") is None:
        write_json(f"{directory}/{END_FILE}", {"state": state, "reason": " ".join(reason.split()), "failure": failure})


def retry_trial(directory: str) -> None:
    """Let a failed trial continue from its last finite checkpoint."""
    if can_try_again(run := f"{directory}/{RUN_DIRECTORY}"):
        return_to_last_finite(run, identifying_settings(read_object(f"{run}/{CONFIG_FILE}")))
    delete(f"{directory}/{END_FILE}")


def discard_trial(trial: Trial, *, shared: str) -> None:
    """Delete a trial that starts anew, and the ``shared`` runs if they may have used the trial's former custom code."""
    code = read_json(f"{trial.directory}/{TRIAL_FILE}").get("code", {})
    if code.keys() - {trial.trial_config.method.partition("(")[0]}:  # They are runs of built-in methods.
        _delete_runs(shared)
    _delete_runs(trial.directory)


def _delete_runs(directory: str) -> None:
    names = (*RUN_FILES, LOGS_FILE, TENSORBOARD_DIRECTORY, EVALUATION_DIRECTORY, TRIAL_FILE, REACHED_FILE, END_FILE)
    delete_own(directory, "|".join(map(re.escape, names)), at_any_depth=True)


def delete_checkpoints(directory: str) -> None:
    """Delete the checkpoints of a stopped trial, which nothing continues."""
    delete(f"{directory}/{RUN_DIRECTORY}/{STATE_DIRECTORY}")


def load_trial(directory: str) -> Trial | None:
    """Load the trial of a directory, or return None if none has begun there."""
    trial = _read(f"{directory}/{TRIAL_FILE}")
    if trial is None:
        return None
    results = _read(f"{directory}/{REACHED_FILE}") or {"metric": "", "reached": []}
    end: dict[str, Any] = _read(f"{directory}/{END_FILE}") or {"state": "running", "reason": ""}
    return Trial(
        number=trial["number"],
        point={name: plain_value(value, name) for name, value in trial["point"].items()},
        trial_config=TrialConfig.from_json(trial),
        seed=trial["seed"],
        state=end["state"],
        reason=end["reason"],
        failure=end.get("failure", ""),
        split=results.get("split", "val"),
        metric=results["metric"],
        reached=tuple(trial_epoch(values) for values in results["reached"]),
        directory=directory,
        checkpoint=_checkpoint(directory, end["state"]),
    )


def load_trials(out: str) -> list[Trial]:
    """Load all trials of a search, sorted by number."""
    names = list_directory(f"{out.rstrip('/')}/{TRIALS_DIRECTORY}")
    trials = (load_trial(trial_directory(out, int(name))) for name in names if name.isdecimal())
    return [trial for trial in trials if trial is not None]


def collect_trials(out: str) -> list[Trial]:
    """Return all trials when none is training.

    Write ``trials.parquet``, and delete the leftovers of a killed job.
    """
    trials = load_trials(out)
    for at, trial in enumerate(trials):
        if trial.state == "stopped":
            delete_checkpoints(trial.directory)
            trials[at] = replace(trial, checkpoint="")
    write_trials(f"{out}/{TRIALS_FILE}", trials)
    delete_ray_directories(out)
    return trials


def _checkpoint(directory: str, state: str) -> str:
    """Return the path of the final weights, or of the last saved state if the trial is not finished."""
    run = f"{directory}/{RUN_DIRECTORY}"
    if state == "finished":
        return f"{run}/{CHECKPOINT_FILE}"
    numbers = [name for name in list_directory(f"{run}/{STATE_DIRECTORY}") if name.isdecimal()]
    return f"{run}/{STATE_DIRECTORY}/{numbers[-1]}" if numbers else ""


def _read(path: str) -> Any:
    """Read a JSON file, or return None if it does not exist."""
    return read_json(path) if exists(path) else None
