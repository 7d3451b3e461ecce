"""Where a new process looks for modules, so that it imports the same gblend as this one.

Python searches the working directory first. A folder ``gblend`` there, such as a clone, would hide the package.
"""

import os
import sys
from pathlib import Path

PACKAGE = Path(__file__).absolute().parents[1]


def import_path() -> str:
    """Return ``PYTHONPATH`` for a child: the path of this process, with any directory that has another gblend last."""
    directories = dict.fromkeys([*map(os.path.abspath, sys.path), str(PACKAGE.parent)])
    return os.pathsep.join(sorted(directories, key=has_other_gblend))


def has_other_gblend(directory: str) -> bool:
    """Return whether ``import gblend`` would find something in a directory that is not this package."""
    folder = os.path.join(directory, PACKAGE.name)
    return not os.path.samefile(folder, PACKAGE) if os.path.isdir(folder) else os.path.isfile(f"{folder}.py")
