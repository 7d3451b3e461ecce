"""Which parts of a clip are stored with ``rgb.max_frames`` and ``waveform.max_duration_s``.

A burst is 0.2 s of video. Its first frame may be stored, and all its frames give one flow field, so frames and flow
share their decoding. Of the audio of a long clip, some excerpts are stored.

    key frames    K    K    K    K    K    K
    planned         ==   ==   ==   ==   ==
    bursts        ==   ==   ==   ==   ==
    frames             F         F

Stored datasets and models rely on these formulas. Others need another format.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass

from gblend.schemas.flow import PAIR_RATE_HZ

BURST_S = 2 / PAIR_RATE_HZ

FRAME_INTERVAL_S, MIN_FRAMES = 2.0, 4
"""A clip has one frame for each whole interval, and at least so many."""

SHORT_S, SHORT_BURSTS = 24.0, 24
"""A clip of d seconds has ``SHORT_S / d`` bursts for each frame, up to this number in all. A short clip usually shows
one action, whose motion is needed in detail, and it is cheap to decode."""

LONG_PAIRS = 16
"""Most flow fields of a clip that is not short. Its other bursts end after their first frame."""

REACH_S = 0.51
"""A burst may move this far, so that it finds a key frame if there is one every second."""

EXCERPT_S = 30.0
"""Length of an excerpt of audio, which is what Whisper encodes at once."""


def spread(count: int, *, among: int) -> list[int]:
    """Return the middles of at most ``count`` equal parts of ``range(among)``.

    >>> spread(3, among=9), spread(5, among=2)
    ([1, 4, 7], [0, 1])
    """
    count = min(count, among)
    return [(2 * i + 1) * among // (2 * count) for i in range(count)]


@dataclass(frozen=True, kw_only=True, slots=True)
class Bursts:
    """The bursts of a clip."""

    starts_s: tuple[float, ...]
    frames: int
    """Number of stored frames."""
    pairs: int
    """Number of flow fields, unless `FlowSpec.pairs` is smaller."""

    def spread_s(self, count: int) -> list[float]:
        """Return the starts of at most so many of the bursts."""
        return [self.starts_s[at] for at in spread(count, among=len(self.starts_s))]


def plan_bursts(
    duration_s: float,
    *,
    fps: float,
    max_frames: int,
    min_frames: int | None = None,
    key_before_s: Callable[[float], float] = lambda _: -math.inf,
) -> Bursts:
    """Return the bursts of a clip. ``key_before_s`` gives the time of the last key frame at or before a time.

    >>> plans = [plan_bursts(duration_s, fps=2.0, max_frames=32) for duration_s in (0.04, 2, 6, 10, 60, 7200)]
    >>> [(len(plan.starts_s), plan.frames) for plan in plans]
    [(1, 1), (19, 4), (16, 4), (10, 5), (30, 30), (32, 32)]
    >>> plans[3].starts_s[:3], plan_bursts(10, fps=2.0, max_frames=32, key_before_s=lambda s: s // 2 * 2).starts_s[:3]
    ((0.4, 1.4, 2.4), (0.0, 1.4, 2.0))
    """
    tenths = max(1, int(duration_s * PAIR_RATE_HZ + 0.25))  # Containers round lengths in different ways.
    length_s = tenths / PAIR_RATE_HZ
    frames = min(max(MIN_FRAMES, int(length_s / FRAME_INTERVAL_S)), max_frames, math.ceil(length_s * fps))
    frames = max(frames, min_frames or 0)
    count = max(frames, min(SHORT_BURSTS, frames * int(SHORT_S / length_s + 0.5)))
    starts_s = [at / PAIR_RATE_HZ for at in spread(count, among=max(1, tenths - 1))]
    spacing_s = length_s / len(starts_s)
    if spacing_s > REACH_S:  # Closer bursts need nearly all frames decoded, wherever they lie.
        reach_s = min(spacing_s / 2, max(REACH_S, spacing_s / 4))
        for at, start_s in enumerate(starts_s):
            first_s = max(start_s - reach_s, starts_s[at - 1] + BURST_S if at else 0.0)
            last_s = min(start_s + reach_s, length_s - BURST_S)
            keys_s = [key_s for key_s in map(key_before_s, (start_s, last_s)) if first_s <= key_s <= last_s]
            starts_s[at] = min(keys_s, key=lambda key_s: abs(key_s - start_s), default=start_s)
    pairs = min(len(starts_s), LONG_PAIRS) if length_s > SHORT_S else len(starts_s)
    return Bursts(starts_s=tuple(starts_s), frames=min(frames, len(starts_s)), pairs=pairs)


def plan_excerpts_s(duration_s: float, *, total_s: float) -> list[tuple[float, float]]:
    """Return the starts and ends of excerpts in the middle of equal parts of a clip, which last ``total_s`` together.

    >>> plan_excerpts_s(200.0, total_s=60.0), plan_excerpts_s(50.0, total_s=60.0)
    ([(35.0, 65.0), (135.0, 165.0)], [(0.0, 60.0)])
    """
    if duration_s <= total_s:
        return [(0.0, total_s)]
    count = math.ceil(total_s / EXCERPT_S)
    starts_s = [((at + 0.5) * duration_s - total_s / 2) / count for at in range(count)]
    return [(start_s, start_s + total_s / count) for start_s in starts_s]
