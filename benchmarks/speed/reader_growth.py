"""The part of `benchmarks.manifest` that times every reader of users' annotations at two sizes."""

import statistics
import time
import timeit
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks.shared.annotation_files import FPS, TABLES, VIDEO, WRITERS, table_rows
from benchmarks.shared.table import table
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.events.videos import SourceVideos
from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.annotations.user_table import from_csv

FACTOR, MAX_RATIO, ROUNDS = 10, 12.0, 5


def count_events(path: Path) -> int:
    return len(read_events(str(path), videos=SourceVideos([VIDEO], frames_per_s=FPS)).events)


def count_clips(path: Path) -> int:
    return from_csv(str(path)).table.num_rows


def readers(folder: Path, rows: int) -> Iterator[tuple[str, Callable[[], int]]]:
    """Write this number of rows in every format, and yield functions that read and count them."""
    spans = [(2 * FPS * at, 2 * FPS * at + FPS, f"class {at % 7}") for at in range(rows)]
    for write, name in WRITERS.items():
        path = folder / f"{write.__name__}-{rows}" / name
        path.parent.mkdir()
        path.write_text(write(spans))
        yield f"events: {write.__name__}", partial(count_events, path)
        if write in TABLES:
            yield f"clips: {write.__name__}", partial(count_clips, path)
    pq.write_table(pa.Table.from_pylist(table_rows(spans)), folder / f"{rows}.parquet")
    yield "clips: parquet", partial(count_clips, folder / f"{rows}.parquet")
    files = pa.array(sorted(f"{label}/{start:x}x.mp4" for start, _, label in spans))
    yield "clips: folder", lambda: from_folder(files).table.num_rows


def report_growth(folder: Path, rows: int) -> bool:
    """Print the CPU time of every reader, and return whether all grow about linearly."""
    lines = []
    for (name, few), (_, many) in zip(readers(folder, rows), readers(folder, FACTOR * rows), strict=True):
        assert (few(), many()) == (rows, FACTOR * rows), name
        # `timeit` pauses the garbage collector, whose full passes would hit only some of the rounds.
        rounds = [
            [timeit.timeit(read, timer=time.process_time, number=1) for read in (few, many)] for _ in range(ROUNDS)
        ]
        few_s, many_s = map(statistics.median, zip(*rounds, strict=True))
        # Within rounds, because the speed of a shared machine changes between them.
        ratio = statistics.median(long_s / short_s for short_s, long_s in rounds)
        lines.append([name, 1000 * few_s, 1000 * many_s, ratio])
    passed = all(ratio <= MAX_RATIO for *_, ratio in lines)
    print(table(["reader", f"ms for {rows:,} rows", f"ms for {FACTOR * rows:,}", "ratio"], lines))
    print(f"limit {MAX_RATIO:g}: {'passed' if passed else 'exceeded'}")
    return passed
