"""Run a command that leaves daemons behind, and end them when standard input closes.

    python -m gblend.demo.supervisor ray start --head

``ray stop`` would end every Ray process of the machine. So this program is started in a session of its own, which the
daemons inherit, and which Ctrl-C does not reach. Its standard input closes even if the caller is killed. Standard
output gets the exit status of the command, and standard error its messages.
"""

import os
import subprocess
import sys
import time
from contextlib import suppress
from threading import Thread

import psutil


def kill_session(session: int) -> None:
    """Kill the other processes of a session with all their descendants, and wait for their end."""
    suspended = set[psutil.Process]()
    # Ray starts each job in a new session, so only its parent leads to it. A suspended parent starts no more.
    while running := _find_processes(session) - suspended:
        for process in running:
            with suppress(psutil.NoSuchProcess):
                process.suspend()
        suspended |= running
    for process in suspended:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    for process in suspended:
        with suppress(psutil.NoSuchProcess):
            while process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
                time.sleep(0.01)


def _find_processes(session: int) -> set[psutil.Process]:
    processes = set[psutil.Process]()
    for pid in psutil.pids():
        with suppress(psutil.NoSuchProcess, ProcessLookupError, PermissionError):
            if pid and os.getsid(pid) == session and (process := psutil.Process(pid)) not in processes:
                processes.update([process, *process.children(recursive=True)])
    return processes - {psutil.Process()}


if __name__ == "__main__":
    command = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL, stdout=sys.stderr)
    Thread(target=lambda: print(command.wait(), flush=True)).start()
    sys.stdin.read()
    kill_session(os.getpid())
