"""Asks a file system or a store about many files at once. On a network drive, each call waits for a round trip."""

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
    function: Callable[[Item], Result], items: Sequence[Item], *, title: str, unit: str = "files"
) -> list[Result]:
    """Apply a function to all items, in order. If that takes long, the log gets its progress under ``title``."""
    if len(items) < 2:
        return [*map(function, items)]
    count = min(MAX_ITEMS_PER_TASK, 1 + len(items) // THREADS)
    parts = [items[start : start + count] for start in range(0, len(items), count)]
    add = counted_lines(title, unit, total=len(items))
    results: list[Result] = []
    with ThreadPoolExecutor(THREADS) as pool:
        for of_part in pool.map(lambda part: [*map(function, part)], parts):
            results += of_part
            add(len(of_part))
    return results
