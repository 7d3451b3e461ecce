"""The settings that identify a run, and checks of whether a directory holds a given run (`gblend.schemas.run`)."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from gblend.config import TrainConfig
from gblend.config.automatic_rules import HARDLY_TRAINED, RULES
from gblend.config.roles import Role, names_with
from gblend.config.settings import flatten_settings, settings_to_repeat
from gblend.config.versions import VERSION, VERSION_KEY, version_of
from gblend.data.annotations import is_usable_table
from gblend.data.run_data import RunData
from gblend.errors import InputError
from gblend.methods import RunSpec
from gblend.runs.identity.changed_clips import describe_changed_clips
from gblend.runs.identity.dataset_location import DatasetLocation, describe_other_dataset
from gblend.runs.identity.same_work import CODE, code_checksums, work_changes
from gblend.runs.identity.starting_weights import describe_weights, source_path
from gblend.schemas.run import CONFIG_FILE, RESULT_FILE, SEARCH_FILE, RunResult, run_result
from gblend.scoring.compared_by import as_compared
from gblend.storage.documents import read_object
from gblend.storage.files import delete, exists, list_directory

Value = TypeVar("Value")


PREDICT_BY, MEASURE_BY = "predict_by", "measure_by"
"""Settings that do not identify a run: they only select which of the scores counts. With ``patience``, they do,
because this score chooses the epoch that is kept."""

ANNOTATIONS = "annotations"
"""Hash of the labels, groups and splits (`gblend.data.fingerprints`). It does not identify a run either, because
``data_fingerprint`` does, and earlier versions did not store it."""

ANNOTATIONS_FILE = "annotations_file"
"""Name of the annotation table in the dataset directory.
A stopped run can resume with it after a correction."""

NO_IDENTITY = (*names_with(TrainConfig, Role.NO_IDENTITY), "blend.probe_pass", VERSION_KEY, ANNOTATIONS)
"""Entries of ``config.json`` that do not identify a run. ``probe_pass`` is the former name of ``probes``."""

WITHOUT_RULES = 5
"""The last settings version without automatic rules."""

RULES_AS_SETTINGS = 7
"""The first version in which settings choose among them."""

HOLDOUT_LIMIT = "holdout_max_clips"
"""Setting of ``blend`` that does not identify a run: where it changes V, it also changes ``data_fingerprint``."""


def run_settings(spec: RunSpec, config: TrainConfig, data: RunData, data_path: str) -> dict[str, Any]:
    """Return the contents of ``config.json``: everything that decides the run."""
    code = code_checksums(config, spec.method)
    return {
        **config.to_json(),
        VERSION_KEY: VERSION,
        "init": source_path(config.init),
        "method": spec.method,
        "seed": spec.seed,
        "data": data_path,
        "data_fingerprint": data.fingerprint,
        ANNOTATIONS: data.annotations,
        ANNOTATIONS_FILE: data.annotations_file,
        **describe_weights(config),
        **({CODE: [[*each] for each in code.items()]} if code else {}),
    }


def identifying_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that identify a run.

    These are all but `NO_IDENTITY`, `PREDICT_BY` and `MEASURE_BY`.

    >>> identifying_settings({"epochs": 3, "blend": {"probes": "spread", "smoothing": 0.5}, "predict_by": "stack"})
    {'epochs': 3, 'blend': {'smoothing': 0.5}}
    """
    others = (*NO_IDENTITY, *(() if settings.get("patience") else (PREDICT_BY, MEASURE_BY)))

    def identifying(section: Mapping[str, Any], prefix: str) -> dict[str, Any]:
        kept = {key: value for key, value in section.items() if prefix + key not in others}
        return {key: identifying(v, f"{prefix}{key}.") if isinstance(v, Mapping) else v for key, v in kept.items()}

    return identifying(settings, "")


