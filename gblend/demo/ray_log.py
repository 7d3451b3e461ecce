"""The errors in the log of the demo's Ray head, which is deleted when the demo ends."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from gblend.errors import ClusterError, JobError

ERROR_FILES = ("gcs_server.err", "raylet.err")
"""The standard error of Ray's servers. That of the raylet also has what workers print before they have started."""

LINES, LINE_CHARACTERS = 3, 300
"""How much of the end of each file is shown."""

SOURCE = re.compile(r"^\[[^\]]*\] \(\w+\) \S+:\d+: ")
"""The time, process and place in Ray's source with which a line begins."""


def last_errors(directory: Path) -> list[str]:
    """Return the last different lines of the `ERROR_FILES` of the head with this temporary directory."""
    errors = []
    for name in ERROR_FILES:
        for path in directory.glob(f"session_latest/logs/{name}"):
            lines = (SOURCE.sub("", line).strip() for line in reversed(path.read_text(errors="replace").splitlines()))
            newest = list(dict.fromkeys(filter(None, lines)))[:LINES]
            errors += [f"{name}: {line[:LINE_CHARACTERS]}" for line in reversed(newest)]
    return errors


@contextmanager
def with_errors_of_ray(directory: Path) -> Iterator[None]:
    """Add the `last_errors` to the message if a job or the cluster fails in a ``with`` block."""
    try:
        yield
    except (ClusterError, JobError) as error:
        if errors := last_errors(directory):
            error.args = (f"{error} (the last errors in Ray's log: {'; '.join(errors)})",)
        raise
