"""Tell which clips come from the same source video, from the names of their files.

Such clips look alike, so training on some and testing on others gives scores that are too good. Names reveal a common
source in three ways:

- They end in a part: ``match_part2``, ``v_Archery_g08_c03``, or the seconds in a video of YouTube.
- They differ only in the extension.
- They end in numbers that start anew for every name: ``party_001``, ``party_002``, ``beach_001``. Numbers can also just
  count the videos of a class, so this needs at least `MIN_SOURCES` names in every folder.

Folders of frames may also be views of one video, which `gblend.pipelines.annotations.frame_views` finds.

People also sort copies of a file into two classes or splits, which `gblend.pipelines.media.copies` finds.
"""

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from gblend.pipelines.media.names import split_source, without_extension

PART = re.compile(
    r"(?P<source>.*[_ .-]g\d+)_c\d+"
    r"|(?P<youtube>[\w-]{11})_\d{6}(?:_\d{6})?"
    r"|(?P<name>.+?)[_ .-]*(?<![a-z])(?:part|pt|seg|segment|scene|shot|chunk|piece|clip|cut)[_ .-]*\d+"
    r"(?:[_ .-]*of[_ .-]*\d+)?",
    re.IGNORECASE,
)
"""Matches file names without extension that end in a part."""

NUMBERED = re.compile(r"(?P<name>.*\D)(?P<number>\d+)\)?")

CAMERA = r"[\W\d_]|vid|mov|img|dsc[nf]?|mvi|gopr|gx|gh|pxl|wa"
"""Matches parts of the names that cameras and phones give to all videos. Their numbers count videos."""

UNNAMED = re.compile(rf"(?i)(?:{CAMERA}|video|movie|clip|recording|rec|file|v)*")
"""Matches names that say nothing about the source."""

MIN_SOURCES = 5

FRAME = re.compile(r"(.*[\W_\d])?(frame|frm)s?[\W_]*\d+", re.IGNORECASE)
"""Matches the names that programs give to the frames of a video."""

MANY_FRAMES = 10
"""This many evenly numbered images in a folder are frames, even if their numbers have no leading zeros."""


def source_names(paths: Sequence[str]) -> list[str]:
    """Return the source video of each path; the path itself if its name reveals no source.

    >>> source_names(["run/match_part1.mp4", "jump/match_part2.mp4", "run/1.mp4", "run/2.mp4"])
    ['match', 'match', 'run/1.mp4', 'run/2.mp4']
    """
    sources = list(paths)
    numbered: dict[str, list[tuple[int, str, int]]] = defaultdict(list)
    for at, path in enumerate(paths):
        folder, file = split_source(path)
        stem = without_extension(file) or file
        if part := PART.fullmatch(stem):
            name = part["source"] or part["youtube"] or part["name"]
            sources[at] = _in_folder(name, folder)
        elif (match := NUMBERED.fullmatch(stem)) and not UNNAMED.fullmatch(match["name"]):
            numbered[folder].append((at, match["name"].rstrip("_ .-("), int(match["number"])))
    for folder, clips in numbered.items():
        first_numbers: dict[str, list[int]] = defaultdict(list)
        for _, name, number in clips:
            first_numbers[name].append(number)
        starts = [min(numbers) <= 1 for numbers in first_numbers.values() if len(numbers) > 1]
        if len(first_numbers) >= MIN_SOURCES and sum(starts) * 2 > len(starts):
            for at, name, _ in clips:
                sources[at] = _in_folder(name, folder)
    # Files of one name with several extensions are copies of one video. Numbers take less memory than names.
    hashes = np.fromiter((hash(without_extension(path)) for path in paths), np.int64, len(paths))
    values, counts = np.unique(hashes, return_counts=True)
    for at in np.flatnonzero(np.isin(hashes, values[counts > 1])).tolist():
        if sources[at] == paths[at]:
            sources[at] = without_extension(paths[at]) or paths[at]
    return sources


