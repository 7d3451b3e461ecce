"""Workers on this machine: processes that need no Ray.

They come from `gblend.process.fork_server`, so a worker starts in a tenth of a second instead of four. A group of Ray
Train would start five new processes for every worker and import PyTorch in three of them.

What Python code prints, warns and logs reaches the driver. Other output goes to a file, whose last line is shown if the
process is lost.
"""

import multiprocessing
import os
import signal
import tempfile
import threading
import traceback
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing import resource_tracker
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from gblend.config import ComputeConfig
from gblend.data.shared_loader import Failure
from gblend.process.durations import Report
from gblend.process.fork_server import current_environment, fork_server, without_main_module
from gblend.process.machine_limits import visible_gpus
from gblend.process.termination import defer_sigterm, end_with_parent, is_stop_requested
from gblend.storage.shared_memory import leave_memory
from gblend.workers.placement import workers_per_gpu
from gblend.workers.restarts import TaskError, with_restarts
from gblend.workers.worker import WorkerTask, error_text, process_here, run_task
from gblend.workers.worker_output import Output, forward_output, log_levels

STOP_TIMEOUT_S = 3.0
"""Time that a killed worker may take to end."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskResult:
    """Sent by a worker that has finished a task."""

    value: Any


class LocalWorker:
    """A process on this machine that works on one task after another."""

    def __init__(self, number: int, *, sharers: int, compute: ComputeConfig, niceness: int = 0) -> None:
        self._number, self._sharers, self._compute, self._niceness = number, sharers, compute, niceness
        self._process: BaseProcess | None = None
        self._connection: Any = None
        self._output = tempfile.NamedTemporaryFile(prefix="gblend-worker-", suffix=".log")  # noqa: SIM115
        self._stopped = False

    def start(self) -> None:
        """Start the process."""
        self._connection = self._start()

    def run(self, task: WorkerTask, report: Report) -> Any:
        """Return the result of a task. A new process replaces one that is lost, or in which a task has failed."""

        def attempt() -> Any:
            try:
                return self._run(task, report)
            except (EOFError, OSError) as error:
                raise TaskError(self._end(), "lost") from error

        return with_restarts(attempt, task=task, restarts=self._compute.restarts, is_stopped=lambda: self._stopped)

    def request_stop(self) -> None:
        """Ask the process to save its run and end."""
        self._stopped, process = True, self._process
        if process is not None and process.pid is not None:
            with suppress(ProcessLookupError):  # `terminate` does nothing if the signal has ended the fork server.
                os.kill(process.pid, signal.SIGTERM)

    def stop(self) -> None:
        """End the process."""
        self._stopped = True
        self._kill()

    def _kill(self) -> None:
        process = self._process
        if process is not None:
            process.kill()
            process.join(STOP_TIMEOUT_S)

    def _run(self, task: WorkerTask, report: Report) -> Any:
        if self._connection is None:
            self._connection = self._start()
        self._connection.send(task)
        while True:
            message = self._connection.recv()
            if isinstance(message, TaskResult):
                return message.value
            if isinstance(message, Failure):
                self._kill()
                self._end()
                raise message.as_error()
            if isinstance(message, Output):
                message.show()
            else:
                report(*message)

    def _start(self) -> Any:
        ours, theirs = multiprocessing.Pipe()
        # The fork server has the environment variables of the moment when it started.
        environment = worker_environment(self._number, self._compute)
        arguments = (theirs, self._sharers, self._compute, environment, self._output.name, log_levels(), self._niceness)
        process = fork_server().Process(target=_serve, args=arguments)
        with without_main_module():
            process.start()
        self._process = process
        theirs.close()  # So that `recv` notices the end of the process.
        return ours

    def _end(self) -> str:
        """Clean up after the end of the process, and return why it has ended."""
        assert self._process is not None
        assert self._connection is not None
        self._connection.close()
        self._process.join()
        code, self._process, self._connection = self._process.exitcode, None, None
        return lost_reason(code, Path(self._output.name).read_text(errors="replace"))


def lost_reason(code: int | None, output: str) -> str:
    r"""Describe why a process ended.

    >>> lost_reason(-9, ""), lost_reason(-11, "a warning\nFatal error in libfoo\n")
    ('its process was killed, probably for lack of memory', 'its process ended by SIGSEGV: Fatal error in libfoo')
    """
    if code == -signal.SIGKILL:
        return "its process was killed, probably for lack of memory"
    how = f"by {signal.Signals(-code).name}" if code is not None and code < 0 else f"with status {code}"
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    return f"its process ended {how}{f': {lines[-1]}' if lines else ''}"


def worker_environment(worker: int, compute: ComputeConfig) -> dict[str, str]:
    """Return the environment variables of a worker. Each sees the GPUs that it may use."""
    gpus = visible_gpus()
    mine = "" if compute.gpus_per_worker == 0.0 else gpus[worker // workers_per_gpu(compute)]
    return {**current_environment(), "CUDA_VISIBLE_DEVICES": mine}


def _start_own_resource_tracker() -> None:
    """Have the semaphores of this worker's loaders and compiler removed as soon as it ends, which it does by a kill.

    The driver's tracker would keep them until the job ends, and then warn of a leak. `multiprocessing` has no public
    way to leave it. The new tracker's warning must not become the last line of the worker's log either.
    """
    with open(os.devnull, "w") as nowhere:
        os.dup2(nowhere.fileno(), 2)
    resource_tracker._resource_tracker.__init__()
    resource_tracker.ensure_running()


def _serve(
    connection: Any,
    sharers: int,
    compute: ComputeConfig,
    environment: Mapping[str, str],
    log: str,
    levels: Mapping[str, int],
    niceness: int,
) -> None:
    """Work on every task that the driver sends, in the new process. ``sharers`` workers are on this machine."""
    if niceness:
        with suppress(PermissionError):  # Some sandboxes forbid it, which only costs time.
            os.nice(niceness)
    os.environ.clear()
    os.environ.update(environment)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches all processes of a terminal. The driver handles it.
    defer_sigterm()
    end_with_parent(leave_memory)
    if compute.loader_processes or compute.compile != "none":
        _start_own_resource_tracker()
    with open(log, "a") as output:
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
    sending = threading.RLock()  # Custom code may print from threads of its own.

    def send(message: object) -> None:
        with sending:
            connection.send(message)

    process = process_here(compute, sharers=sharers, report=lambda share, note: send((share, note)))
    with suppress(EOFError):
        while not is_stop_requested():
            task: WorkerTask = connection.recv()
            try:
                with forward_output(send, levels):
                    result = run_task(task, process)
                send(TaskResult(value=result))
            except Exception as error:
                if not is_stop_requested():
                    send(Failure(line=error_text(error), trace=traceback.format_exc(), of_the_user=False))
    if is_stop_requested():  # If the driver has got no signal, it continues the run in a new process.
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTERM)
