"""Asks a file system or a store about many files at once. On a network drive, each call waits for a round trip."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from gblend.process.progress import counted_lines

Item = TypeVar("Item")
Result = TypeVar("Result")

THREADS = 16

MAX_ITEMS_PER_TASK = 256
"""A task for each item would take longer than a call on a local disk."""


def map_in_threads(
    function: Callable[[Item], Result],
    items: Sequence[Item],
    *,
    title: str,
    unit: str = "files",
    threads: int = THREADS,
) -> list[Result]:
    """Apply a function to all items, in order. If that takes long, the log gets its progress under ``title``."""
    add = counted_lines(title, unit, total=len(items))
    results: list[Result] = []
    if threads == 1 or len(items) < 2:
        for item in items:
            results.append(function(item))
            add(1)
        return results
    has_ended = threading.Event()

    def work(part: Sequence[Item]) -> list[Result]:
        return [function(item) for item in part if not has_ended.is_set()]

    count = min(MAX_ITEMS_PER_TASK, 1 + len(items) // threads)
    with ThreadPoolExecutor(threads) as pool:
        try:
            for of_part in pool.map(work, [items[start : start + count] for start in range(0, len(items), count)]):
                results += of_part
                add(len(of_part))
        finally:
            has_ended.set()  # After an error or Ctrl-C, only the calls that have begun are waited for.
    return results
