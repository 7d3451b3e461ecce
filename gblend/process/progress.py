"""Show the progress of long work: a live bar on a terminal or in a notebook, or else a line in the log now and then.

``logging.getLogger("gblend").setLevel(logging.WARNING)`` turns both off.
"""

import html
import importlib
import logging
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from gblend.process.durations import PROGRESS_INTERVAL_S, Rate, Step, Timer, in_words, periodic_log
from gblend.process.logs import COUNTS, LOGGER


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
def progress(
    title: str, unit: str, *, total: float | None = None, is_shown: bool = True, skips_start: bool = False
) -> Iterator[Progress]:
    """Show the progress of work for the time of a ``with`` block.

    Args:
        title: Name of the work, one word.
        unit: What is counted, in the plural.
        total: Total amount, if it is known at the start.
        is_shown: Whether the work is long enough to show.
        skips_start: Whether the speed is measured only from the first progress on, because workers start before it.
    """
    if LOGGER.level > logging.INFO or not is_shown:
        yield Progress(step=lambda *_: None, live=False, total=total)
    elif _is_in_notebook():
        with _notebook_bar(title, unit, total, Rate(skips_start=skips_start)) as step:
            yield Progress(step=step, live=True, total=total)
    elif has_terminal():
        with _bar(title, unit, total, Rate(skips_start=skips_start)) as step:
            yield Progress(step=step, live=True, total=total)
    else:
        step = periodic_log(title, unit, say=logging.getLogger(COUNTS).info, skips_start=skips_start)
        yield Progress(step=step, live=False, total=total)


def counted_lines(title: str, unit: str, *, total: int | None) -> Callable[[int], None]:
    """Return a function that takes each finished amount, for a step that is long only at a large size.

    A short step logs nothing. There is no bar, because that of the job may be live.
    """
    step = periodic_log(title, unit, say=logging.getLogger(COUNTS).info)
    done = 0

    def add(amount: int) -> None:
        nonlocal done
        done += amount
        step(done, total, "")

    return add


@contextmanager
def _bar(title: str, unit: str, total: float | None, rate: Rate) -> Iterator[Step]:
    """Yield a function that shows the progress as a bar on standard error."""
    import rich.progress as shown  # Only jobs on a terminal need it.
    from rich.console import Console

    lately = [0.0, total, ""]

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


def _is_in_notebook() -> bool:
    ipython: Any = sys.modules.get("IPython")  # A kernel has imported it.
    return ipython is not None and hasattr(ipython.get_ipython(), "kernel")


@contextmanager
def _notebook_bar(title: str, unit: str, total: float | None, rate: Rate) -> Iterator[Step]:
    """Yield a function that shows the progress as an HTML element, which needs no widgets."""
    display: Any = importlib.import_module("IPython.display").display
    timer = Timer(every_s=PROGRESS_INTERVAL_S)
    latest: tuple[float, float | None, str] = (0, total, "")

    def render(per_s: float | None, *, has_ended: bool = False) -> dict[str, str]:
        done, whole, note = latest
        words = in_words(done=done, total=whole, unit=unit, per_s=per_s, note=note) if done or whole else ""
        # Without a value, the element shows work of unknown length.
        value = f' value="{done}" max="{whole}"' if whole else ' value="1"' if has_ended else ""
        bar = f"<div>{html.escape(title)} <progress{value}></progress> {html.escape(words)}</div>"
        return {"text/html": bar, "text/plain": f"{title} {words}"}

    handle = display(render(None), raw=True, display_id=True)

    def step(done: float, whole: float | None, note: str) -> None:
        nonlocal latest
        latest, per_s = (done, whole, note), rate.at(done)
        if timer.is_due():
            handle.update(render(per_s), raw=True)

    yield step
    latest = (*latest[:2], "")
    handle.update(render(None, has_ended=True), raw=True)
