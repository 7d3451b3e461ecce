"""The package that ``runtime-env.yaml`` installs: gblend's dependencies without Ray, and the command ``gblend``.

gblend itself comes with every job's upload. Installing it would leave a stale copy in Ray's cache of environments, and
let pip replace the cluster's Ray.
"""

import subprocess
import sys
from pathlib import Path

from setuptools import setup

CLONE = Path(__file__).resolve().parents[3]

FOR_RAY = ["pandas", "tensorboardX"]
"""Packages that Ray Data, Train and Tune need besides ``ray[default]`` and gblend's own dependencies."""

OTHER_EXTRAS = ("dev", "docs", "lightning", "test")
"""Extras that no job needs."""


def requirements() -> list[str]:
    """Return the packages to install; none on an unsupported cluster, so that the job reports the reason at once."""
    # -E: pip hides the cluster's packages from a build through environment variables. -c: no folder of gblend is put
    # on the path, where its modules would hide others.
    check = (CLONE / "gblend" / "supported.py").read_text()
    if subprocess.check_output([sys.executable, "-E", "-c", check]).strip():
        return []
    import tomllib

    project = tomllib.loads((CLONE / "pyproject.toml").read_text())["project"]
    extras = [each for name, of in project["optional-dependencies"].items() if name not in OTHER_EXTRAS for each in of]
    return [*(each for each in project["dependencies"] if not each.startswith("ray[")), *FOR_RAY, *extras]


setup(
    name="gblend-environment",
    version="1",
    packages=[],
    install_requires=requirements(),
    entry_points={"console_scripts": ["gblend = gblend.jobs.cli:main"]},
)
