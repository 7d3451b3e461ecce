"""The versions of Python and Ray that gblend supports on a cluster, where pip has not checked them.

The runtime environment runs this file before anything is installed, with any Python. So it needs the standard library
only, and the syntax of Python 3.9.
"""

import re
import sys
from importlib import metadata, util

PYTHON = (3, 11), (3, 14)
"""The first and the last version for which the pinned packages exist."""

RAY = (2, 55), (2, 61)
"""The oldest version that works, and the newest one that was tested. Ray Train has elastic groups since 2.55."""

RAY_REMEDY = "use Ray {}.{} to {}.{}, or a newer gblend".format(*RAY[0], *RAY[1])
"""The end of a message on something that fails with a newer Ray."""


def minor_version(version: str) -> tuple[int, ...]:
    """Return the first two numbers of a version.

    >>> minor_version("2.61.1rc0")
    (2, 61)
    """
    return tuple(map(int, re.findall(r"\d+", version)[:2]))


def version_error(python: tuple[int, int], ray: str, *, has_packages: bool) -> str:
    """Return a one-line error about an unsupported version of Python or Ray; empty if both are supported.

    A later Ray is fine, and so is a later Python if the user has installed the packages (``has_packages``).

    >>> version_error((3, 12), "2.49.1", has_packages=False)
    'the cluster has Ray 2.49.1, and gblend needs 2.55 or newer; use a cluster with such a Ray'
    """
    if python < PYTHON[0] or (python > PYTHON[1] and not has_packages):
        return _line("Python", "{}.{}".format(*python), needed="{}.{} to {}.{}".format(*PYTHON[0], *PYTHON[1]))
    if minor_version(ray) < RAY[0]:
        return _line("Ray", ray, needed="{}.{} or newer".format(*RAY[0]))
    return ""


def is_untested(ray: str) -> bool:
    """Whether a version of Ray is newer than the tested ones."""
    return minor_version(ray) > RAY[1]


def cluster_error() -> str:
    """Return `version_error` for this interpreter."""
    return version_error(sys.version_info[:2], metadata.version("ray"), has_packages=bool(util.find_spec("tyro")))


def _line(name: str, version: str, *, needed: str) -> str:
    return f"the cluster has {name} {version}, and gblend needs {needed}; use a cluster with such a {name}"


if __name__ == "__main__":
    print(cluster_error())
