"""Tell by their names which files of a folder are the frames of a video, and in which order.

Manifest, digests and decoder all find the frames here.

The frames are the images whose names differ in one number: ``img_00001.jpg``, ``7.png``, ``take2_0001_rgb.png``.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from gblend.pipelines.media.names import IMAGE_EXTENSIONS

NUMBER = re.compile(r"([0-9]{1,18})")

FLOW_WORD = re.compile(r"(?<![a-z])(opt(ical)?)?flow(?P<axis>[_ .-]?[xyuv])?(?![a-z])")

AXIS, OTHER_AXIS = re.compile(r"(?<![a-z])[xyuv](?![a-z])"), dict(zip("xyuv", "yxvu", strict=True))
"""Matches the letter for a component of flow, as in ``x_00001.jpg`` and ``000001y.jpg``."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FrameNames:
    """The numbered images of a folder."""

    frames: Sequence[tuple[int, str]] = ()
    """Number and name of each frame, in order."""
    flow: Sequence[str] = ()
    """Names of the flow images."""
    rivals: tuple[str, str] | None = None
    """Two images that cannot be frames of the same video. There are no ``frames`` then."""

    @property
    def problem(self) -> str:
        """Why the folder has no frames, as the end of a sentence that begins with the folder's name."""
        if self.rivals:
            return f"holds several series of images, such as {' and '.join(self.rivals)}; give each a folder of its own"
        return "holds only flow images, and no frames" if self.flow else "holds no numbered images"


def find_frames(names: Iterable[str]) -> FrameNames:
    """Separate the file names of one folder into ordered frames and flow images.

    >>> found = find_frames(["img_10.jpg", "img_9.jpg", "flow_x_9.jpg", "cover.jpg", "audio.wav"])
    >>> found.frames, found.flow
    ([(9, 'img_9.jpg'), (10, 'img_10.jpg')], ['flow_x_9.jpg'])
    """
    series = defaultdict[str, list[tuple[str, list[str]]]](list)  # By the name with a slash for every number.
    for name in sorted(names):
        if (lower := name.lower()).endswith(IMAGE_EXTENSIONS) and not name.startswith("."):
            parts = NUMBER.split(lower.rpartition(".")[0])
            if len(parts) > 1:
                series["/".join(parts[::2])].append((name, parts[1::2]))
    flow = [name for pattern in _flow_patterns(series) for name, _ in series.pop(pattern)]
    # A single image beside a series, such as thumb_1.jpg, is a preview.
    candidates = [images for images in series.values() if len(images) > 1] or [*series.values()]
    if len(candidates) != 1:
        return FrameNames(flow=flow, rivals=(candidates[0][0][0], candidates[1][0][0]) if candidates else None)
    (images,) = candidates
    first, first_numbers = images[0]
    varying = {
        at: name
        for at, number in enumerate(first_numbers)
        if (name := next((name for name, numbers in images if numbers[at] != number), None))
    }
    if len(varying) > 1:
        return FrameNames(flow=flow, rivals=(first, varying[min(varying)]))
    counting = min(varying, default=-1)
    frames = sorted((int(numbers[counting]), name) for name, numbers in images)
    twins = next(((one[1], other[1]) for one, other in pairwise(frames) if one[0] == other[0]), None)
    return FrameNames(frames=() if twins else frames, flow=flow, rivals=twins)


def _flow_patterns(series: Mapping[str, Collection[object]]) -> list[str]:
    """Return the name patterns of flow images.

    A word or a letter alone may as well be a part of the video's name.
    """
    words = {pattern: FLOW_WORD.search(pattern) for pattern in series}
    has_frames = any(word is None and len(series[pattern]) > 1 for pattern, word in words.items())

    def has_other_axis(pattern: str) -> bool:
        letters = AXIS.finditer(pattern)
        return any(pattern[: at.start()] + OTHER_AXIS[at[0]] + pattern[at.end() :] in series for at in letters)

    return [
        pattern
        for pattern, word in words.items()
        if (word and (has_frames or word["axis"] or word.start() == 0)) or has_other_axis(pattern)
    ]
