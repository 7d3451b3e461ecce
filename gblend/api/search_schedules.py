"""Write ``best.json`` and ``cheapest.json``: the settings of a search's winners, and how they were chosen."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any

from gblend.api.search_request import PreparedSearch
from gblend.api.search_result import about
from gblend.config.automatic_rules import HARDLY_TRAINED
from gblend.config.compute_config import GPU_SETTINGS
from gblend.config.origins import Origin
from gblend.config.settings import setting_of, settings_to_repeat
from gblend.config.versions import BASE_RECIPE, VERSION_KEY, names_fused
from gblend.search.final_comparison import FINAL_FILE
from gblend.search.trial_config import BEST_FILE, CHEAPEST_FILE, GPU_CHOICES, TrialConfig, write_schedule
from gblend.search.trial_results import Trial
from gblend.search.winner import Selection, final_runs, read_about
from gblend.storage.files import delete


def schedule_of(prepared: PreparedSearch, trial: Trial) -> TrialConfig:
    """Return the settings of a trial with the user's changes, because the trial was ranked with these changes."""
    config = trial.trial_config.config(prepared.search.recipe)
    derived = {*_gpu_choices(prepared), *prepared.settings.names_from(Origin.SOURCE), HARDLY_TRAINED}
    derived -= {*prepared.plain.model.weight_files()}  # The source has replaced them only because the user named it.
    names = [name for name in settings_to_repeat(prepared.plain, config) if name not in derived]
    # Even if these equal the recipe's, another dataset, other GPUs or the source run would change them.
    chosen = prepared.settings.names_from(Origin.USER)
    names += [name for name in chosen if config.init or name in ("batch_size", *GPU_SETTINGS)]
    names += ["predict_by"] if names_fused(config.to_json() | {VERSION_KEY: prepared.search.settings_version}) else []
    changes = {name: setting_of(config, name) for name in names}
    return replace(trial.trial_config, settings={**changes, **trial.trial_config.settings})


def write_schedules(
    prepared: PreparedSearch,
    selection: Selection,
    details: Mapping[str, Any],
    runs: Mapping[str, Sequence[str]] | None = None,
) -> None:
    """Write both files. ``best.json`` has the ``details``, and lists these final runs, or the winner's so far."""
    search = prepared.search
    out = search.out
    winner = selection.winner
    if read_about(out).get("trial") != winner.number:
        delete(f"{out}/{FINAL_FILE}")  # It is about a former winner.
    runs = runs or final_runs(out, winner)
    details = {**details, "runs": {row: [run.removeprefix(f"{out}/") for run in of] for row, of in runs.items()}}
    if selection.race is not None:
        details["race"] = selection.race.to_json()
    if selection.choice is not None:
        details["choice"] = asdict(selection.choice)
    for name, trial, more in ((CHEAPEST_FILE, selection.cheapest, {}), (BEST_FILE, winner, details)):
        source = about(trial, search) | {GPU_CHOICES: _gpu_choices(prepared)} | more
        source[BASE_RECIPE] = search.recipe.base_recipe
        write_schedule(f"{out}/{name}", schedule_of(prepared, trial), about=source, version=search.settings_version)


def _gpu_choices(prepared: PreparedSearch) -> dict[str, Any]:
    chosen = prepared.settings.names_from(Origin.HARDWARE, Origin.BEGUN)
    return {name: getattr(prepared.search.recipe, name) for name in GPU_SETTINGS if name in chosen}
