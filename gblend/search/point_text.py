"""Short descriptions of a trial's sampled hyperparameters, for the log, the verdict and the report."""

from typing import Any

from gblend.search.sampling import Point


def point_text(point: Point) -> str:
    """Return the sampled values with their names, except for the method, which is always shown beside them.

    >>> point_text({"method": "online", "blend.first_epochs": 2, "mixup": 0.1234})
    'first_epochs 2, mixup 0.1234'
    """
    return ", ".join(f"{setting_name(name)} {value_text(value)}" for name, value in point.items() if name != "method")


def with_point(method: str, point: Point) -> str:
    """Return the method of a trial with its sampled values.

    >>> with_point("equal", {"mixup": 0.2}), with_point("equal", {})
    ('equal with mixup 0.2', 'equal')
    """
    return " with ".join(filter(None, [method, point_text(point)]))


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
