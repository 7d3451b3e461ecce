"""Read RAVDESS: actors who speak or sing with an acted emotion.

File names are seven two-digit numbers: modality, channel, emotion, intensity, statement, repetition, actor. Each
performance exists three times: with audio and video, as video alone and as audio alone. Only the first is a clip;
the others would put the same performance into the data again. Every actor is in one split.
"""

import re
from collections.abc import Sequence
from typing import Any, Literal

from gblend.errors import InputError
from gblend.pipelines.annotations.clip_list import ClipList, ListedClip
from gblend.pipelines.annotations.match_files import media_names
from gblend.pipelines.annotations.splits import splits_of_actors
from gblend.pipelines.annotations.table import Annotations
from gblend.pipelines.annotations.text_files import counted
from gblend.pipelines.sources.build import BuiltManifest, ManifestPaths, build

Channel = Literal["speech", "song", "both"]

CHANNELS = {"speech": "01", "song": "02"}

NAME = re.compile(r"(?P<modality>0[123])-(?P<channel>0[12])-(?P<emotion>0[1-8])-0[12]-0[12]-0[12]-(?P<actor>[012]\d)")

EMOTIONS = ("neutral", "calm", "happy", "sad", "angry", "fearful", "disgust", "surprised")
"""Classes in the order of their numbers. Songs have the first six."""

VAL_ACTORS = (17, 18, 19, 20)
TEST_ACTORS = (21, 22, 23, 24)
"""Odd numbers are men, even ones women."""


def parse(
    paths: Any,
    *,
    channel: Channel = "speech",
    val_actors: Sequence[int] = VAL_ACTORS,
    test_actors: Sequence[int] = TEST_ACTORS,
    task: str = "emotion",
) -> Annotations:
    """Read the clips from the names of the files below the video root.

    >>> annotations = parse(["Actor_24/01-01-03-01-01-01-24.mp4", "Actor_24/03-01-03-01-01-01-24.wav"])
    >>> annotations.table.select(["name", "split", "label.emotion"]).to_pylist()
    [{'name': '01-01-03-01-01-01-24', 'split': 'test', 'label.emotion': 2}]
    """
    matches = [match for name in media_names(paths) if (match := NAME.fullmatch(name))]
    performances = [match for match in matches if channel == "both" or match["channel"] == CHANNELS[channel]]
    chosen = [match for match in performances if match["modality"] == "01"]
    if not chosen:
        raise InputError(
            f"no file below the video root has audio and video ({channel}), as 01-01-03-01-01-01-24.mp4 has; "
            f"{len(matches)} other files of RAVDESS are there"
        )
    actors = {int(match["actor"]) for match in chosen}
    splits = splits_of_actors(val_actors, test_actors, defaults=(VAL_ACTORS, TEST_ACTORS), known=actors)
    clips = ClipList(
        ListedClip(
            name=match[0],
            labels=(EMOTIONS[int(match["emotion"]) - 1],),
            split=splits.get(int(match["actor"]), "train"),
            group=f"Actor_{match['actor']}",
        )
        for match in chosen
    )
    repeated, others = len(performances) - len(chosen), len(matches) - len(performances)
    clips.left_out += sorted({match[0] for match in matches} - {match[0] for match in chosen})
    clips.notes += [
        "every actor is in one split",
        *counted(repeated, "files with video or audio alone are left out, because they repeat the performances"),
        *counted(others, "files of the other channel are left out; see --channel"),
    ]
    return clips.to_annotations(task, EMOTIONS[:6] if channel == "song" else EMOTIONS)


def manifest(
    *,
    flags: ManifestPaths,
    channel: Channel = "speech",
    val_actors: tuple[int, ...] = VAL_ACTORS,
    test_actors: tuple[int, ...] = TEST_ACTORS,
    task: str = "emotion",
) -> BuiltManifest:
    """Make a manifest of RAVDESS. Its file names say which emotion is acted, so no annotation file is needed.

    Args:
        flags: Paths. The videos are in the folders Actor_01 to Actor_24.
        channel: Speech, song, or both.
        val_actors: Actors for validation.
        test_actors: Actors for testing.
        task: Name of the task.
    """
    listing = flags.list_videos()
    files = listing.files
    clips = parse(files, channel=channel, val_actors=val_actors, test_actors=test_actors, task=task)
    return build(clips, flags, listing=listing)
