"""A page that shows videos with their events: frames and audio along a time line, a curve for each class.

It is one file without scripts from elsewhere. It links the video, and does not contain it. A click plays the video
there, if the browser can play such files.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from jaxtyping import Float, UInt8

from gblend.data.image_reader import ImageReader
from gblend.data.stored_clip import StoredClip, decode_clip_rows
from gblend.detection.curves import Curves
from gblend.detection.event_files import clock
from gblend.detection.find_events import smoothed
from gblend.inference.video_parts import VideoPart
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.results.text_format import decimal
from gblend.schemas import FeatureSpec
from gblend.schemas.heads import head_name
from gblend.schemas.task import Event

MAX_IMAGES = 24
"""Images of a video. While it is decoded, there are up to twice as many."""

MAX_POINTS = 1200
"""Points of a curve. More would not be seen, and those of long videos would take megabytes."""

MAX_CURVES = 12
"""Curves of a task: those of its most likely classes, and of all that happen."""

LOUD_RANGE = 8.0
"""Audio that is weaker than the loudest by more than this looks like silence. The log-mel is a natural logarithm."""


@dataclass(kw_only=True, slots=True)
class Timeline:
    """What a video looks and sounds like. It takes the same memory for a long video as for a short one."""

    features: FeatureSpec
    """How its parts are encoded."""
    every_s: float = 1.0
    """Distance of the images."""
    images: dict[int, UInt8[np.ndarray, "height width 3"]] = field(default_factory=dict)
    """Images by number: the time divided by ``every_s``."""
    loudness: dict[int, float] = field(default_factory=dict)
    """Logarithm of the mean of the mel spectrogram, by second."""

    def add(self, part: VideoPart) -> None:
        """Look at a part of the video."""
        assert not isinstance(part.outcome, ClipFailure)
        clip = decode_clip_rows({str(name): row for name, row in part.outcome.batches.items()}, {})
        self._add_images(clip, part.start_s)
        if clip.logmel is not None:
            hop_s = self.features.logmel.hop_s
            for second in range(math.ceil(clip.audio_end_s)):
                audio = clip.logmel[round(second / hop_s) : round((second + 1) / hop_s)]
                if len(audio):
                    self.loudness[int(part.start_s) + second] = float(np.log(np.exp(audio.astype(np.float64)).mean()))

    def _add_images(self, clip: StoredClip, start_s: float) -> None:
        images, fps = ImageReader(clip, "rgb", self.features), self.features.rgb.fps
        number = math.ceil(start_s / self.every_s)
        while (at := round((number * self.every_s - start_s) * fps)) < len(images):
            if number not in self.images:
                self.images[number] = images[at].copy()
            number += 1
            if len(self.images) > 2 * MAX_IMAGES:
                self.every_s *= 2
                self.images = {each // 2: image for each, image in self.images.items() if each % 2 == 0}
                number = -(-number // 2)


def video_values(
    curves: Curves, events: Sequence[Event], timeline: Timeline, *, smooth: int, link: str
) -> dict[str, Any]:
    """Return what the template shows of a video. ``link`` leads to the video; empty if no browser could open it."""
    from gblend.report.sample_clips import animation  # Only here, because it loads matplotlib.

    times = sorted(timeline.images)
    chosen = times[:: max(1, -(-len(times) // MAX_IMAGES))]
    rows, left_out = [], []
    for key, task in curves.tasks.items():
        values = np.nan_to_num(smoothed(curves.probabilities[key], smooth))
        happens = {event.label for event in events}
        labels = [head_name(key, name) for name in task.classes]
        order = sorted(range(len(labels)), key=lambda at: (labels[at] not in happens, -values[:, at].max()))
        count = max(MAX_CURVES, sum(label in happens for label in labels))
        shown = sorted(order[:count])
        rows += [_row(labels[at], values[:, at], events, curves) for at in shown]
        if len(labels) > len(shown):
            others = f"{len(labels) - len(shown)} other classes{f' of {key}' if key else ''}"
            left_out.append(f"{others}, whose probability is {values[:, order[count]].max():.2f} at most")
    return {
        "name": curves.file,
        "link": link,
        "length_s": round(curves.length_s, 3),
        "length": _short(curves.length_s),
        "images": [
            {
                "start": at * timeline.every_s,
                "time": _short(at * timeline.every_s),
                "url": animation(timeline.images[at][None], fps=1.0),
            }
            for at in chosen
        ],
        "audio": _audio(timeline, curves.length_s),
        "rows": rows,
        "left_out": left_out,
        "notes": curves.notes,
        "ticks": [_short(share * curves.length_s) for share in (0.0, 0.25, 0.5, 0.75, 1.0)],
        "events": [
            {
                "label": event.label,
                "start": round(event.start_s, 3),
                "times": [_short(event.start_s), _short(event.end_s)],
                "probability": decimal(event.probability, 2),
            }
            for event in events
        ],
    }


def write_timeline_page(out: str, videos: Sequence[Mapping[str, Any]], *, run: str, failed: Sequence[str]) -> str:
    """Write the page of some videos (`video_values`), and return its path."""
    from gblend.report.page import write_page  # Only here, because it loads matplotlib.

    title = videos[0]["name"].rpartition("/")[2] if len(videos) == 1 else f"Events in {len(videos)} videos"
    return write_page(out, "videos.html.jinja", names=("rgb",), title=title, videos=videos, run=run, failed=failed)


def _row(label: str, values: Float[np.ndarray, " step"], events: Sequence[Event], curves: Curves) -> dict[str, Any]:
    spans = [(event.start_s, event.end_s) for event in events if event.label == label]
    return {
        "label": label,
        "curve": _area(values),
        "events": [
            {
                "left": round(100 * start_s / curves.length_s, 3),
                "width": round(100 * (end_s - start_s) / curves.length_s, 3),
                "start": round(start_s, 3),
                "end": round(end_s, 3),
                "title": f"{label}, {_short(start_s)} to {_short(end_s)}",
            }
            for start_s, end_s in spans
        ],
    }


def _audio(timeline: Timeline, length_s: float) -> str:
    """Return the level of the audio as an SVG path, from silence to the loudest second; empty without audio."""
    if not timeline.loudness:
        return ""
    levels = np.full(max(1, math.ceil(length_s)), -np.inf)
    for second, level in timeline.loudness.items():
        if second < len(levels):
            levels[second] = level
    return _area(np.clip(1 + (levels - levels.max()) / LOUD_RANGE, 0.0, 1.0))


def _area(values: Float[np.ndarray, " step"]) -> str:
    """Return values from 0 to 1 as the path of an area in a box of 1000 x 100. Of many steps, the highest are kept.

    >>> _area(np.array([0.0, 1.0]))
    'M0 100L0 100L500 100L500 0L1000 0L1000 100Z'
    """
    parts = np.array_split(values, min(len(values), MAX_POINTS))
    heights = [round(100 - 100 * float(part.max()), 1) for part in parts]
    edges = np.linspace(0, 1000, len(parts) + 1).round(1)
    points = "".join(
        f"L{start:g} {height:g}L{end:g} {height:g}"
        for start, end, height in zip(edges[:-1], edges[1:], heights, strict=True)
    )
    return f"M0 100{points}L1000 100Z"


def _short(time_s: float) -> str:
    """Return a time for people.

    >>> _short(62.5), _short(3725.0)
    ('1:02.5', '1:02:05')
    """
    text = clock(time_s, ".")[:-2].removesuffix(".0")
    return text.removeprefix("00:").removeprefix("0")
