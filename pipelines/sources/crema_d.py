"""Read CREMA-D: actors who say sentences with an acted emotion.

File names have the form ``ACTOR_SENTENCE_EMOTION_LEVEL``, so no annotation file is needed. There is no official split.
The lists that most papers use have all 91 actors both in train and in test, which rewards recognizing the actor. They
can be read for comparison; by default, every actor is in one split.
"""

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Literal

from gblend.errors import InputError
from gblend.pipelines.annotations.clip_list import ClipList, ListedClip
from gblend.pipelines.annotations.frame_folders import explain_frames
from gblend.pipelines.annotations.match_files import media_names
from gblend.pipelines.annotations.media_extensions import to_paths
from gblend.pipelines.annotations.named_lists import pick_files
from gblend.pipelines.annotations.splits import split_from_filename, splits_of_actors
from gblend.pipelines.annotations.table import Annotations, BadRows
from gblend.pipelines.annotations.text_files import Text, csv_rows, open_texts, plain_name
from gblend.pipelines.sources.build import BuiltManifest, ListFlags, build

LISTS = ("train.csv", "test.csv")
"""Names of the annotation files."""

Split = Literal["actors", "ogm-ge"]
"""Whole actors, or the lists ``train.csv`` and ``test.csv`` of OGM-GE (Peng et al., CVPR 2022)."""

NAME = re.compile(r"(?P<actor>1\d{3})_[A-Z]{3}_(?P<emotion>ANG|DIS|FEA|HAP|NEU|SAD)_(?:LO|MD|HI|XX?)")
"""Matches file names without extension. ``X`` is a misspelt ``XX`` in old copies."""

EMOTIONS = {"ANG": "anger", "DIS": "disgust", "FEA": "fear", "HAP": "happy", "NEU": "neutral", "SAD": "sad"}

VAL_ACTORS = tuple(range(1004, 1092, 10))
"""Actors whose number ends in 4: nine, of whom four are men."""

TEST_ACTORS = tuple(sorted((*range(1008, 1092, 10), *range(1009, 1092, 10))))
"""Actors whose number ends in 8 or 9: eighteen, of whom eight are men."""

CLIPS = 7442


def parse(
    paths: Any,
    *,
    split: Split = "actors",
    texts: Mapping[str, Text] | None = None,
    val_actors: Sequence[int] = VAL_ACTORS,
    test_actors: Sequence[int] = TEST_ACTORS,
    task: str = "emotion",
    bad_rows: BadRows = "refuse",
) -> Annotations:
    """Read the clips from the names of the files below the video root, or from the lists of OGM-GE, given by name.

    >>> annotations = parse(["1001_DFA_ANG_XX.flv", "1008_DFA_SAD_XX.flv"])
    >>> annotations.table.select(["split", "group", "label.emotion"]).to_pylist()[1]
    {'split': 'test', 'group': '1008', 'label.emotion': 5}
    """
    if (split == "ogm-ge") != bool(texts):
        raise InputError(
            "the split ogm-ge needs --annotations train.csv test.csv; these lists are in data/CREMAD of the repository "
            "GeWu-Lab/OGM-GE_CVPR2022"
            if split == "ogm-ge"
            else "--annotations are the lists of the split ogm-ge; add --split ogm-ge, or leave them out"
        )
    clips, defaults = ClipList(bad_rows=bad_rows), (VAL_ACTORS, TEST_ACTORS)
    if texts and (tuple(val_actors), tuple(test_actors)) != defaults:
        raise InputError(
            "--val-actors and --test-actors: the lists of the split ogm-ge have all actors; leave them out"
        )
    if texts:
        clips.read(texts, _listed, rows=partial(csv_rows, widths=(2,)))
        clips.notes.append(
            "the split ogm-ge has every actor in train and in test, and no val; use it only to compare with papers"
        )
    else:
        names = {name: NAME.fullmatch(name) for name in media_names(paths)}
        matches = [
            match for name, match in names.items() if match and not (name.endswith("_X") and f"{name}X" in names)
        ]
        if not matches:
            frames = explain_frames(to_paths(paths))
            problem = "no media file below the video root is named like 1001_DFA_ANG_XX.flv"
            raise InputError(f"{problem}; there are {frames}" if frames else problem)
        actors = {int(match["actor"]) for match in matches}
        splits = splits_of_actors(val_actors, test_actors, defaults=defaults, known=actors)
        clips.clips = [_clip(match, splits.get(int(match["actor"]), "train")) for match in matches]
        clips.notes.append(f"every actor is in one split; {len(clips.clips)} of the {CLIPS} clips are there")
    return clips.to_annotations(task, list(EMOTIONS.values()))


def _clip(match: re.Match[str], split: str) -> ListedClip:
    return ListedClip(name=match[0], labels=(EMOTIONS[match["emotion"]],), split=split, group=match["actor"])


def _listed(what: str, line: int, row: list[str]) -> ListedClip | str | None:
    """Read a row of a list with the columns name and emotion, which has no header."""
    match = NAME.fullmatch(row[0].strip())
    if match and len(row) == 2 and row[1].strip() == match["emotion"]:
        return _clip(match, split_from_filename(what))
    if line == 1 and plain_name(row[0]) in ("name", "file", "filename"):
        return None
    return f"{', '.join(row)!r} is not a clip with its emotion, such as 1001_DFA_ANG_XX,ANG"


def manifest(
    *,
    flags: ListFlags,
    split: Split = "actors",
    annotations: tuple[str, ...] = (),
    val_actors: tuple[int, ...] = VAL_ACTORS,
    test_actors: tuple[int, ...] = TEST_ACTORS,
    task: str = "emotion",
) -> BuiltManifest:
    """Make a manifest of CREMA-D. Its file names say which emotion is acted, so no annotation file is needed.

    Args:
        flags: Paths and bad rows. The videos are in the folder VideoFlash.
        split: Every actor in one split; or the lists of OGM-GE, which most papers use. They have all actors both in
            train and in test.
        annotations: train.csv and test.csv of OGM-GE, or their folder, for the split ogm-ge.
        val_actors: Actors for validation.
        test_actors: Actors for testing.
        task: Name of the task.
    """
    listing = flags.list_videos()
    files = listing.files
    actors = {"val_actors": val_actors, "test_actors": test_actors}
    with open_texts(pick_files(annotations, LISTS) if annotations else []) as texts:
        clips = parse(files, split=split, texts=texts, task=task, bad_rows=flags.bad_rows, **actors)
    return build(clips, flags, listing=listing)
