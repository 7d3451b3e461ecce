"""Prefetching: threads copy the files of coming batches into the cache during training.

The order of an epoch is known before it begins. The threads fetch its files in the order of first use. They keep within
a share of the cache, so that new files do not push out files that are still needed.
"""

import threading
from collections.abc import Iterable, Sequence

from gblend.storage.shard_cache import StoredFile
from gblend.storage.shard_files import ShardFiles

THREADS = 4
"""Threads per worker. They keep a network connection busy without slowing down other workers much."""


class Prefetch:
    """Threads that fetch the files of an epoch. They start at once."""

    def __init__(self, files: ShardFiles, steps: Iterable[Sequence[tuple[str, str]]], *, ahead_bytes: int) -> None:
        """Start the threads for the files (shard, name) that each batch reads.

        Fetched files that no batch has read yet take at most ``ahead_bytes`` together, but one file is always allowed.
        """
        first_step: dict[tuple[str, str], int] = {}
        for step, files_of_step in enumerate(steps):
            for file in files_of_step:
                first_step.setdefault(file, step)
        self._files = files
        self._order = iter(first_step.items())
        self._ahead_bytes = ahead_bytes
        self._choice = threading.Lock()  # Only one thread at a time chooses a file, so that they keep the order.
        self._turn = threading.Condition()
        self._step = -1
        self._waiting: dict[int, int] = {}  # Bytes of fetched files, by the first step that reads them.
        self._closed = False
        self._threads = [threading.Thread(target=self._work, daemon=True) for _ in range(min(THREADS, len(first_step)))]
        for thread in self._threads:
            thread.start()

    def reached(self, step: int) -> None:
        """Report that all batches up to ``step`` were read, so their files no longer count as fetched ahead."""
        with self._turn:
            self._step = step
            self._waiting = {later: size for later, size in self._waiting.items() if later > step}
            self._turn.notify_all()

    def close(self) -> None:
        """Stop fetching. Downloads in progress are completed."""
        with self._turn:
            self._closed = True
            self._turn.notify_all()

    def _work(self) -> None:
        cache = self._files.copies
        assert cache is not None, "there is nothing to prefetch without a cache"
        try:
            while (file := self._next_file()) is not None:
                cache.fetch(file)
        except (OSError, ValueError):
            # The code that reads the file gets the same error and reports it.
            self.close()

    def _next_file(self) -> StoredFile | None:
        """Wait until there is room for the next file; None if there is nothing more to fetch."""
        with self._choice:
            entry = next(self._order, None)
            if entry is None or self._closed:
                return None
            name, step = entry
            file = self._files.stored(*name)  # This can be a slow request, so `reached` must not wait for it.
            with self._turn:
                self._turn.wait_for(lambda: self._closed or self._has_room(step, file.size))
                if self._closed:
                    return None
                if step > self._step:
                    self._waiting[step] = self._waiting.get(step, 0) + file.size
            return file

    def _has_room(self, step: int, size: int) -> bool:
        ahead = sum(self._waiting.values())
        return step <= self._step or ahead == 0 or ahead + size <= self._ahead_bytes
