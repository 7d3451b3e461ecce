"""Pick a limited number of frame pairs for optical flow, spread over a clip whose length is not known yet.

A pair begins at an instant ``i / 10`` s, and has two exposures of 0.1 s, each the mean of three frames. Single frames
would alias flicker and fast motion, in another way at every frame rate. Whenever there are too many pairs, every second
one is dropped. So a clip of twice the length costs only one more round of scaled frames, and no more memory or flow.

    instant    0 1 2 3 4 5 6 7 8 9
    4 pairs    ab  ab  ab  ab          after 8 instants
    3 pairs    ab      ab      ab      after 10
"""

import math
import sys
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from gblend.pipelines.decoding.stored_shape import stored_before
from gblend.schemas.flow import PAIR_RATE_HZ, FlowSpec

SAMPLES = 3
"""Frames of an exposure."""

SAMPLE_RATE_HZ = SAMPLES * PAIR_RATE_HZ

MAX_FIRST_STEP = 8
"""Instants between the first pairs of a clip that states its length. If it is truncated, it still gets some."""

HELD_S = 1.0
"""If the last frame lasts longer, nothing moves meanwhile, as in a screen recording. Otherwise, the rate is low."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PairRequest:
    """Which pairs are wanted of a clip."""

    flow: FlowSpec
    window_s: float | None = None
    """As `DecodeJob.window_s`."""

    @property
    def pairs_in_window(self) -> float:
        """Number of instants at which a pair fits into a window."""
        return math.inf if self.window_s is None else stored_before(self.window_s, SAMPLE_RATE_HZ) // SAMPLES - 1

    def starts_during(self, frames: Sequence[int], *, fps: float) -> list[int]:
        """Return the first samples of the pairs that begin during some frames of a clip that is longer than a window.

        >>> PairRequest(flow=FlowSpec(pairs=4), window_s=0.9).starts_during([0, 4], fps=2.0)
        [0, 6, 12, 60, 66, 72]
        """
        assert self.flow.pairs is not None
        period = SAMPLES * 2 ** math.ceil(math.log2(max(1, self.pairs_in_window / self.flow.pairs)))
        spans = (range(*(stored_before(at / fps, SAMPLE_RATE_HZ) for at in (frame, frame + 1))) for frame in frames)
        return [at for span in spans for at in span if at % period == 0]


@dataclass(frozen=True, kw_only=True, slots=True)
class FramePair:
    """The gray frames of two exposures, in the stored size of flow."""

    instant: float
    frames: tuple[np.ndarray, ...]
    pts_s: tuple[float, ...]

    @property
    def interval_s(self) -> float:
        """Time between the exposures."""
        half = len(self.pts_s) // 2
        return (sum(self.pts_s[half:]) - sum(self.pts_s[:half])) / half

    def exposures(self) -> np.ndarray:
        """Return the two images."""
        halves = np.reshape(self.frames, (2, -1, *self.frames[0].shape))
        return (halves.sum(axis=1, dtype=np.uint16) // halves.shape[1]).astype(np.uint8)


class PairSampler:
    """Collects the pairs of one clip."""

    def __init__(self, request: PairRequest, *, stated_s: float, starts: Sequence[int] | None = None) -> None:
        """Skip the pairs that would be dropped before ``stated_s``, which saves most of the scaling.

        With ``starts``, pairs begin at these samples instead, and none is dropped.
        """
        assert request.flow.pairs is not None
        self.flow, self._most, self._starts = request.flow, request.flow.pairs, starts
        self._pairs_in_window = request.pairs_in_window if starts is None else 0
        self._pairs: list[FramePair] = []
        self._open: dict[int, list[tuple[np.ndarray, float]]] = {}  # The samples so far, by the first one.
        self._step, self._samples = 1, 0
        expected = min(stated_s * PAIR_RATE_HZ - 2, self._pairs_in_window)
        while expected > self._most * self._step and self._step < MAX_FIRST_STEP:
            self._step *= 2

    def may_need(self, start_s: float, end_s: float, *, since_s: float) -> bool:
        """Tell whether a pair may need the frame on screen for this time, which replaces that of ``since_s``."""
        since, start, end = (stored_before(time_s, SAMPLE_RATE_HZ) for time_s in (since_s, start_s, end_s))
        earliest = max(0, start - 2 * SAMPLES + 1)
        # A pair that begins during a long frame waits for the next one, however late that comes.
        return bool(self._starts_within(since, earliest) or (start < end and self._starts_within(earliest, end)))

    def _starts_within(self, start: int, end: int) -> Sequence[int]:
        if self._starts is None:
            return range(start + -start % (SAMPLES * self._step), end, SAMPLES * self._step)
        return self._starts[bisect_left(self._starts, start) : bisect_left(self._starts, end)]

    @property
    def next_needed_s(self) -> float:
        """The earliest time of which a pair may still need the frame."""
        starts = [*self._open] or self._starts_within(self._samples, sys.maxsize)
        return starts[0] / SAMPLE_RATE_HZ if starts else math.inf

    def add(self, scaled: Callable[[], np.ndarray], *, shown_s: float, until_s: float) -> None:
        """Take the next frame, which is on screen for this time. It is only scaled if a pair needs it."""
        start, end = self._samples, stored_before(until_s, SAMPLE_RATE_HZ)
        if end <= start:
            return
        self._samples = end
        self._open |= {at: [] for at in self._starts_within(start, end)}
        if not self._open:
            return
        sample = scaled(), shown_s
        for at, samples in list(self._open.items()):
            samples += [sample] * max(1, min(end - at, 2 * SAMPLES) - len(samples))
            # At a low frame rate, a pair waits for a second frame, and a mean of both would show everything twice.
            if len(samples) >= 2 * SAMPLES and (distinct := len({pts_s for _, pts_s in samples})) > 1:
                frames, pts_s = zip(*(samples if distinct > 2 else (samples[0], sample)), strict=True)
                self._pairs.append(FramePair(instant=at / SAMPLES, frames=frames, pts_s=pts_s))
                del self._open[at]
        self._drop_surplus()

    def _drop_surplus(self) -> None:
        while len(self._pairs) > self._most and self._pairs_in_window > self._most * self._step:
            self._pairs, self._step = self._pairs[::2], 2 * self._step
            self._open = {at: samples for at, samples in self._open.items() if at % (SAMPLES * self._step) == 0}

    def finish(self) -> tuple[FramePair, ...]:
        """Return the pairs. If none is complete, the first frame is paired with the last, which may be the same."""
        for at, samples in self._open.items():
            (frame, shown_s), instant = samples[0], at / SAMPLES
            if len(samples) >= 2 * SAMPLES and self._samples - 1 > (shown_s + HELD_S) * SAMPLE_RATE_HZ:
                self._pairs.append(FramePair(instant=instant, frames=(frame, frame), pts_s=(shown_s, shown_s + HELD_S)))
        self._drop_surplus()
        if self._pairs or not self._open:
            return tuple(self._pairs)
        samples = self._open[min(self._open)]
        (first, first_s), (last, last_s) = samples[0], samples[-1]
        return (FramePair(instant=0, frames=(first, last), pts_s=(0.0, last_s - first_s or 1 / PAIR_RATE_HZ)),)
