"""``search.json``: a search continues with the settings and rules that it began with, or not at all."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any

from gblend.config.automatic_rules import repeats_windows
from gblend.config.settings import nest_settings, with_defaults
from gblend.config.versions import VERSION, VERSION_KEY, former_rules
from gblend.errors import InputError
from gblend.runs.finished_runs import read_run
from gblend.runs.flow_notes import may_have_flow_notes
from gblend.runs.identity.dataset_location import DatasetLocation, write_location
from gblend.runs.identity.run_files import describe_data_change
from gblend.runs.identity.same_work import work_changes
from gblend.runs.identity.starting_weights import WEIGHT_CHECKSUMS
from gblend.runs.model_notes import notes_on_model
from gblend.runs.start_notes import may_have_start_notes
from gblend.schemas.run import RESULT_FILE
from gblend.search.cuts import default_rung_fraction
from gblend.search.recipe_spaces import RECIPE_SPACES
from gblend.search.search_config import Search
from gblend.search.trial_config import SEARCH_FILE
from gblend.search.trial_files import RUN_DIRECTORY
from gblend.search.trial_results import Trial
from gblend.search.upgrades import upgrade_search
from gblend.storage.documents import read_object, write_json
from gblend.storage.files import exists

LEAKS = "leaks"
"""Key of the notes on clips that a source run has trained on, if there are any."""

WARNINGS = "warnings"
"""Key of the sentences on what limits the ranking of the trials, if there are any."""

NOT_CHOSEN = ("starts_from_recipe", "scales_paper_schedule", LEAKS, WARNINGS)
"""Entries of ``search.json`` that no flag sets."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BegunSearch:
    """The settings and rules with which a search began.

    `Search` explains the rules.
    """

    settings: dict[str, Any]
    """By dotted name."""
    settings_version: int
    first_cut_epoch: int | None
    rung_fraction: float | None
    starts_from_recipe: bool
    scales_paper_schedule: bool
    may_mix_metrics: bool
    """Whether the search may rank some trials by another metric than the other trials."""
    workers: int | None = None
    data: str = ""
    micro_batches: int | None = None


def read_search(out: str) -> BegunSearch | None:
    """Return the search in a directory; None if none has begun there."""
    if not exists(path := f"{out.rstrip('/')}/{SEARCH_FILE}"):
        return None
    stored = upgrade_search(read_object(path))
    named = {each.name: stored[each.name] for each in fields(BegunSearch) if each.name in stored}
    del stored["may_mix_metrics"]  # It follows from the version.
    return BegunSearch(settings=stored, **named)


def stored_notes(stored: Mapping[str, Any]) -> list[str]:
    """Return the notes in the contents of ``search.json``, which stay with the result."""
    return [*stored.get(LEAKS, ()), *stored.get(WARNINGS, ())]


def with_rules(search: Search) -> Search:
    """Return a search with the rules for its cuts, winner and final comparison.

    A resumed search keeps its stored rules.
    """
    is_built_in, recipe = search.space in RECIPE_SPACES, search.recipe
    if (begun := read_search(search.out)) is None:
        fraction = search.first_cut / recipe.epochs if search.first_cut else default_rung_fraction(recipe)
        return replace(search, rung_fraction=fraction, starts_from_recipe=is_built_in)
    return replace(
        search,
        first_cut=search.first_cut or begun.first_cut_epoch,
        rung_fraction=begun.rung_fraction,
        starts_from_recipe=begun.starts_from_recipe and is_built_in,
        scales_paper_schedule=begun.scales_paper_schedule,
        settings_version=begun.settings_version,
    )


def notes_on_trials(out: str, trials: Sequence[Trial]) -> list[str]:
    """Return `notes_on_model` for the trials of a search. Only the runs whose settings allow such a note are read."""
    if (begun := read_search(out)) is None:
        return []
    shared = begun.settings | former_rules(begun.settings_version)
    runs = []
    for trial in trials:
        settings = with_defaults(nest_settings(shared | trial.trial_config.settings))
        may_keep_start = settings["model"]["head_init"] == "regression"
        if (
            repeats_windows(settings)
            or may_have_flow_notes(settings)
            or may_have_start_notes(settings)
            or may_keep_start
        ):
            runs.append(f"{trial.directory}/{RUN_DIRECTORY}")
    # Users delete the runs of losing trials to save space.
    return notes_on_model([read_run(run) for run in runs if exists(f"{run}/{RESULT_FILE}")])


def require_same_search(out: str, settings: Mapping[str, Any], location: DatasetLocation | None = None) -> None:
    """Raise `InputError` if the directory has a search with other settings.

    Its dataset may have moved: ``location`` describes the dataset that ``settings`` name.
    """
    if (begun := read_search(out)) is None:
        return
    current = json.loads(json.dumps(dict(settings)))  # Tuples become lists, as in the file.
    data_change, hint = describe_data_change(out.rstrip("/"), begun.settings, current, location)
    before, now = (
        {name: value for name, value in each.items() if name not in NOT_CHOSEN} for each in (begun.settings, current)
    )
    # The paths of weights are in the hashes that name directories. Each trial has the checksums of its own code.
    changes, _ = work_changes(before, now, weights_may_move=False)
    if differences := [*changes, *data_change]:
        raise InputError(
            f"{out} holds another search ({'; '.join(differences)}); choose another --out or delete it{hint}"
        )


def write_search(out: str, settings: Mapping[str, Any], location: DatasetLocation | None = None) -> None:
    """Write the settings of a search to ``search.json``, and where its dataset is now to ``data.json``."""
    first = begun.settings if (begun := read_search(out)) else {VERSION_KEY: VERSION}
    kept = {name: first[name] for name in (VERSION_KEY, "data", "micro_batches", WEIGHT_CHECKSUMS) if first.get(name)}
    if location is not None:
        write_location(out.rstrip("/"), location)
    write_json(f"{out.rstrip('/')}/{SEARCH_FILE}", {**settings, **kept})
