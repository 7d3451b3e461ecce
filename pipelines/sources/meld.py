"""Read MELD: utterances of the series Friends with emotion and sentiment.

Dialogue and utterance numbers start anew in each official split, so ``dia0_utt0.mp4`` exists three times, and folders
tell the files apart. The times in the annotations count from the start of the episode and not of the file, which holds
the utterance alone.

Nearly all episodes of the official test set are in train too, and ten utterances are in both. By default, every episode
is in one split.
"""

import re
from collections.abc import Mapping
from functools import partial
from typing import Any, Literal

from gblend.pipelines.annotations.clip_list import ClipList, ListedClip, dict_rows
from gblend.pipelines.annotations.media_extensions import media_paths, to_paths
from gblend.pipelines.annotations.named_lists import pick_files
from gblend.pipelines.annotations.splits import named_split
from gblend.pipelines.annotations.table import Annotations, BadRows
from gblend.pipelines.annotations.text_files import Text, open_texts, whole_number
from gblend.pipelines.media.names import without_extension
from gblend.pipelines.sources.build import BuiltManifest, ListFlags, build

LISTS = ("train_sent_emo.csv", "dev_sent_emo.csv", "test_sent_emo.csv")
"""Names of the annotation files."""

Split = Literal["episodes", "official"]

CLASSES = {
    "emotion": ("neutral", "surprise", "fear", "sadness", "joy", "disgust", "anger"),
    "sentiment": ("neutral", "positive", "negative"),
}
"""Task -> classes, in the order of the authors' code."""

COLUMNS = {
    "Emotion": "emotion",
    "Sentiment": "sentiment",
    "Dialogue_ID": "dialogue",
    "Utterance_ID": "utterance",
    "Season": "season",
    "Episode": "episode",
    "Utterance": "text",
}

SPLIT_BY_LAST_DIGIT = {"0": "val", "4": "test", "9": "test"}
"""Last digit of the episode number -> split; others are in train. That gives 10,057, 1,121 and 2,530 utterances."""


def parse(
    texts: Mapping[str, Text],
    *,
    paths: Any,
    task: Literal["emotion", "sentiment"] = "emotion",
    split: Split = "episodes",
    bad_rows: BadRows = "refuse",
) -> Annotations:
    r"""Read the annotations, given by name, and find their files among the ``paths`` below the video root.

    >>> text = "Emotion,Sentiment,Dialogue_ID,Utterance_ID,Season,Episode\njoy,positive,0,1,4,10\n"
    >>> annotations = parse({"test_sent_emo.csv": text}, paths=["test/dia0_utt1.mp4", "train/dia0_utt1.mp4"])
    >>> annotations.table.select(["name", "split", "group"]).to_pylist()
    [{'name': 'test/dia0_utt1.mp4', 'split': 'val', 'group': 's04e10'}]
    """
    parts = [_part(what) for what in texts]
    files = {_key(path, parts): path for path in reversed(media_paths(to_paths(paths)).to_pylist())}

    def to_clip(what: str, _line: int, row: dict[str, str]) -> ListedClip | str:
        text = row.pop("text", None)
        numbers = [whole_number(row[name]) for name in ("dialogue", "utterance", "season", "episode")]
        if row[task] not in CLASSES[task] or None in numbers:
            return f"a row needs a {task} of MELD and whole numbers, got {', '.join(row.values())}"
        dialogue, utterance, season, episode = numbers
        name, part = f"dia{dialogue}_utt{utterance}", _part(what)
        return ListedClip(
            name=files.get((part, name), f"{name} of {part}"),
            labels=(row[task],),
            split=part if split == "official" else SPLIT_BY_LAST_DIGIT.get(str(episode)[-1], "train"),
            group=f"s{season:02}e{episode:02}",
            utterance=text,
        )

    clips = ClipList(bad_rows=bad_rows)
    clips.read(texts, to_clip, rows=partial(dict_rows, columns=COLUMNS, bad=clips.bad, optional=["text"]))
    notes = {
        "episodes": "every episode is in one split; --split official is the split of the papers",
        "official": "nearly all episodes of the official test set are in train too; use it only to compare with papers",
    }
    clips.notes.append(notes[split])
    return clips.to_annotations(task, CLASSES[task], matched_by="path")


def _part(name: str) -> str:
    """Return the official split that the name of a file or folder tells; empty if it tells none.

    >>> _part("dev_splits_complete"), _part("output_repeated_splits_test"), _part("MELD.Raw")
    ('val', 'test', '')
    """
    return named_split(re.sub(r"(?i)(?<![a-z])dev(?![a-z])", "val", name))


def _key(path: str, parts: list[str]) -> tuple[str, str]:
    """Return official split and name of a media file.

    If no folder names a split, use the only annotation file's split.
    """
    *folders, name = without_extension(path).split("/")
    named = [part for folder in reversed(folders) if (part := _part(folder))]
    return (named[0] if named else parts[0] if len(parts) == 1 else "", name)


def manifest(
    *,
    annotations: tuple[str, ...],
    flags: ListFlags,
    task: Literal["emotion", "sentiment"] = "emotion",
    split: Split = "episodes",
) -> BuiltManifest:
    """Make a manifest of MELD.

    Args:
        annotations: train_sent_emo.csv, dev_sent_emo.csv and test_sent_emo.csv, or their folder.
        flags: Paths and bad rows. The official folders of the videos tell apart files of the same name.
        task: Label to read.
        split: Every episode in one split; or the official split, which has most episodes in train and in test.
    """
    listing = flags.list_videos()
    files = listing.files
    with open_texts(pick_files(annotations, LISTS)) as texts:
        clips = parse(texts, paths=files, task=task, split=split, bad_rows=flags.bad_rows)
    return build(clips, flags, listing=listing)
