"""Short descriptions of a trial's sampled hyperparameters, for the log, the verdict and the report."""

from typing import Any

from gblend.methods.gradient_blending import PROBE_FREE, ProbeFree, Tracked
from gblend.search.sampling import Point
from gblend.search.trial_config import TrialConfig


def method_text(trial_config: TrialConfig) -> str:
    """Return the name under which readers know the method of a trial. Files spell ``probe-free`` out.

    >>> probe_free = TrialConfig(method="probe-free")
    >>> probe_free.method, method_text(probe_free), method_text(probe_free.without(["blend.track_since"]))
    ('tracked', 'probe-free', 'tracked')
    """
    has_settings = all(trial_config.settings.get(name) == value for name, value in PROBE_FREE.items())
    return ProbeFree().name if has_settings and trial_config.method == Tracked().name else trial_config.method


def method_names(trial_config: TrialConfig) -> dict[str, str]:
    """Return `method_text` for `gblend.runs.plan.Plan.method_names`."""
    return {trial_config.method: method_text(trial_config)}


def point_text(point: Point) -> str:
    """Return the sampled values with their names, except for the method, which is always shown beside them.

    >>> point_text({"method": "online", "blend.first_epochs": 2, "mixup": 0.1234})
    'first_epochs 2, mixup 0.1234'
    """
    return ", ".join(f"{setting_name(name)} {value_text(value)}" for name, value in point.items() if name != "method")


def with_point(trial_config: TrialConfig, point: Point) -> str:
    """Return the method of a trial with those sampled values that its name does not imply.

    >>> with_point(TrialConfig(method="equal"), {"mixup": 0.2}), with_point(TrialConfig(method="equal"), {})
    ('equal with mixup 0.2', 'equal')
    >>> with_point(TrialConfig(method="probe-free"), {"method": "tracked", **PROBE_FREE})
    'probe-free'
    """
    method = method_text(trial_config)
    implied = PROBE_FREE if method == ProbeFree().name else {}
    others = {name: value for name, value in point.items() if name not in implied}
    return " with ".join(filter(None, [method, point_text(others)]))


def value_text(value: Any) -> str:
    """Format the value of a setting.

    A number with few digits, as typed into a search space, is not rounded.

    >>> [value_text(v) for v in (0.0031622776, 0.1234, 12, "noise", 1.0, (0.25, 0.75))]
    ['0.00316', '0.1234', '12', 'noise', '1', '0.25 0.75']
    """
    if isinstance(value, tuple | list):
        return " ".join(map(value_text, value))
    if not isinstance(value, float):
        return str(value)
    return f"{value:g}" if float(f"{value:g}") == value else f"{value:.3g}"


def setting_name(name: str) -> str:
    """Return the name of a setting without its section.

    >>> setting_name("blend.first_epochs")
    'first_epochs'
    """
    return name.removeprefix("blend.").removeprefix("optim.")