def version_of_new_run(config: TrainConfig, *, group: str, needed: Iterable[str]) -> int:
    """Return the settings version of a run, given its comparison or search and the runs that it builds on.

    Beside runs of an earlier release, it trains as they did, unless its settings choose among the automatic rules.
    """
    files = [f"{directory}/{CONFIG_FILE}" for directory in needed]
    if group:
        files.append(f"{group}/{SEARCH_FILE}")
        for folder in (f"{group}/runs", f"{group}/probes"):
            files += [f"{folder}/{name}/{CONFIG_FILE}" for name in list_directory(folder)]
    earliest = min((version_of(read_object(file)) for file in files if exists(file)), default=VERSION)
    chooses_rules = settings_to_repeat(TrainConfig(name=config.name), config).keys() & (RULES.keys() - {HARDLY_TRAINED})
    if earliest <= WITHOUT_RULES and not chooses_rules:
        return WITHOUT_RULES
    return max(earliest, RULES_AS_SETTINGS)


def settings_to_keep(directory: str, settings: dict[str, Any]) -> dict[str, Any]:
    """Return the settings to write to ``config.json``, once `finished_run` has accepted the directory.

    A run that an earlier version started keeps its settings as they are, because its checkpoints refer to them.
    """
    path = f"{directory}/{CONFIG_FILE}"
    stored = read_object(path) if exists(path) else settings
    choices = (PREDICT_BY, MEASURE_BY, *stored.keys() & {HARDLY_TRAINED})
    return {**stored, **{name: settings[name] for name in choices}}


@dataclass(frozen=True, kw_only=True, slots=True)
class OtherRun:
    """A run directory that another run needs, but whose run has other settings."""

    directory: str
    is_finished: bool
    changes: tuple[str, ...]
    hint: str
    """An alternative to deleting the directory; may be empty."""
    settings: tuple[str, ...] = ()
    """Names of the settings that differ."""


class OtherRunsError(InputError):
    """Run directories hold runs with other settings. The message names all of them."""

    remedy = ""
    """Replaces the usual advice."""

    def __init__(self, runs: Sequence[OtherRun]) -> None:
        super().__init__(tuple(runs))  # So that other processes can pass the error on.
        self.runs = tuple(runs)
        self.about(*dict.fromkeys(name for run in runs for name in run.settings))

    def _message(self) -> str:
        within = [run for run in self.runs if any(run.directory.startswith(f"{one.directory}/") for one in self.runs)]
        first, *others = [run for run in self.runs if run not in within]
        what = f"{first.directory} holds {'a finished' if first.is_finished else 'an unfinished'} run"
        it = "it"
        if others:
            names = [run.directory.rpartition("/") for run in (first, *others)]
            is_one_folder = len({folder for folder, *_ in names}) == 1
            listed = f"{names[0][0]}/{{{','.join(name for *_, name in names)}}}"
            what = f"{listed if is_one_folder else ' and '.join(map(''.join, names))} hold runs"
            it = "them"
        elif within:
            what, it = f"{what}, and the {len(within)} that it builds on,", "all of it"
        changes = "; ".join(dict.fromkeys(change for run in self.runs for change in run.changes))
        hint = first.hint if len({run.hint for run in self.runs}) == 1 else ""
        remedy = self.remedy or f"choose another --out or delete {it}{hint}"
        return f"{what} with other settings ({changes}); {remedy}"


def join_refusals(calls: Iterable[Callable[[], Value]]) -> list[Value]:
    """Return the results of all calls. If some of them raise `OtherRunsError`, one error names the runs of all."""
    results: list[Value] = []
    others: list[OtherRun] = []
    for call in calls:
        try:
            results.append(call())
        except OtherRunsError as error:
            others += error.runs
    if others:
        raise OtherRunsError(others)
    return results