def are_frames(paths: Sequence[str], *, in_own_folders: Sequence[bool]) -> bool:
    """Tell whether most of some images are the frames of videos.

    Frames are named like `FRAME`, or are numbered evenly in the folder of each video. ``in_own_folders`` says which
    images lie in folders that are no classes or splits.

    >>> are_frames(["run/v0/img_00001.jpg", "run/v0/img_00002.jpg"], in_own_folders=[True, True])
    True
    >>> are_frames(["cat/0001.jpg", "cat/0002.jpg"], in_own_folders=[False, False])
    False
    """
    stems = [path.rpartition("/")[2].rpartition(".")[0] for path in paths]
    frames = sum(FRAME.fullmatch(stem) is not None for stem in stems)
    folders: dict[str, list[str]] = defaultdict(list)
    for path, stem, is_own in zip(paths, stems, in_own_folders, strict=True):
        if is_own:
            folders[path.rpartition("/")[0]].append(stem)
    return max(frames, sum(len(each) for each in folders.values() if _are_counted(each))) * 2 > len(paths)


def _are_counted(stems: Sequence[str]) -> bool:
    """Tell whether names differ in a number alone, which grows by equal steps."""
    matches = [re.fullmatch(r"(.*?)(\d+)", stem) for stem in stems]
    names = {match and match[1] for match in matches}
    numbers = sorted(match[2] for match in matches if match)
    steps = np.diff(sorted(map(int, numbers)))
    if None in names or len(names) > 1 or len(set(steps.tolist())) > 1:
        return False
    return (numbers[0].startswith("0") and len(numbers[0]) > 1) or len(numbers) >= MANY_FRAMES


def leak_notes(paths: Sequence[str], splits: Sequence[str]) -> list[str]:
    """Return a note about source videos that have parts in several splits, judged by their names.

    >>> leak_notes(["a_part1.mp4", "a_part2.mp4", "b_part1.mp4"], ["train", "test", "train"])
    ['names suggest that clips of 1 video are in several splits, such as a in test and train']
    """
    splits_of: dict[str, set[str]] = defaultdict(set)
    for source, path, split in zip(source_names(paths), paths, splits, strict=True):
        if source != path:
            splits_of[source].add(split)
    leaks = {source: sorted(each) for source, each in sorted(splits_of.items()) if len(each) > 1}
    if not leaks:
        return []
    source, of_source = next(iter(leaks.items()))
    videos = f"{len(leaks)} video{'s' if len(leaks) > 1 else ''}"
    return [
        f"names suggest that clips of {videos} are in several splits, such as {source} in {' and '.join(of_source)}"
    ]


def _in_folder(name: str, folder: str) -> str:
    """Return the name of a source video.

    A name such as ``1`` or ``video`` means another video in every folder.
    """
    return f"{folder.rpartition('/')[2]}/{name}" if UNNAMED.fullmatch(name) else name


def join_groups(groups: Sequence[str], paths: Sequence[str], copies: Mapping[str, str]) -> list[str]:
    """Return the group of each file, after merging the groups that hold copies of the same file.

    >>> join_groups(["a", "b", "b"], ["x/1.mp4", "y/1.mp4", "y/2.mp4"], {"y/1.mp4": "x/1.mp4"})
    ['a', 'a', 'a']
    """
    group_of = dict(zip(paths, groups, strict=True))
    joined: dict[str, str] = {}

    def first(group: str) -> str:
        while group in joined:
            group = joined[group]
        return group

    for copy, original in copies.items():
        if (
            copy in group_of
            and original in group_of
            and (one := first(group_of[original])) != (other := first(group_of[copy]))
        ):
            joined[other] = one
    return [first(group) for group in groups]


def copy_note(copies: Mapping[str, str], label_of: Mapping[str, Any]) -> list[str]:
    """Return a note about copies, and about copies with other labels than their original."""
    known = {copy: original for copy, original in copies.items() if copy in label_of and original in label_of}
    if not known:
        return []
    differing = {copy: original for copy, original in known.items() if label_of[copy] != label_of[original]}
    copy, original = next(iter((differing or known).items()))
    labels = f", {len(differing)} of them with another label" if differing else ""
    return [f"{len(known)} files are copies of others{labels}, such as {copy} and {original}"]
