"""Look up private names of Ray, as ``module:attribute``. An import statement would end a job with a traceback."""

import pkgutil
from typing import Any

from gblend.errors import ClusterError
from gblend.supported import RAY_REMEDY


def find(name: str) -> Any:
    """Return the object with this name, or None if the installed Ray does not have it."""
    try:
        return pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        return None


def require(name: str, *, needed_for: str) -> Any:
    """Return the object with this name. Raise `ClusterError` if the installed Ray does not have it."""
    if (found := find(name)) is None:
        raise ClusterError(missing_text(name, needed_for=needed_for))
    return found


def missing_text(name: str, *, needed_for: str) -> str:
    """Return one line about a name that the installed Ray does not have."""
    return f"{installed_ray()} has no {name.replace(':', '.')}, which gblend needs for {needed_for}; {RAY_REMEDY}"


def installed_ray() -> str:
    """Return the name and the version of the installed Ray, for messages."""
    import ray

    return f"Ray {ray.__version__}"
