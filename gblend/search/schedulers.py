"""Ray Tune's schedulers, and what they get of a trial after every epoch.

Their time is the epoch divided by the first cut of the trial (`gblend.search.cuts`). So ASHA's rungs are at 1, 3, 9 and
so on for all trials, however long each is.
"""

import math
from typing import Any

from ray.tune.schedulers import ASHAScheduler, FIFOScheduler, MedianStoppingRule, TrialScheduler

from gblend.search.search_config import SchedulerName
from gblend.search.trial_relay import DECIDED, OBJECTIVE, STAGE

REDUCTION_FACTOR = 3
"""At every rung, ASHA (asynchronous successive halving) continues the best third of the trials."""

LAST_STAGE = REDUCTION_FACTOR**12
"""Beyond any trial, which ends by its own number of epochs."""


class _KeepsDecisions(FIFOScheduler):
    """Lets a scheduler learn the results from before a restart of the search, without deciding on them again."""

    def on_trial_result(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> str:
        decision = super().on_trial_result(tune_controller, trial, result)
        return self.CONTINUE if decision == self.CONTINUE or result.get(DECIDED) else self.STOP

    def on_trial_complete(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> None:
        """Do nothing: the scheduler has had the last result, and a trial that has failed may have none."""


class _Asha(_KeepsDecisions, ASHAScheduler):
    pass


class _Median(_KeepsDecisions, MedianStoppingRule):
    def on_trial_result(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> str:
        # Ray 2.60 ignores all later results of a trial that it wanted to stop, and has no public way to take that back.
        self._stopped_trials.discard(trial)
        return super().on_trial_result(tune_controller, trial, result)


def make_scheduler(name: SchedulerName) -> TrialScheduler:
    """Make a scheduler. Population based training needs none, because it pauses its trials itself."""
    shared: dict[str, Any] = {"time_attr": STAGE, "metric": OBJECTIVE, "mode": "max", "grace_period": 1}
    if name == "asha":
        return _Asha(max_t=LAST_STAGE, reduction_factor=REDUCTION_FACTOR, **shared)
    if name == "median":
        # Without the endless time slice, it would pause trials while there are too few to compare.
        return _Median(min_samples_required=3, min_time_slice=math.inf, **shared)
    return FIFOScheduler()
