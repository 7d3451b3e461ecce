"""Asks a file system or a store about many files at once. On a network drive, each call waits for a round trip."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from typing import TypeVar

from gblend.process.durations import PROGRESS_INTERVAL_S
from gblend.process.progress import counted_lines

Item = TypeVar("Item")
Result = TypeVar("Result")

THREADS = 16


def map_in_threads(
    function: Callable[[Item], Result],
    items: Sequence[Item],
    *,
    title: str,
    unit: str = "files",
    threads: int = THREADS,
) -> list[Result]:
    """Apply a function to all items. The results are in their order, and the error of the first one is raised.

    If that takes long, the log gets its progress under ``title``.
    """
    add = counted_lines(title, unit, total=len(items))
    results: dict[int, Result] = {}
    if threads == 1 or len(items) < 2:
        for at, item in enumerate(items):
            results[at] = function(item)
            add(1)
        return [*results.values()]
    errors: dict[int, BaseException] = {}
    # The threads share one iterator, because a task for each item would take longer than a call on a local disk.
    positions, has_ended = iter(range(len(items))), threading.Event()

    def work() -> None:
        while not has_ended.is_set() and (at := next(positions, None)) is not None:
            try:
                results[at] = function(items[at])
            except BaseException as error:
                errors[at] = error
                has_ended.set()

    with ThreadPoolExecutor(threads) as pool:
        try:
            running, reported = {pool.submit(work) for _ in range(min(threads, len(items)))}, 0
            while running:
                running = wait(running, timeout=PROGRESS_INTERVAL_S).not_done
                done = len(results)
                add(done - reported)
                reported = done
        finally:
            has_ended.set()  # After Ctrl-C, only the calls that have begun are waited for.
    if errors:
        raise errors[min(errors)]
    return [results[at] for at in range(len(items))]
