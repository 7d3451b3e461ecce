"""Commands as a user would type them in this shell."""

import os
import shlex
import shutil
import sys
from pathlib import Path


def gblend_here() -> str:
    """Return how to call gblend from this shell, whose virtual environment may not be active."""
    beside = Path(sys.executable).with_name("gblend")
    if shutil.which("gblend") or not beside.exists():
        return "gblend"
    # A submitted job works in a temporary directory, so a path that leads out of it is wrong in the user's shell.
    return shlex.quote(os.path.relpath(beside) if Path.cwd() in beside.parent.parents else str(beside))


def as_typed_here(command: str) -> str:
    """Return a gblend command for this shell, whose virtual environment may not be active."""
    return f"{gblend_here()}{command.removeprefix('gblend')}"
