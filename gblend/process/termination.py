"""SIGTERM, with which Slurm, Kubernetes and ``ray job stop`` end a job: running work is saved, and the job exits.

The driver unwinds as after Ctrl-C, by `Terminated`. On the way, it asks its training workers to stop and waits for them
(`gblend.workers.run_queue.at_work`). A worker saves its run after the current step (`gblend.runs.trainer`).
"""

import logging
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

logger = logging.getLogger(__name__)

GRACE_S = 22.0
"""Time that workers have to save. Slurm and Kubernetes kill a job 30 s after SIGTERM by default."""

EXIT_S = 28.0
"""Time after which a job exits even if it still waits, as for a cluster that the same signal has ended."""

STATUS = 128 + signal.SIGTERM
"""Exit status, as shells report the signal."""


class Terminated(SystemExit):
    """The process has got SIGTERM. Unless this is caught, it exits with `STATUS` and without a traceback."""

    def __init__(self) -> None:
        super().__init__(STATUS)


class RunStoppedError(RuntimeError):
    """A run was asked to stop, and has saved its state."""


_requested_s: float | None = None
_timers: list[threading.Timer] = []
_interrupt = threading.Event()


def request_stop() -> None:
    """Ask the training in this process to save its state and stop."""
    global _requested_s
    if _requested_s is None:
        _requested_s = time.monotonic()


def is_stop_requested() -> bool:
    """Whether this process is to stop."""
    return _requested_s is not None


def grace_left_s() -> float:
    """Return how much longer the driver waits for its workers to save."""
    return 0.0 if _requested_s is None else max(0.0, _requested_s + GRACE_S - time.monotonic())


def exit_after(seconds: float) -> None:
    """End this process after some time, unless `stop_on_sigterm` is left before. Calls of Ray cannot be interrupted."""
    timer = threading.Timer(seconds, _exit)
    timer.daemon = True
    _timers.append(timer)
    timer.start()


def _exit() -> None:
    try:
        logger.error("stopped by SIGTERM, without waiting any longer; the same command continues from the last save")
    finally:
        os._exit(STATUS)


def defer_sigterm() -> None:
    """Let SIGTERM only request a stop, in a worker or its loader. The process ends `EXIT_S` later at the latest."""
    signal.signal(signal.SIGTERM, _defer)


def is_sigterm_deferred() -> bool:
    """Whether this process has called `defer_sigterm`."""
    return signal.getsignal(signal.SIGTERM) is _defer


def _defer(*_: object) -> None:
    request_stop()
    exit_after(EXIT_S)


def _stop(*_: object) -> None:
    if _interrupt.is_set():
        _interrupt.clear()
        raise KeyboardInterrupt
    if not is_stop_requested():  # Slurm and a batch script may both send it.
        request_stop()
        exit_after(EXIT_S)
        raise Terminated


def interrupt(thread: threading.Thread) -> None:
    """Unwind a thread as Ctrl-C does, at once and without saving, if SIGTERM would stop it (`stop_on_sigterm`).

    SIGINT itself would not do: jobs that a script starts in the background ignore it.
    """
    is_stoppable = thread is threading.main_thread() and signal.getsignal(signal.SIGTERM) is _stop
    if is_stoppable and hasattr(signal, "pthread_kill"):  # Windows has none.
        _interrupt.set()
        signal.pthread_kill(thread.ident or 0, signal.SIGTERM)


@contextmanager
def stop_on_sigterm() -> Iterator[None]:
    """Raise `Terminated` on SIGTERM during a ``with`` block, unless the program has a handler of its own."""
    global _requested_s
    before = signal.getsignal(signal.SIGTERM)
    is_default = before == signal.SIG_DFL or getattr(before, "__module__", "").startswith("ray.")
    if not is_default or threading.current_thread() is not threading.main_thread():
        yield
        return

    signal.signal(signal.SIGTERM, _stop)
    try:
        yield
    except BaseException as error:
        # Ray wraps what a handler raises, and processes that got the same signal cause other errors.
        if is_stop_requested():
            raise Terminated from error
        raise
    finally:
        signal.signal(signal.SIGTERM, before)
        _requested_s = None
        while _timers:
            _timers.pop().cancel()


@contextmanager
def keep_sigterm_handler() -> Iterator[None]:
    """Undo what a library does to the handler of SIGTERM during a ``with`` block."""
    before = signal.getsignal(signal.SIGTERM)
    try:
        yield
    finally:
        if before is not None and threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGTERM, before)


def end_with_parent(clean_up: Callable[[], object] = lambda: None) -> None:
    """End this process when the process that started it ends, even if that is killed."""
    parent = multiprocessing.parent_process()
    assert parent is not None

    def wait() -> None:
        parent.join()
        clean_up()
        os._exit(1)

    threading.Thread(target=wait, daemon=True).start()
