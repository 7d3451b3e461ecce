"""What a Ray head needs of this machine. Without it, Ray hangs or fails with another reason."""

import shlex
import subprocess
import sys

from gblend.errors import InputError
from gblend.process.system import cgroup_thread_limits, count_user_threads, raise_thread_limit

PRIVATE_CLUSTER_THREADS = 400
"""Threads of a private cluster that trains on two workers, as measured with Ray 2.61 on two cores."""


def quoted_python() -> dict[str, str]:
    """Return the runtime environment that workers on this machine need if the shell would split the path of Python.

    Ray gives that path to ``bash -c`` without quotes. The nodes of another cluster may have another path.
    """
    quoted = shlex.quote(sys.executable)
    return {} if quoted == sys.executable else {"py_executable": quoted}


def can_ray_start(python: str) -> bool:
    r"""Whether a path survives Ray's start of a node, which quotes it as Windows does and splits it as a shell does.

    >>> [can_ray_start(path) for path in ("/my projects (1)/python", "/d'archives/python", r"/home/lab\ann/python")]
    [True, False, False]
    """
    try:
        return shlex.split(subprocess.list2cmdline([python])) == [python]
    except ValueError:  # A quotation does not end.
        return False


def prepare_for_head(*, threads: int) -> None:
    """Raise ``ulimit -u`` as far as allowed. Raise `InputError` if a cluster with this many threads cannot run."""
    if not can_ray_start(sys.executable):
        raise InputError(
            f"Ray cannot start, because the path of Python has an apostrophe or a backslash: {sys.executable}; "
            "install gblend in a folder without them"
        )
    limit = raise_thread_limit()
    if limit is not None and limit < threads + (used := count_user_threads()):
        others = f", and your other programs have {used}" if used else ""
        raise InputError(
            f"`ulimit -u` allows you {limit} processes and threads, but Ray needs about {threads}{others}; "
            "ask the administrator for a higher hard limit, such as 4096"
        )
    for limit, used in cgroup_thread_limits():
        if limit < threads + used:
            raise InputError(
                f"pids.max of your cgroup allows {limit} processes and threads, of which {used} are in use, but Ray "
                f"needs about {threads}; raise it to 4096 or more, as by Docker's --pids-limit or systemd's TasksMax"
            )
