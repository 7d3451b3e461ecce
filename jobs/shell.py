"""Commands as a user would type them in this shell."""

import os
import shutil
import sys
from pathlib import Path


def gblend_here() -> str:
    """Return how to call gblend from this shell, whose virtual environment may not be active."""
    beside = Path(sys.executable).with_name("gblend")
    return "gblend" if shutil.which("gblend") or not beside.exists() else os.path.relpath(beside)


def as_typed_here(command: str) -> str:
    """Return a gblend command for this shell, whose virtual environment may not be active."""
    return f"{gblend_here()}{command.removeprefix('gblend')}"
