"""Python code that makes a process, and all that it starts, behave as on another system."""

import os
from pathlib import Path

from tests.support.paths import ROOT

NO_LOCKS = """
import errno, fcntl, os

def _flock(descriptor, operation, flock=fcntl.flock):
    if os.readlink(f"/dev/fd/{descriptor}").startswith(os.environ["TMPDIR"]):
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    flock(descriptor, operation)

fcntl.flock = _flock
"""
"""``TMPDIR`` is on a file system without locks."""

MACOS = """
import os, sys

def _hide_linux(event, arguments):
    if event == "open" and str(arguments[0]).startswith(("/proc/", "/sys/fs/cgroup/")):
        frame = sys._getframe(1)
        while frame.f_globals.get("__name__") == "pathlib":
            frame = frame.f_back
        if frame.f_globals.get("__name__", "").startswith("gblend"):
            raise FileNotFoundError(2, "No such file or directory", arguments[0])

sys.addaudithook(_hide_linux)
del os.posix_fallocate
"""
"""gblend finds neither ``/proc`` nor cgroups."""

WINDOWS = """
import builtins

def _import(name, scope=None, *more, _import=builtins.__import__, **named):
    if name in ("fcntl", "resource") and (scope or {}).get("__name__", "").startswith("gblend"):
        raise ModuleNotFoundError(name)
    return _import(name, scope, *more, **named)

builtins.__import__ = _import
"""
"""gblend cannot import the modules that only Unix has."""


def environment_with(directory: Path, *systems: str, **variables: str) -> dict[str, str]:
    """Return the environment of a process that runs these pieces of code first."""
    (site := directory / "site").mkdir()
    (site / "sitecustomize.py").write_text("".join(systems))
    return {**os.environ, "PYTHONPATH": f"{site}{os.pathsep}{ROOT}", **variables}
