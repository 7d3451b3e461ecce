"""The points of a search, checked before the first trial: against the data, the flags and begun trials."""

import logging
from collections.abc import Mapping, Sequence
from typing import Any

from gblend.config import TrainConfig
from gblend.config.automatic_rules import RULES
from gblend.config.custom_code import require_importable
from gblend.config.dotted_names import flag_text
from gblend.config.settings import changed_settings, flatten_settings, setting_differences
from gblend.data.run_data import HOLDOUT_SPLIT
from gblend.errors import InputError
from gblend.methods import check_methods
from gblend.schemas import Task
from gblend.scoring.compared_by import chosen_metric
from gblend.search.final_comparison import winner_and_baselines
from gblend.search.sampling import Sample, is_same_point, random_grid_points, random_points
from gblend.search.search_config import Search, SearchOptions, require_usable_settings
from gblend.search.search_file import read_search
from gblend.search.search_spaces import DRAWN_AROUND_RECIPE
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import code_edits
from gblend.search.trial_results import Trial
from gblend.search.upgrades import count_repeats

logger = logging.getLogger(__name__)


def draw_points(search: Search, options: SearchOptions) -> list[Sample]:
    """Return the points of all trials by number. For Optuna, which chooses later, they are examples."""
    if search.starts_from_recipe and options.search != "grid":
        return search.points_near_recipe(options.samples)
    choose = random_grid_points if options.search == "grid" else random_points
    points = choose(search.draw_trial, seed=search.seed, count=options.samples)
    if not search.starts_from_recipe:
        return points
    (first,) = search.points_near_recipe(1)
    return [first, *(each for each in points if not is_same_point(each.point, first.point))][: options.samples]


def count_trials(options: SearchOptions, points: Sequence[Sample], begun: Sequence[Trial]) -> int:
    """Return the number of trials."""
    return min(options.samples, len(points) + count_repeats([trial.point for trial in begun], options.search))


def require_same_trials(
    search: Search, options: SearchOptions, points: Sequence[Sample], begun: Sequence[Trial]
) -> list[Trial]:
    """Raise `InputError` if the space or custom code has changed for a trial that has begun.

    Failed trials may have changed, because that is how they are repaired. They are returned, to start anew.
    """
    # In a population, others may have copied a trial before it failed.
    may_start_anew = options.scheduler != "pbt" or not any(trial.reached for trial in begun)
    outdated = []
    for trial in begun:
        if changes := _changes(search, options, points, trial):
            if trial.state != "failed" or not may_start_anew:
                raise InputError(
                    f"{search.out} holds another search: the space or its code has changed since trial {trial.number} "
                    f"({'; '.join(changes)}); undo the change, or choose another --out"
                )
            outdated.append(trial)
    return outdated


def _changes(search: Search, options: SearchOptions, points: Sequence[Sample], trial: Trial) -> list[str]:
    try:
        sample = search.at(trial.point)
    except InputError as error:
        return [str(error)]
    if options.scheduler == "pbt":  # It has the first settings of any trial, and changes them later.
        began = trial.trial_config.without(["later"]).to_json()
        changes = min((_differences(began, each.output.without(["later"]).to_json()) for each in points), key=len)
    else:
        is_listed = options.search != "optuna" and not options.follows_best(search) and trial.number < len(points)
        changes = _differences(trial.point, points[trial.number].point) if is_listed else []
        changes = changes or _differences(trial.trial_config.to_json(), sample.output.to_json())
    return changes or code_edits(trial, search.recipe)


def _differences(before: Mapping[str, Any], now: Mapping[str, Any]) -> list[str]:
    old, new = ({k.removeprefix("settings."): v for k, v in flatten_settings(each).items()} for each in (before, now))
    return setting_differences(old, {k: old.get(k) if is_same_point(old.get(k), v) else v for k, v in new.items()})


def require_usable_points(
    search: Search, options: SearchOptions, points: Sequence[Sample], tasks: Mapping[str, Task]
) -> None:
    """Raise `InputError` if a trial at one of the points, or one of its baselines, cannot be trained or compared."""
    for sample in points:
        try:
            _require_usable(search, options, sample.output, tasks)
        except (InputError, TypeError) as error:  # The latter for a value that is no JSON.
            drawn = ", ".join(f"{name} {flag_text(value)}" for name, value in sample.point.items())
            raise InputError(f"{error} (--space {search.space} at {drawn or 'its only point'})") from error
    metrics = {chosen_metric(sample.output.config(search.recipe).to_json()) for sample in points}
    if len(metrics) > 1 and [task.kind for task in tasks.values()] == ["single"]:
        begun = read_search(search.out)
        problem = (
            f"--space {search.space} would rank some trials by {' and some by '.join(sorted(metrics))}; choose one "
            f"metric for all with --measure-by{', and another --out' if begun else ''}"
        )
        if begun is None or not begun.may_mix_metrics:
            raise InputError(problem)
        logger.warning(f"warning: the search continues as it began, although {problem}")


def _require_usable(search: Search, options: SearchOptions, trial: TrialConfig, tasks: Mapping[str, Task]) -> None:
    config = TrialConfig.from_json(trial.to_json()).config(search.recipe)
    require_usable_settings(config)
    for setting, name in {"method": trial.method, **config.custom_code()}.items():
        require_importable(name, setting=setting)
    if options.scheduler == "pbt" and search.epochs_of(trial) != search.recipe.epochs:
        raise InputError(
            f"with --scheduler pbt, all trials need the recipe's {search.recipe.epochs} epochs, got "
            f"{search.epochs_of(trial)}; set --epochs instead, or use another scheduler"
        )
    for name in changed_settings(search.recipe.to_json(), config.to_json()):
        if name in RULES:
            raise InputError(f"{name} must be the same in all trials, which share runs; set it in the recipe")
        if search.split == HOLDOUT_SPLIT and name.startswith(("blend.holdout_", "blend.train_on")):
            raise InputError(f"{name} changes the holdout set, on which all trials are scored; set it in the recipe")
    for row in winner_and_baselines(trial, search.recipe).values():
        of_row = row.config(search.recipe)
        check_methods([row.method], search.modalities_of(of_row), of_row, tasks, recipe=search.defaults)


def require_not_drawn(search: Search, points: Sequence[Sample], *, recipe: TrainConfig) -> None:
    """Raise `InputError` if the user set a flag that the search space draws, because the value would be ignored.

    The recipe of ``search`` includes the user's flags, and ``recipe`` does not.
    """
    if search.starts_from_recipe:  # The flags are its starting point.
        return
    flags = changed_settings(recipe.to_json(), search.recipe.to_json())
    for sample in points:
        for name in sample.output.settings:
            if name in flags and name not in DRAWN_AROUND_RECIPE:
                raise InputError(
                    f"--{name.replace('_', '-')} {flag_text(flags[name])} would not be used: --space {search.space} "
                    "draws it; leave it out, or search a space that does not draw it"
                )
