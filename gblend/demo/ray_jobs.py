"""The commands of a demo's jobs, as they are submitted and as they are shown.

A demo has them by their titles, each as a line of the shell in which ``$OUT`` stands for its directory.
"""

import re
import shlex
from collections.abc import Sequence
from pathlib import Path

WORKERS = 2
"""Workers of a job on Ray Train."""

SUBMIT = ("ray", "job", "submit", "--no-wait", "--")
"""The command prefix that submits a job.
The address and the token are in the environment. A client that waits would add three seconds and sixteen lines to every
job, and exit with 0 for a job that somebody has stopped."""

COLUMNS = 118
"""Width after which a command continues on another line."""


def arguments(command: str, out: Path | str) -> list[str]:
    """Return the words of a command for an absolute directory or a URL.

    >>> arguments('gblend inspect "$OUT/data"', Path("/my demo"))
    ['gblend', 'inspect', '/my demo/data']
    """
    return [word.replace("$OUT", str(out)) for word in shlex.split(command)]


def command_text(command: str, *, prefix: Sequence[str] = ()) -> str:
    """Return the line of a command, broken before flags so that it can be pasted into a shell."""
    lines = [" ".join(["$", *prefix])]
    for part in re.split(" (?=--)", command):
        if len(f"{lines[-1]} {part}") > COLUMNS:
            lines[-1] += " \\"
            lines.append("   ")
        lines[-1] += f" {part}"
    return "\n".join(lines)
