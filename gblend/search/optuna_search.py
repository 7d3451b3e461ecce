"""Points from Optuna's default sampler, TPE, by its define-by-run interface: later draws can depend on earlier ones.

Ray's own adapter would pass on points that Optuna suggests again. All trials have the same seed, so these would only
repeat a result.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import optuna
from ray.tune.search import Searcher

from gblend.errors import InputError
from gblend.search.sampling import Domain, Sample, sample_space
from gblend.search.search_config import Search, require_usable_settings
from gblend.search.trial_relay import OBJECTIVE

logger = logging.getLogger(__name__)

STARTUP_TRIALS = 10
"""TPE draws so many trials at random. In a search that starts from the recipe, points near it take their place."""

MAX_SUGGESTIONS = 10
"""After this many known points in a row, a random new one is taken. TPE keeps returning to the best one."""


class OptunaPoints(Searcher):
    """Gives Tune the configuration of the next trial, and adds its point to ``points``."""

    def __init__(
        self,
        search: Search,
        points: dict[int, Sample],
        *,
        spare: Sequence[Sample],
        make_config: Callable[[int, Sample], dict[str, Any]],
    ) -> None:
        """Begin with the ``points`` of trials that have begun.

        ``spare`` has a different point for every trial. ``make_config`` gives Tune's ``config`` of a trial at a point.
        """
        super().__init__(metric=OBJECTIVE, mode="max")
        self._search, self._points, self._spare = search, points, spare
        self._make_config = make_config
        # With the seed of the first start, the sampler would suggest the same points again.
        sampler = optuna.samplers.TPESampler(n_startup_trials=STARTUP_TRIALS, seed=search.seed + 1000 * len(points))
        self._study = optuna.create_study(direction="maximize", sampler=sampler)
        self._asked: dict[str, optuna.Trial] = {}

    def suggest(self, trial_id: str) -> dict[str, Any]:
        """Return the configuration of the next trial. Those that have begun come again, for their results."""
        number = len(self._asked)
        if self._search.starts_from_recipe and number < STARTUP_TRIALS:
            self._points.setdefault(number, self._spare[number])
        if number in self._points:
            self._asked[trial_id], _ = self._ask(self._points[number])
        else:
            self._asked[trial_id], self._points[number] = self._ask_for_new()
        return self._make_config(number, self._points[number])

    def on_trial_complete(self, trial_id: str, result: Mapping[str, Any] | None = None, error: bool = False) -> None:
        """Tell Optuna the last objective of a trial."""
        self._tell(self._asked[trial_id], (result or {}).get(OBJECTIVE))

    def save(self, checkpoint_path: str) -> None:
        """Save nothing: a search continues from its own files."""

    def __getstate__(self) -> dict[str, Any]:
        return {}

    def _ask_for_new(self) -> tuple[optuna.Trial, Sample]:
        known = [sample.point for sample in self._points.values()]
        for _ in range(MAX_SUGGESTIONS):
            trial, sample = self._ask()
            if sample.point not in known and self._is_valid(sample):
                return trial, sample
            self._tell(trial, None)
        return self._ask(min(self._spare, key=lambda sample: sample.point in known))

    def _is_valid(self, sample: Sample) -> bool:
        """The examples that were checked before the search may have missed an invalid corner of the space."""
        try:
            require_usable_settings(sample.output.config(self._search.recipe))
        except InputError as error:
            logger.warning(f"note: Optuna's point {sample.point} is left out: {error}")
            return False
        return True

    def _ask(self, given: Sample | None = None) -> tuple[optuna.Trial, Sample]:
        if given is not None:
            drawn = [(given.domains[name], value) for name, value in given.point.items()]
            self._study.enqueue_trial({_name(d): d.values.index(v) if d.kind == "choice" else v for d, v in drawn})
        trial = self._study.ask()
        return trial, sample_space(self._search.draw_trial, lambda domain: _suggest(trial, domain))

    def _tell(self, trial: optuna.Trial, objective: float | None) -> None:
        self._study.tell(trial, objective, state=optuna.trial.TrialState.FAIL if objective is None else None)


def _name(domain: Domain) -> str:
    """Return Optuna's name of a draw. The values of its choices cannot depend on earlier draws, as ours can."""
    return f"{domain.name} {domain.kind} {domain.scale} {domain.values}"


def _suggest(trial: optuna.Trial, domain: Domain) -> Any:
    name, log = _name(domain), domain.scale == "log"
    if domain.kind == "choice":  # By position, because Optuna takes no tuples.
        return domain.values[trial.suggest_categorical(name, range(len(domain.values)))]
    if domain.kind == "integer":
        return trial.suggest_int(name, int(domain.low), int(domain.high), log=log)
    return trial.suggest_float(name, float(domain.low), float(domain.high), log=log)
