"""Ray Tune's schedulers, and what they get of a trial after every epoch.

Their time, the stage, is the finished fraction of a trial's epochs, divided by the fraction at the first rung
(`gblend.search.cuts`). So ASHA's rungs are at 1, 3, 9 and so on, and all trials are compared at equal fractions.
"""

import math
from abc import abstractmethod
from typing import Any

import numpy as np
from ray.tune.schedulers import ASHAScheduler, FIFOScheduler, MedianStoppingRule, TrialScheduler

from gblend.ray_internals.tune import stopped_trials
from gblend.search.search_config import SchedulerName
from gblend.search.trial_relay import DECIDED, MAY_STOP, OBJECTIVE, STAGE

REDUCTION_FACTOR = 3
"""At every rung, ASHA (asynchronous successive halving) continues the best third of the trials."""

RUNGS = [REDUCTION_FACTOR**power for power in range(13)]
"""Their stages. The last one is beyond any trial, which ends by its own number of epochs."""


class _Cuts(FIFOScheduler):
    """Gives a scheduler every result, but stops no trial before its cut, or for a result from before a restart."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._curves: dict[str, dict[float, float]] = {}

    def on_trial_result(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> str:
        if STAGE not in result:  # It has failed before its first epoch.
            return self.CONTINUE
        curve, stage = self._curves.setdefault(trial.trial_id, {}), result[STAGE]
        # In trials of different lengths, a rung lies between two epochs.
        passed = [rung for rung in RUNGS if max(curve, default=stage) < rung < stage]
        curve[stage] = result[OBJECTIVE]
        results = [*({**result, STAGE: rung, OBJECTIVE: _value_at(curve, rung)} for rung in passed), result]
        is_behind = self._is_behind(tune_controller, trial, results)
        return self.STOP if is_behind and result[MAY_STOP] and not result[DECIDED] else self.CONTINUE

    @abstractmethod
    def _is_behind(self, tune_controller: Any, trial: Any, results: list[dict[str, Any]]) -> bool:
        """Pass the results on to Ray's scheduler, and return whether the trial should stop after the last one."""

    def on_trial_complete(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> None:
        """Do nothing: the scheduler has had the last result, and a trial that has failed may have none."""


class _Asha(_Cuts, ASHAScheduler):
    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._behind_before_cut: set[str] = set()

    def _is_behind(self, tune_controller: Any, trial: Any, results: list[dict[str, Any]]) -> bool:
        """A verdict from before the cut waits for it. It is void if the late settings have made the trial the best."""
        decisions = [ASHAScheduler.on_trial_result(self, tune_controller, trial, each) for each in results]
        last, is_behind = results[-1], self.STOP in decisions
        if is_behind and not last[MAY_STOP]:
            self._behind_before_cut.add(trial.trial_id)
        elif last[MAY_STOP] and trial.trial_id in self._behind_before_cut:
            self._behind_before_cut.remove(trial.trial_id)
            as_far = [curve for curve in self._curves.values() if max(curve) >= last[STAGE]]
            return is_behind or any(_value_at(curve, last[STAGE]) > last[OBJECTIVE] for curve in as_far)
        return is_behind


class _Median(_Cuts, MedianStoppingRule):
    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._ignored = stopped_trials(self)

    def _is_behind(self, tune_controller: Any, trial: Any, results: list[dict[str, Any]]) -> bool:
        decision = self.CONTINUE
        for each in results:
            self._ignored.discard(trial)  # It may have gone on, although the rule wanted to stop it.
            decision = MedianStoppingRule.on_trial_result(self, tune_controller, trial, each)
        return decision == self.STOP


def _value_at(curve: dict[float, float], stage: float) -> float:
    return float(np.interp(stage, list(curve), list(curve.values())))


def make_scheduler(name: SchedulerName) -> TrialScheduler:
    """Make a scheduler. Population based training needs none, because it pauses its trials itself."""
    shared: dict[str, Any] = {"time_attr": STAGE, "metric": OBJECTIVE, "mode": "max", "grace_period": 1}
    if name == "asha":
        return _Asha(max_t=RUNGS[-1], reduction_factor=REDUCTION_FACTOR, **shared)
    if name == "median":
        # Without the endless time slice, it would pause trials while there are too few to compare.
        return _Median(min_samples_required=3, min_time_slice=math.inf, **shared)
    return FIFOScheduler()
