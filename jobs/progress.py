"""Show the progress of long work: a live bar on a terminal, or a line of text now and then in a log.

The bar stays below the messages that are printed meanwhile.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from gblend.aliases import old_names
from gblend.durations import FEW, LINE_EVERY_S, RECENT_S, Rate, Step, in_words, periodic_log
from gblend.jobs.terminal import is_quiet, say_aside

__getattr__ = old_names(__name__)

__all__ = [
    "FEW",
    "LINE_EVERY_S",
    "RECENT_S",
    "Progress",
    "Rate",
    "Step",
    "has_terminal",
    "in_words",
    "periodic_log",
    "progress",
]


@dataclass(kw_only=True)
class Progress:
    """Takes progress reports of a job."""

    step: Step
    """Call it whenever the progress has changed."""
    live: bool
    """Whether a bar is shown. Then the job need not print lines about its progress."""
    total: float | None = None
    """Total amount, if it is known at the start."""

    def report(self, share: float, note: str) -> None:
        """Take the progress as workers report it: the finished share of the total, from 0 to 1."""
        assert self.total is not None, "the job states the total"
        done = share * self.total
        self.step(round(done) if isinstance(self.total, int) else done, self.total, note)


def has_terminal() -> bool:
    """Tell whether standard error is a terminal that can show a bar."""
    return sys.stderr.isatty() and os.environ.get("TERM", "") not in ("", "dumb", "unknown")


@contextmanager
def progress(title: str, unit: str, *, total: float | None = None) -> Iterator[Progress]:
    """Show the progress of work for the time of a ``with`` block.

    Args:
        title: Name of the work, one word.
        unit: What is counted, in the plural.
        total: Total amount, if it is known at the start.
    """
    if is_quiet():
        yield Progress(step=lambda *_: None, live=False, total=total)
    elif has_terminal():
        with _bar(title, unit, total) as step:
            yield Progress(step=step, live=True, total=total)
    else:
        yield Progress(step=periodic_log(title, unit, say=say_aside), live=False, total=total)


@contextmanager
def _bar(title: str, unit: str, total: float | None) -> Iterator[Step]:
    """Yield a function that shows the progress as a bar on standard error."""
    import rich.progress as shown  # Only jobs on a terminal need it.
    from rich.console import Console

    rate, lately = Rate(), [0.0, total, ""]

    def words() -> str:
        done, whole, note = lately
        return in_words(done=done, total=whole, unit=unit, per_s=rate.at(done), note=note)

    # Work that was done before this start must not count as speed.
    start = "" if total is None else in_words(done=0, total=total, unit=unit, per_s=None)

    columns = (
        shown.TextColumn("{task.description}", markup=False),
        shown.BarColumn(bar_width=24),
        shown.TextColumn("{task.fields[words]}", markup=False),
        shown.TimeElapsedColumn(),
    )
    # Standard output is redirected above the bar only if both are the same terminal.
    both = sys.stdout.isatty()
    with shown.Progress(*columns, console=Console(stderr=True, highlight=False), redirect_stdout=both) as bar:
        task = bar.add_task(title, total=total, words=start)

        def step(done: float, whole: float | None, note: str) -> None:
            lately[:] = [done, whole, note]
            bar.update(task, completed=done, total=whole, words=words())

        yield step