def finished_run(directory: str, settings: dict[str, Any], now: DatasetLocation | None = None) -> RunResult | None:
    """Return a finished run's result, with the predictor and metric that ``settings`` choose; None if unfinished.

    A run with other settings, finished or not, is an `OtherRunsError`. Its dataset may have moved: ``now`` describes
    the dataset that ``settings`` name.
    """
    finished = exists(f"{directory}/{RESULT_FILE}")
    if not finished and not exists(f"{directory}/{CONFIG_FILE}"):
        return None
    written = read_object(f"{directory}/{CONFIG_FILE}")
    # If only one of the two runs has patience, only its identity names these settings.
    ignored = () if written.get("patience") and settings.get("patience") else (PREDICT_BY, MEASURE_BY)
    before, after = (
        {name: value for name, value in identifying_settings(each).items() if name not in ignored}
        for each in (written, settings)
    )
    changes, names = work_changes({**before, VERSION_KEY: version_of(written)}, after)
    data_change, hint = describe_data_change(directory, written, settings, now)
    if changes := (*changes, *data_change):
        other = OtherRun(directory=directory, is_finished=finished, changes=changes, hint=hint, settings=tuple(names))
        raise OtherRunsError([other])
    return as_compared(read_result(f"{directory}/{RESULT_FILE}"), settings) if finished else None


def describe_data_change(
    directory: str, stored: Mapping[str, Any], settings: Mapping[str, Any], now: DatasetLocation | None
) -> tuple[list[str], str]:
    """Return the changes of the data of a run or a search since it began, and the end of a hint.

    The list is empty if nothing but the dataset's path has changed. ``stored`` are the settings that the run or search
    began with.
    """
    now = now or DatasetLocation(path=str(settings.get("data", "")), checksums={})
    other, where = describe_other_dataset(directory, stored, now, fingerprint=settings.get("data_fingerprint", ""))
    changes, hint = _describe_other_clips(stored, settings)
    if not (other or changes):
        files = stored.get(ANNOTATIONS_FILE) or "", settings.get(ANNOTATIONS_FILE) or ""
        changes = describe_changed_clips(directory, stored, now, files=files)
        hint = _former_annotations_hint(stored, settings) if changes else ""
    return [*other, *changes], hint or where


def _describe_other_clips(stored: Mapping[str, Any], settings: Mapping[str, Any]) -> tuple[list[str], str]:
    if stored.get("data_fingerprint") == settings.get("data_fingerprint"):
        return [], ""
    before, now = (flatten_settings(each).get(f"blend.{HOLDOUT_LIMIT}") for each in (stored, settings))
    if before not in (None, now) and stored.get(ANNOTATIONS_FILE) == settings.get(ANNOTATIONS_FILE):
        return ["the holdout clips or the data have changed"], f", or go on with --blend.holdout-max-clips {before}"
    return ["the clips, annotations or features of the dataset have changed"], _former_annotations_hint(
        stored, settings
    )


def _former_annotations_hint(stored: Mapping[str, Any], settings: Mapping[str, Any]) -> str:
    file = stored.get(ANNOTATIONS_FILE)
    if not file or file == settings[ANNOTATIONS_FILE] or not is_usable_table(settings["data"], file):
        return ""
    return f", or go on with the annotations that it began with: --annotations-file {file}"


RAY_PREFIX = "ray-"
"""Start of the names of directories in which Ray Train and Ray Tune keep their own state while they run. The time in
nanoseconds follows."""


def delete_ray_directories(storage: str) -> None:
    """Delete the state directories of Ray Train and Ray Tune below a path, including those that killed jobs left."""
    for name in list_directory(storage):
        if re.fullmatch(rf"{RAY_PREFIX}\d{{19}}", name):
            delete(f"{storage}/{name}")


def read_result(path: str) -> RunResult:
    """Read ``result.json``."""
    values = read_object(path)
    try:
        return run_result(values)
    except (KeyError, TypeError, AttributeError) as error:
        raise InputError(f"{path} was not written by this version of gblend ({error}); rerun its job") from error
