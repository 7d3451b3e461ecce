"""Read MUSIC-21: videos of people who play an instrument.

The JSON files have lists of YouTube ids by instrument. ``MUSIC_duet_videos.json`` has two instruments in a key, with a
blank between them. There is no official split, so one is drawn from all listed videos; which files are there does not
change it.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import replace

from gblend.errors import InputError
from gblend.pipelines.annotations.clip_list import ClipList, ListedClip
from gblend.pipelines.annotations.splits import draw_splits
from gblend.pipelines.annotations.table import Annotations
from gblend.pipelines.annotations.text_files import Text, lines, open_texts
from gblend.pipelines.sources.build import BuiltManifest, ManifestPaths, build
from gblend.schemas.tables import SPLITS


def parse(
    texts: Mapping[str, Text],
    *,
    seconds: float = 60.0,
    task: str = "instrument",
    val: float = 0.1,
    test: float = 0.2,
    seed: int = 0,
) -> Annotations:
    """Read the lists, given by name. A clip is the first ``seconds`` of a video, which lasts several minutes.

    >>> parse({"solo.json": '{"videos": {"tuba": ["-ktVpJDWu_k"]}}'}).table.select(["name", "end_s"]).to_pylist()
    [{'name': '-ktVpJDWu_k', 'end_s': 60.0}]
    """
    if not seconds > 0:
        raise InputError(f"--seconds must be above 0, got {seconds}")
    listed: list[tuple[str, str, str]] = []
    for what, text in texts.items():
        try:
            videos = json.loads("".join(lines(text, what=what)))["videos"]
            listed += [(what, instruments, video) for instruments, ids in videos.items() for video in ids]
        except (ValueError, KeyError, TypeError, AttributeError):
            raise InputError(
                f"{what} is not a list of MUSIC-21, a JSON object such as "
                '{"videos": {"tuba": ["-ktVpJDWu_k"]}}; take the original file'
            ) from None
    wrong = [video for _, _, video in listed if not re.fullmatch(r"[\w-]{11}", str(video), re.ASCII)]
    if wrong:
        raise InputError(f"{wrong[0]!r} in {', '.join(texts)} is no video id of 11 letters, digits, '-' or '_'")
    ids = [video for _, _, video in listed]
    splits = draw_splits([instruments for _, instruments, _ in listed], ids, val=val, test=test, seed=seed)
    clips = ClipList(
        ListedClip(name=video, labels=tuple(instruments.split()), split=split, group=video, end_s=seconds, source=what)
        for (what, instruments, video), split in zip(listed, splits, strict=True)
    )
    clips.notes.append(f"each clip is the first {seconds:g} s of its video; --seconds changes that")
    classes = sorted({label for clip in clips.clips for label in clip.labels})
    return replace(clips.to_annotations(task, classes), drawn=SPLITS)


def manifest(
    *,
    annotations: tuple[str, ...],
    flags: ManifestPaths,
    seconds: float = 60.0,
    val: float = 0.1,
    test: float = 0.2,
    seed: int = 0,
    task: str = "instrument",
) -> BuiltManifest:
    """Make a manifest of MUSIC-21. Each clip is the start of a video of YouTube.

    Args:
        annotations: MUSIC21_solo_videos.json; with MUSIC_duet_videos.json, the task is multi-label.
        flags: Paths. The videos are named after their YouTube id.
        seconds: Length of the clips.
        val: Share of each instrument for validation.
        test: Share of each instrument for testing.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(annotations) as texts:
        clips = parse(texts, seconds=seconds, task=task, val=val, test=test, seed=seed)
    return build(clips, flags)
