"""Formats durations and sizes for messages and tables, measures how fast work is, and how much of it is left.

On a terminal, `gblend.process.progress` shows the same words beside a bar.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass, field

LINE_EVERY_S = 30.0
"""Time between two lines about the progress of work in a log."""

PROGRESS_INTERVAL_S = 1.0
"""Seconds between two updates of a progress bar."""

RECENT_S = 300.0
"""The rate is measured over this time, because the speed may change."""

FEW = 20
"""The rate is measured over at least this many steps, because workers report in bursts."""


BYTE_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def bytes_text(count: int | float) -> str:
    """Format a number of bytes in the largest suitable unit.

    >>> bytes_text(512), bytes_text(1536), bytes_text(3 * 2**30)
    ('512 B', '1.5 KiB', '3.0 GiB')
    """
    power = 0
    while count >= 1024 and power < len(BYTE_UNITS) - 1:
        count, power = count / 1024, power + 1
    return f"{count:.0f} B" if power == 0 else f"{count:.1f} {BYTE_UNITS[power]}"


def duration_text(seconds: float) -> str:
    """Return a duration in the largest unit of which there are at least two.

    >>> duration_text(3.2), duration_text(119.0), duration_text(121.0), duration_text(7300.0), duration_text(2e5)
    ('3 s', '119 s', '2 min', '2.0 h', '2.3 days')
    """
    if seconds < 120:
        return f"{seconds:.0f} s"
    if seconds < 7200:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.1f} h" if seconds < 172800 else f"{seconds / 86400:.1f} days"


@dataclass(kw_only=True)
class Rate:
    """Estimates the speed of work from recent reports."""

    clock: Callable[[], float] = time.monotonic
    """Seconds."""
    seen: list[tuple[float, float]] = field(default_factory=list)
    """Times and amounts of recent reports, and of the last one before them."""
    skips_start: bool = False
    """Whether the time until the amount first grows is no work, because workers start in it."""
    _first_amount: float | None = field(default=None, init=False)

    def at(self, done: float) -> float | None:
        """Return the speed per second when ``done`` is reached, or None if it is not known yet."""
        if self._first_amount is None:
            self._first_amount = done
        if self.skips_start and done <= self._first_amount:
            return None
        now_s = self.clock()
        if not self.seen or done > self.seen[-1][1]:
            self.seen.append((now_s, done))
        while len(self.seen) > FEW and now_s - self.seen[1][0] > RECENT_S:
            del self.seen[0]
        from_s, before = self.seen[0]
        return (done - before) / (now_s - from_s) if now_s > from_s and done > before else None


@dataclass(kw_only=True)
class Timer:
    """Tells when it is time for the next report."""

    every_s: float
    """Least time between two reports."""
    clock: Callable[[], float] = time.monotonic
    """Seconds."""
    since_s: float | None = None
    """Time of the last report. None: now."""

    def __post_init__(self) -> None:
        if self.since_s is None:
            self.restart()

    def restart(self) -> None:
        """Count from now on."""
        self.since_s = self.clock()

    def is_due(self) -> bool:
        """Return whether the time is over. If so, the time to the next report begins."""
        now_s = self.clock()
        assert self.since_s is not None
        if now_s - self.since_s < self.every_s:
            return False
        self.since_s = now_s
        return True


def in_words(*, done: float, total: float | None, unit: str, per_s: float | None, note: str = "") -> str:
    """Return progress, speed and time left as text, as far as they are known.

    >>> in_words(done=120, total=600, unit="clips", per_s=4.0, note="3 failed")
    '120 of 600 clips, 4.0 clips/s, 2:00 left, 3 failed'
    >>> in_words(done=2.25, total=30, unit="epochs", per_s=0.05)
    '2.2 of 30 epochs, 0:20 each, 9:15 left'
    >>> in_words(done=7, total=None, unit="files", per_s=None)
    '7 files'
    """
    parts = [f"{_amount(done)} {unit}" if total is None else f"{_amount(done)} of {_amount(total)} {unit}"]
    if per_s:
        parts.append(f"{per_s:.1f} {unit}/s" if per_s >= 0.5 else f"{_clock(1 / per_s)} each")
        if total is not None and done < total:
            parts.append(f"{_clock((total - done) / per_s)} left")
    return ", ".join([*parts, *([note] if note else [])])


def _amount(value: float) -> str:
    return f"{value:.0f}" if float(value).is_integer() else f"{value:.1f}"


def _clock(seconds: float) -> str:
    """Format seconds as minutes and seconds, with hours if there are any."""
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes}:{rest:02}" if minutes < 60 else f"{minutes // 60}:{minutes % 60:02}:{rest:02}"


Step = Callable[[float, float | None, str], object]
"""Called with the amount done, the total (None if unknown), and a note to show."""

Report = Callable[[float, str], object]
"""Called about once a second with the finished share of a task, from 0 to 1, and a description of the current work."""


def periodic_log(
    title: str,
    unit: str,
    *,
    say: Callable[[str], object],
    clock: Callable[[], float] = time.monotonic,
    skips_start: bool = False,
) -> Step:
    """Return a function that logs the progress at most every `LINE_EVERY_S`."""
    rate = Rate(clock=clock, skips_start=skips_start)
    timer = Timer(every_s=LINE_EVERY_S, clock=clock)

    def step(done: float, total: float | None, note: str) -> None:
        per_s = rate.at(done)
        if timer.is_due():
            say(f"{title}: {in_words(done=done, total=total, unit=unit, per_s=per_s, note=note)}")

    return step
