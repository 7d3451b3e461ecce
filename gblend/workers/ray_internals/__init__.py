"""The adapter for Ray's private names, as of Ray 2.60 and 2.61.

No other module uses a private name. Ray Core's names are in ``access.py``, and Ray Jobs' in ``submission.py``. Ray
Train's names are in ``train.py``, because they take seconds to import.
"""

from typing import Any

DATA_PROGRESS_LOGGER = "ray.data._internal.progress"


def forget_stop(median_rule: Any, trial: Any) -> None:
    """Let Tune's ``MedianStoppingRule`` take further results of a trial that it wanted to stop."""
    median_rule._stopped_trials.discard(trial)
