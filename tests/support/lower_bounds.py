"""Check that the oldest allowed versions are installed: `python -m tests.support.lower_bounds EXTRA...`.

A resolver takes a higher version without a word if the bounds conflict.
"""

import re
import sys
import tomllib
from collections.abc import Sequence
from importlib.metadata import version

from tests.support.paths import ROOT


def require_lower_bounds(extras: Sequence[str]) -> None:
    """Exit unless the installed versions of the dependencies, with those of some extras, are their bounds."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    of_extras = [requirement for extra in extras for requirement in project["optional-dependencies"][extra]]
    higher = []
    for requirement in (*project["dependencies"], *of_extras):
        match = re.match(r"([\w-]+).*?>=([\d.]+)", requirement)
        if match is None:
            sys.exit(f"{requirement} has no lower bound; give it one in pyproject.toml")
        name, bound = match.groups()
        if not f"{version(name)}.".startswith(f"{bound}."):
            higher.append(f"{name} is {version(name)}, not {bound}")
    if higher:
        sys.exit(f"{'; '.join(higher)}: raise the bound in pyproject.toml to a version that can be installed")


if __name__ == "__main__":
    require_lower_bounds(sys.argv[1:])
