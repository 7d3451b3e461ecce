"""Warn of the settings that the user has chosen, and that have no effect on any run of a job."""

import logging
from collections.abc import Iterable, Mapping, Sequence

from gblend.api.settings.resolve import Resolved
from gblend.config import TrainConfig
from gblend.config.origins import Origin
from gblend.config.settings import setting_of, settings_to_repeat
from gblend.methods import find_method
from gblend.methods.own_settings import own_settings, split_settings
from gblend.methods.planning import ignored_by_solver
from gblend.recipes import built_in_defaults
from gblend.results.text_format import join_words
from gblend.runs.epoch_models import can_keep_epochs
from gblend.runs.plan import Plan
from gblend.runs.unused_settings import unused_settings

logger = logging.getLogger(__name__)


def warn_of_unused_settings(resolved: Resolved, plans: Sequence[Plan]) -> None:
    """Warn for `fit` and `compare`, unless all their runs have finished."""
    facts = next((plan.facts for plan in plans if plan.facts), None)
    if facts is None:
        return
    methods, config = resolved.methods, resolved.config
    given = resolved.names_from(Origin.RECIPE, Origin.SCHEDULE, Origin.USER)
    ignored = [name for name in given if all(ignored_by_solver(method, [name]) for method in methods)]
    if ignored:
        logger.warning(f"note: {methods[0]} makes no gradient steps, so it does not use {join_words(ignored)}")
    chosen = [name for name in _chosen_names(resolved) if name not in ignored]
    own = {
        method: [name for name, value in own_settings(method).items() if value != setting_of(config, name)]
        for method in methods
    }
    unused = unused_settings([(method, config) for method in methods], facts)
    for name in chosen:
        # Runs that a method builds on do not get its own values of ``blend``, and may use the shared ones.
        is_shared = name.startswith("blend.") and any(run.needed for plan in plans for run in plan.runs)
        if not is_shared and all(name in own[method] or ignored_by_solver(method, [name]) for method in methods):
            unused[name] = "if every method has its own value"
    _warn(chosen, unused)
    for method in methods:
        if settings := split_settings(method)[1]:
            _warn(settings, unused_settings([(method, config)], facts), prefix=f"method {method}: ")


def warn_of_unkept_epochs(plans: Sequence[Plan], *, every: int | None) -> None:
    """Warn of the chosen methods of which ``keep_every`` keeps no epoch. An ensemble has no model to expect."""
    if every is None:
        return
    runs = [(plan, run) for plan in plans for run in plan.runs if not run.is_probe]
    reasons: dict[str, list[str]] = {}
    for plan, run in runs:
        method = find_method(run.spec.method)
        if run.is_finished and not any(plan.pending for plan in plans):
            reason = "on finished runs"
        elif not can_keep_epochs(method):
            reason = "without a whole model before the end"
        elif not plan.kept_epochs(run, every=every):
            reason = "with fewer epochs"
        else:
            continue
        if not method.is_ensemble or len(runs) == 1:
            reasons.setdefault(reason, []).append(run.spec.method)
    for reason, methods in reasons.items():
        logger.warning(f"warning: --keep-every {every} has no effect {reason}: {', '.join(dict.fromkeys(methods))}")


def warn_of_unused_in_search(resolved: Resolved, trials: Sequence[tuple[str, TrainConfig]], plan: Plan) -> None:
    """Warn for `tune`, given the method and the configuration of every trial, and the plan that checked the search."""
    if plan.facts is not None:
        runs = [*trials, *((run.spec.method, plan.config) for run in plan.runs)]
        _warn(_chosen_names(resolved), unused_settings(runs, plan.facts))


def _chosen_names(resolved: Resolved) -> list[str]:
    """Return the settings that flags or a custom recipe have changed. Built-in recipes serve many kinds of runs."""
    config = resolved.config
    changed = settings_to_repeat(built_in_defaults(config), config) | settings_to_repeat(resolved.preset, config)
    return [name for name in changed if resolved.origin(name) in (Origin.RECIPE, Origin.USER)]


def _warn(names: Iterable[str], unused: Mapping[str, str], *, prefix: str = "") -> None:
    """Log one line for each reason."""
    flags: dict[str, list[str]] = {}
    for name in names:
        if name in unused:
            flags.setdefault(unused[name], []).append(f"--{name.replace('_', '-')}")
    for reason, group in flags.items():
        logger.warning(
            f"warning: {prefix}{join_words(group)} {'has' if len(group) == 1 else 'have'} no effect {reason}"
        )
