"""Tell which folders of frames are views of one video, such as ``VIDEO/rgb``, ``VIDEO/depth`` and ``VIDEO/faces/1``.

Views look alike, so they must lie in one split. Paths that differ only in the names of views are certainly of one
video. Other nesting is a guess: ``A/rgb/B`` may be camera B of video A, or video B of person A. The guess is one video,
unless that leaves a class too few of them for train, val and test.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import takewhile

from gblend.pipelines.annotations.splits import splits_of_folders
from gblend.pipelines.media.names import without_extension
from gblend.schemas.tables import SPLITS

VIEW = re.compile(
    r"(?i)((raw|rgb|colou?r|frames?|images?|imgs?|jpe?gs?|pngs?|depth|ir|infrared|thermal|faces?|crops?|masks?|left"
    r"|right)[_ .-]?)+"
)
"""Matches folder names that tell which view of a video their images are, and not which video."""

TRACKS = re.compile(r"(?i)face|crop|mask")
"""Is found in the names of those views that have a folder for each person or object in a video."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Views:
    """The videos that clips show. Their paths need not exist."""

    videos: Sequence[str]
    """The path of each clip without the names of views."""
    sources: Sequence[str]
    """The outermost video that each clip lies in."""
    notes: tuple[str, ...] = ()


def find_views(paths: Sequence[str], labels: Sequence[str]) -> Views:
    """Return the videos that clips show. ``labels`` are their class folders.

    >>> find_views(["run/a.mp4", "run/a/hands/", "run/b/rgb/", "run/c/faces/1/", "run/ann/d/"], ["run"] * 5).sources
    ['run/a.mp4', 'run/a/', 'run/b/', 'run/c/', 'run/ann/d/']
    """
    videos, outer = [], []
    for path, label in zip(paths, labels, strict=True):
        above, names = _split_at_class(path, label)
        own = _without_views(names) or names
        before_views = [*takewhile(_is_no_view, names[names.index(own[0]) :])] if names else []
        videos.append(path if own == names else "/".join([*above, *own, ""]))
        outer.append(videos[-1] if before_views in ([], own) else "/".join([*above, *before_views, ""]))
    known = {*map(without_extension, outer)}
    sources = [_outermost(path, known) for path in outer]

    guessed, certain = _count_by_class(sources, labels), _count_by_class(videos, labels)
    too_few = {label for label in guessed if guessed[label] < len(SPLITS) <= certain[label]}
    separated = [at for at, label in enumerate(labels) if label in too_few and sources[at] != videos[at]]
    notes = []
    if separated:
        notes.append(
            f"clips such as {paths[separated[0]]} are not taken for views of {sources[separated[0]]}, because their "
            "class could not be split then: scores are too good if they show one video"
        )
    for at in separated:
        sources[at] = videos[at]
    if others := other_views(paths, sources):
        view, first = next(iter(others.items()))
        notes.append(
            f"{len(others)} clips are other views of a video and in its group, such as {view} of {first}; to leave "
            "them out, list the clips in a table"
        )
    return Views(videos=videos, sources=sources, notes=tuple(notes))


def other_views(paths: Sequence[str], sources: Sequence[str]) -> dict[str, str]:
    """Map each clip to the first one of the same source, except for that one."""
    firsts: dict[str, str] = {}
    others = {}
    for path, source in zip(paths, sources, strict=True):
        first = firsts.setdefault(without_extension(source), path)
        if first != path:
            others[path] = first
    return others


def is_view(path: str) -> bool:
    """Whether a path below a folder is certainly a view of that folder.

    >>> [is_view(path) for path in ("depth/", "faces/1/", "faces/1.mp4", "frames/a/", "a/")]
    [True, True, True, False, False]
    """
    return _without_views(["video", *without_extension(path).split("/")]) == ["video"]


def _is_no_view(name: str) -> bool:
    return VIEW.fullmatch(name) is None


def _split_at_class(path: str, label: str) -> tuple[list[str], list[str]]:
    """Return the names in a path up to those of its class and split, and the names below them."""
    names = without_extension(path).split("/")
    below = names.index(label) + 1
    if below < len(names) - 1 and splits_of_folders([names[below]]):  # CLASS/SPLIT/VIDEO
        below += 1
    return names[:below], names[below:]


def _without_views(names: Iterable[str]) -> list[str]:
    """Return the names that tell which video a path shows."""
    own = []
    for name in names:
        if _is_no_view(name):
            own.append(name)
        elif own and TRACKS.search(name):
            break
    return own


def _outermost(path: str, videos: set[str]) -> str:
    """Return the topmost folder above a path that is one of ``videos``; the path itself if there is none."""
    folders = (path[: slash.start()] for slash in re.finditer("/", path))
    return next((f"{folder}/" for folder in folders if folder in videos), path)


def _count_by_class(videos: Sequence[str], labels: Sequence[str]) -> dict[str, int]:
    of_class = defaultdict[str, set[str]](set)
    for video, label in zip(videos, labels, strict=True):
        of_class[label].add(without_extension(video))
    return {label: len(each) for label, each in of_class.items()}
