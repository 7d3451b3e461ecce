"""Warnings about a search that can run, but may not answer what its user asks. They stay with its result."""

from collections.abc import Sequence

from gblend.config import TrainConfig
from gblend.config.roles import Role, names_with
from gblend.config.settings import CHANGEABLE, setting_of
from gblend.data.run_data import HOLDOUT_SPLIT
from gblend.errors import InputError
from gblend.results.text_format import join_words
from gblend.runs.few_groups import MIN_GROUPS, count_text, larger_holdout
from gblend.search.population_based_training import is_movable
from gblend.search.race import RECIPE_TRIAL
from gblend.search.sampling import Domain, Sample
from gblend.search.search_config import Search, SearchOptions
from gblend.search.winner import read_race

CLIP_SETTINGS = tuple(
    name for name in names_with(TrainConfig, Role.HOLDOUT | Role.CHOICE_OF_CLIPS) if "holdout_" not in name
)
"""Settings that may change the clips on which a trial is scored. Those of the holdout set do not change val, and a
search that scores on that set refuses to vary them."""


def search_warnings(search: Search, options: SearchOptions, points: Sequence[Sample]) -> list[str]:
    """Return the warnings about the trials at these points, as sentences."""
    warnings = [_different_clips(search, points), _few_groups(search, trials=len(points))]
    warnings += [_unperturbed(points)] if options.scheduler == "pbt" else []
    return [warning for warning in warnings if warning]


def _few_groups(search: Search, *, trials: int) -> str:
    count = len(set(search.scored_clips(search.recipe).groups))
    if count >= MIN_GROUPS:
        return ""
    blend = search.recipe.blend
    if search.split == HOLDOUT_SPLIT:
        scored, remedy = f"{count_text(count, blend.holdout_by)} of the holdout set", larger_holdout(blend)
    else:
        scored, remedy = f"{count_text(count, 'group')} of {search.split}", f"move further groups to {search.split}"
    warning = f"Trials are scored on {scored}, so the winner may not suit others; for {MIN_GROUPS} or more, {remedy}."
    race = read_race(search.out)
    is_chosen_by_error = search.starts_from_recipe and not search.final_seeds and not (race and race.has_runs)
    if count > 1 or trials == 1 or not is_chosen_by_error:
        return warning
    return (
        f"{warning} Here, a lead has no standard error, so trial {RECIPE_TRIAL} wins whatever the others score; leave "
        "out --no-retrain, so that a race chooses the winner."
    )


def _different_clips(search: Search, points: Sequence[Sample]) -> str:
    configs = [sample.output.config(search.recipe) for sample in points]
    varied = [name for name in CLIP_SETTINGS if len({setting_of(config, name) for config in configs}) > 1]
    if not varied:
        return ""
    clips = set()
    for config in {tuple(setting_of(each, name) for name in varied): each for each in configs}.values():
        try:
            clips.add(frozenset(search.scored_clips(config).clip_ids))
        except InputError:  # Its trials will fail with this error, and so have no score.
            continue
    if len(clips) < 2:
        return ""
    counts = " to ".join(dict.fromkeys(f"{count:,}" for count in (min(map(len, clips)), max(map(len, clips)))))
    return (
        f"Trials are scored on different clips ({counts} of {search.split}), because the space varies "
        f"{join_words(varied)}. A trial may win only because its clips are easier. Use one value in all trials."
    )


def _unperturbed(points: Sequence[Sample]) -> str:
    if any(is_movable(name) and _has_range(domain) for sample in points for name, domain in sample.domains.items()):
        return ""
    return (
        "With --scheduler pbt, no draw of this space can be perturbed, so each copy repeats its source at full cost. "
        f"It changes only draws with the name of one of these settings: {', '.join(CHANGEABLE)}. Draw one of them, or "
        "use another scheduler."
    )


def _has_range(domain: Domain) -> bool:
    return len(domain.values) > 1 if domain.kind == "choice" else domain.low < domain.high
