"""Divide the clips of a prediction among the tasks that decode them on a cluster.

A task has some short files of one part, or segments of one long file, whichever parts these belong to.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice

import numpy as np

from gblend.inference.file_reading import divide_into_passes
from gblend.inference.inputs.sources import Source

CLIPS_PER_TASK = 32
"""Clips of short files in a task. Parts grow with the job."""

MAX_DOWNLOADS = 4
"""Most tasks for the segments of a remote file, because each downloads all of it."""


def plan_tasks(parts: Sequence[Mapping[int, Source]]) -> Iterator[list[int]]:
    """Yield the rows of each task, in the order of the parts. A part has sources by their rows."""
    files = defaultdict[object, dict[int, Source]](dict)
    for row, source in chain.from_iterable(part.items() for part in parts):
        files[_file_of(row, source)][row] = source
    for part in parts:
        short = list[list[int]]()
        for row, source in part.items():
            if segments := files.pop(_file_of(row, source), None):
                pieces = _divide_file(segments)
                if len(pieces) > 1 or len(segments) > CLIPS_PER_TASK:
                    yield from pieces
                else:
                    short += pieces
        yield from _join(short, count=math.ceil(sum(map(len, short)) / CLIPS_PER_TASK))


def _file_of(row: int, source: Source) -> object:
    return source.shared_file or row


def _divide_file(segments: Mapping[int, Source]) -> list[list[int]]:
    # A decoder completes segments in the order of their ends.
    rows = sorted(segments, key=lambda row: (segments[row].end_s or math.inf, segments[row].start_s or 0.0))
    sources, remaining = [segments[row] for row in rows], iter(rows)
    passes = [[*islice(remaining, len(of_pass))] for of_pass in divide_into_passes(sources)]
    return passes if sources[0].entry.root.is_local else _join(passes, count=MAX_DOWNLOADS)


def _join(pieces: Sequence[list[int]], *, count: int) -> list[list[int]]:
    """Join neighbors, so that at most ``count`` pieces are left.

    >>> _join([[0], [1, 2], [3]], count=2), _join([[0]], count=2), _join([], count=0)
    ([[0, 1, 2], [3]], [[0]], [])
    """
    groups = np.array_split(range(len(pieces)), min(count, len(pieces))) if pieces else []
    return [[row for at in group for row in pieces[at]] for group in groups]
