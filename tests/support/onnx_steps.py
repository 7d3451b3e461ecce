"""What the programs share that follow the steps in the metadata of an ONNX file. None of them imports gblend."""

import ast
import re
from dataclasses import dataclass

import av
import numpy as np


class Steps:
    """The text of some steps."""

    def __init__(self, steps):
        self.text = " ".join(steps)

    def __contains__(self, phrase):
        return phrase in self.text

    def number(self, pattern):
        """Return the number at # in a phrase; None if no step has the phrase."""
        found = re.search(re.escape(pattern).replace(r"\#", r"(-?[\d.]*\d(?:e[-+]\d+)?)"), self.text)
        return found and ast.literal_eval(found[1])


@dataclass(frozen=True, kw_only=True)
class Track:
    """The decoded video or audio of a file."""

    frames: list
    times_s: list[float]
    stated_s: float

    @property
    def end_s(self):
        """The end of the last frame of a video."""
        return self.times_s[-1] + float(self.frames[-1].duration * self.frames[-1].time_base)


def stated_length_s(stream):
    if stream.duration is not None:
        return float(stream.duration * stream.time_base)
    hours, minutes, seconds = map(float, stream.metadata["DURATION"].split(":"))  # Matroska
    return 3600 * hours + 60 * minutes + seconds


def decode_track(path, medium):
    """Return the ``video`` or ``audio`` of a file; None if it has none."""
    with av.open(str(path)) as file:
        streams = getattr(file.streams, medium)
        if not streams:
            return None
        frames = list(file.decode(streams[0]))
        stated_s = stated_length_s(streams[0])
        times_s = [frame.time - (file.start_time or 0) / av.time_base for frame in frames]
    return Track(frames=frames, times_s=times_s, stated_s=stated_s)


def planned_s(steps, stated_s, decoded_s):
    """Return the length over which bursts and excerpts are spread."""
    allowed_s = max(steps.number("from it by more than # s"), steps.number("s and # %") / 100 * decoded_s)
    return stated_s if abs(stated_s - decoded_s) <= allowed_s else decoded_s


def spread_starts(steps, last):
    return np.arange(steps.number("Cut # windows")) * max(0, last) // steps.number("floor(j m / #)")


def video_starts(steps, frames):
    """Return the first frame of each window of a video; None if the steps do not place them by its frames."""
    if span := steps.number("m = max(0, n - #)"):
        return spread_starts(steps, frames - span)
    if span := steps.number("m = max(0, f - #)"):
        fields = frames - steps.number("f = n - # flow")
        if fields > 0:
            return spread_starts(steps, fields - span)
        if "count n in place of f" in steps:
            return spread_starts(steps, frames - span)
    return None


def segment_numbers(steps, **counts):
    """Return the numbers (windows, time) of the images in equal segments, given their count by its letter."""
    windows, letter, segments = re.search(r"\(i \+ \(j \+ 0\.5\) / (\d+)\) (\w) / (\d+)\)", steps.text).groups()
    offsets = (np.arange(steps.number("Cut # windows"))[:, None] + 0.5) / int(windows)
    return np.floor((np.arange(steps.number("windows of #")) + offsets) * counts[letter] / int(segments)).astype(int)
