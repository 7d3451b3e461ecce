"""The state of Tune's median rule, and the callback with which Tune prints progress."""

from typing import Any

from gblend.errors import ClusterError
from gblend.ray_internals.names import find, missing_text


def stopped_trials(median_rule: Any) -> set[Any]:
    """Return the set in which Tune's ``MedianStoppingRule`` keeps the trials whose further results it ignores."""
    if not hasattr(median_rule, "_stopped_trials"):
        raise ClusterError(missing_text("MedianStoppingRule._stopped_trials", needed_for="--scheduler median"))
    return median_rule._stopped_trials


def silent_progress() -> list[Any]:
    """Return a replacement for the callback that calls a trial without a result "completed", even with ``verbose=0``.

    The list is empty if Tune has no such callback.
    """
    base: Any = find("ray.tune.progress_reporter:TrialProgressCallback")
    if base is None:
        return []

    class SilentProgress(base):
        def on_trial_complete(self, *_: Any, **__: Any) -> None:
            pass

    return [SilentProgress()]
