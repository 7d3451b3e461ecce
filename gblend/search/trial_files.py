"""Files of a search and its trials. A restarted search continues from them, without any state of Ray Tune.

search.json          the settings of the search, so that another search is not continued in its directory
data.json            where its dataset is now (`gblend.runs.dataset_location`)
trials/NNNN/         the directory of a trial:
    trial.json       its point, method, settings and seed; written first, and changed only if population based training
                     copies another trial (`gblend.search.population_based_training`)
    reached.json     its objective and cost after every epoch; written by worker 0
    run/             its run directory (`gblend.runs.run_files`)
    end.json         how it ended, and why it failed; written last

A trial with ``end.json`` is not changed any more. Other trials continue from the last saved state of their run.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from gblend.config.settings import flatten_settings, setting_differences, with_defaults
from gblend.config.versions import VERSION, VERSION_KEY
from gblend.errors import InputError
from gblend.runs.checkpoints import copy_checkpoint
from gblend.runs.dataset_location import DatasetLocation, write_location
from gblend.runs.run_files import (
    ANNOTATIONS_FILE,
    HOLDOUT_LIMIT,
    describe_data_change,
    identifying_settings,
    unchosen_settings,
)
from gblend.schemas.run import CHECKPOINT_FILE, CONFIG_FILE, STATE_DIRECTORY
from gblend.search.sampling import Point
from gblend.search.trial_config import SEARCH_FILE, TrialConfig, search_version
from gblend.search.trial_results import Trial, TrialEpoch, trial_epoch
from gblend.storage.documents import read_json, read_object, to_json, write_json
from gblend.storage.files import delete, exists, list_directory

TRIALS_DIRECTORY = "trials"

TRIAL_FILE, REACHED_FILE, END_FILE, RUN_DIRECTORY = "trial.json", "reached.json", "end.json", "run"


def require_same_search(out: str, settings: Mapping[str, Any], checksums: Mapping[str, str] | None = None) -> None:
    """Raise `InputError` if the directory has a search with other settings.

    A search of an earlier version lacks newer settings; it was made with their defaults. Its dataset may have moved:
    ``checksums`` are those of the one in ``settings``.
    """
    path, current = f"{out.rstrip('/')}/{SEARCH_FILE}", _json_values(settings)
    if not exists(path):
        return
    defaults = {name: value for name, value in flatten_settings(with_defaults({})).items() if name in current}
    written = read_object(path)
    stored = {**defaults, **written}
    data_change, hint = describe_data_change(out.rstrip("/"), written, current, checksums or {})
    ignored = ("data", "data_fingerprint", ANNOTATIONS_FILE, f"blend.{HOLDOUT_LIMIT}", VERSION_KEY)
    for settings in (stored, current):
        for name in (*ignored, *unchosen_settings(written)):
            settings.pop(name, None)
    if differences := [*setting_differences(stored, current), *data_change]:
        raise InputError(
            f"{out} holds another search ({'; '.join(differences)}); choose another --out or delete it{hint}"
        )


def write_search(out: str, settings: Mapping[str, Any], checksums: Mapping[str, str] | None = None) -> None:
    """Write the settings of a search to ``search.json``, and where its dataset is now to ``data.json``."""
    path, first = f"{out.rstrip('/')}/{SEARCH_FILE}", first_data_path(out)
    kept = {VERSION_KEY: search_version(out) or VERSION, **({"data": first} if first else {})}
    write_location(out.rstrip("/"), DatasetLocation(path=settings.get("data", ""), checksums=checksums or {}))
    write_json(path, _json_values({**settings, **kept}))


def first_data_path(out: str) -> str:
    """Return the path of the dataset that the search in this directory began with; empty if there is none."""
    return (_read(f"{out.rstrip('/')}/{SEARCH_FILE}") or {}).get("data", "")


def begun_workers(out: str) -> int | None:
    """Return the number of workers of each trial of the search in this directory; None if there is none."""
    path = f"{out.rstrip('/')}/{SEARCH_FILE}"
    return read_object(path).get("workers") if exists(path) else None


def trial_directory(out: str, number: int) -> str:
    """Return the directory of a trial.

    >>> trial_directory("s3://b/search", 7)
    's3://b/search/trials/0007'
    """
    return f"{out.rstrip('/')}/{TRIALS_DIRECTORY}/{number:04d}"


def begin_trial(directory: str, *, number: int, point: Point, trial_config: TrialConfig, seed: int) -> None:
    """Write ``trial.json``, or check that the same trial has begun in this directory before."""
    path = f"{directory}/{TRIAL_FILE}"
    stored = _read(path)
    current = _json_values({"number": number, "point": point, **trial_config.to_json(), "seed": seed})
    if stored is None:
        write_json(path, current)
    elif differences := setting_differences(stored, current):
        raise InputError(
            f"{directory} holds another trial: {'; '.join(differences)}; choose another --out or delete it"
        )


def take_over(directory: str, source: str, *, epoch: int, point: Point, trial_config: TrialConfig) -> bool:
    """Let a trial go on from another one, which is not training and has finished ``epoch`` epochs.

    ``point`` and ``trial_config`` are new, and describe the whole run, from its start. If this was done before, nothing
    changes, and the result is False.
    """
    trial, their_settings = read_json(f"{directory}/{TRIAL_FILE}"), read_json(f"{source}/{RUN_DIRECTORY}/{CONFIG_FILE}")
    copies = trial.get("taken_over", [])
    if any(copy["epoch"] == epoch for copy in copies):
        return False
    run = f"{directory}/{RUN_DIRECTORY}"
    settings = {**their_settings, "later": list(trial_config.settings.get("later", ()))}
    delete(run)
    write_json(f"{run}/{CONFIG_FILE}", settings)
    copy_checkpoint(
        f"{run}/{STATE_DIRECTORY}",
        identifying_settings(settings),
        of=f"{source}/{RUN_DIRECTORY}/{STATE_DIRECTORY}",
        their_settings=identifying_settings(their_settings),
    )
    write_json(f"{directory}/{REACHED_FILE}", read_json(f"{source}/{REACHED_FILE}"))
    copies = [*copies, {"epoch": epoch, "trial": read_json(f"{source}/{TRIAL_FILE}")["number"]}]
    # Written last: if the process ends before this line, the next start copies everything again.
    write_json(f"{directory}/{TRIAL_FILE}", {**trial, "point": point, **trial_config.to_json(), "taken_over": copies})
    return True


def write_reached(directory: str, metric: str, epochs: Sequence[TrialEpoch]) -> None:
    """Write the results after every epoch so far to ``reached.json``."""
    write_json(f"{directory}/{REACHED_FILE}", {"metric": metric, "reached": [to_json(epoch) for epoch in epochs]})


def read_reached(directory: str) -> tuple[TrialEpoch, ...]:
    """Read the results after every epoch so far."""
    stored = _read(f"{directory}/{REACHED_FILE}") or {"reached": []}
    return tuple(trial_epoch(values) for values in stored["reached"])


def end_trial(directory: str, state: Literal["finished", "stopped", "failed"], reason: str = "") -> None:
    """Write ``end.json`` unless it exists: the first reason is the right one."""
    if _read(f"{directory}/{END_FILE}") is None:
        write_json(f"{directory}/{END_FILE}", {"state": state, "reason": " ".join(reason.split())})


def load_trial(directory: str) -> Trial | None:
    """Load the trial of a directory, or return None if none has begun there."""
    trial = _read(f"{directory}/{TRIAL_FILE}")
    if trial is None:
        return None
    results = _read(f"{directory}/{REACHED_FILE}") or {"metric": "", "reached": []}
    end: dict[str, Any] = _read(f"{directory}/{END_FILE}") or {"state": "running", "reason": ""}
    return Trial(
        number=trial["number"],
        point=trial["point"],
        trial_config=TrialConfig.from_json(trial),
        seed=trial["seed"],
        state=end["state"],
        reason=end["reason"],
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


def _json_values(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Convert settings to what reading them from JSON returns: tuples become lists."""
    return json.loads(json.dumps(dict(settings)))
