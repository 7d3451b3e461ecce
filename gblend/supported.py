"""The versions of Python and Ray that gblend supports on a cluster, where pip has not checked them.

The runtime environment runs this file before anything is installed, with any Python. So it needs the standard library
only, and the syntax of Python 3.9.
"""

import re
import sys
from importlib import metadata, util

PYTHON = (3, 11), (3, 13)
"""The first and the last version for which the pinned packages exist."""

RAY = (2, 60), (2, 61)


def version_error(python: tuple[int, int], ray: str, *, has_packages: bool) -> str:
    """Return a one-line error about an unsupported version of Python or Ray; empty if both are supported.

    A later Python is fine if the user has installed the packages (``has_packages``).

    >>> version_error((3, 12), "2.49.1", has_packages=False)
    'the cluster has Ray 2.49.1, and gblend needs 2.60 to 2.61; use a cluster with such a Ray'
    """
    if python < PYTHON[0] or (python > PYTHON[1] and not has_packages):
        return _line("Python", "{}.{}".format(*python), PYTHON)
    return "" if RAY[0] <= tuple(map(int, re.findall(r"\d+", ray)[:2])) <= RAY[1] else _line("Ray", ray, RAY)


def cluster_error() -> str:
    """Return `version_error` for this interpreter."""
    return version_error(sys.version_info[:2], metadata.version("ray"), has_packages=bool(util.find_spec("tyro")))


def _line(name: str, version: str, allowed: tuple[tuple[int, int], ...]) -> str:
    needed = " to ".join("{}.{}".format(*each) for each in allowed)
    return f"the cluster has {name} {version}, and gblend needs {needed}; use a cluster with such a {name}"


if __name__ == "__main__":
    print(cluster_error())
