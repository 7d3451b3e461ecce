"""Read AVE (Audio-Visual Event): videos of ten seconds with an event that is seen and heard.

Rows have the form ``Category&VideoID&Quality&StartTime&EndTime``, some with a header. Each clip is a whole file
``VideoID.mp4``. Some videos have several rows with different events, so the id alone is no key: 18 videos are both in
train and in val or test. These are left out of train.
"""

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace

from gblend.pipelines.annotations.clip_list import ClipList, ListedClip
from gblend.pipelines.annotations.named_lists import pick_files
from gblend.pipelines.annotations.splits import split_from_filename
from gblend.pipelines.annotations.table import Annotations, BadRows
from gblend.pipelines.annotations.text_files import Text, counted, open_texts
from gblend.pipelines.sources.build import BuiltManifest, ListFlags, build

LISTS = ("trainSet.txt", "valSet.txt", "testSet.txt")
"""Names of the annotation files."""

CLASSES = (
    "Church bell",
    "Male speech, man speaking",
    "Bark",
    "Fixed-wing aircraft, airplane",
    "Race car, auto racing",
    "Female speech, woman speaking",
    "Helicopter",
    "Violin, fiddle",
    "Flute",
    "Ukulele",
    "Frying (food)",
    "Truck",
    "Shofar",
    "Motorcycle",
    "Acoustic guitar",
    "Train horn",
    "Clock",
    "Banjo",
    "Goat",
    "Baby cry, infant cry",
    "Bus",
    "Chainsaw",
    "Cat",
    "Horse",
    "Toilet flush",
    "Rodents, rats, mice",
    "Accordion",
    "Mandolin",
)
"""Class names in the order of the official features: that of their first appearance in ``Annotations.txt``."""


def parse(texts: Mapping[str, Text], *, task: str = "event", bad_rows: BadRows = "refuse") -> Annotations:
    r"""Read ``trainSet.txt``, ``valSet.txt`` and ``testSet.txt``, given by name.

    >>> parse({"valSet.txt": "Bark&5F9Gd2JNcw8&good&5&10\n"}).table.select(["name", "split", "label.event"]).to_pylist()
    [{'name': '5F9Gd2JNcw8', 'split': 'val', 'label.event': 2}]
    """
    clips = ClipList(bad_rows=bad_rows)
    clips.read(texts, _to_clip)
    clips.leave_out_leaks("video")
    counts = Counter(clip.name for clip in clips.clips)
    repeated = sum(count > 1 for count in counts.values())
    clips.notes += counted(repeated, "videos have several events, and are a clip for each")
    clips.clips = [
        replace(clip, clip_id=f"{clip.name}_{CLASSES.index(clip.labels[0])}") if counts[clip.name] > 1 else clip
        for clip in clips.clips
    ]
    return clips.to_annotations(task, CLASSES)


def _to_clip(what: str, _line: int, entry: str) -> ListedClip | str | None:
    cells = [cell.strip() for cell in entry.split("&")]
    if cells[0].lower() == "category":
        return None
    if len(cells) != 5 or cells[0] not in CLASSES or not re.fullmatch(r"[\w-]{11}", cells[1], re.ASCII):
        return f"{entry[:80]!r} is not CATEGORY&ID&QUALITY&START&END with one of the {len(CLASSES)} categories"
    label, video = cells[:2]
    return ListedClip(name=video, labels=(label,), split=split_from_filename(re.sub("Set", "_set", what)), group=video)


def manifest(*, annotations: tuple[str, ...], flags: ListFlags, task: str = "event") -> BuiltManifest:
    """Make a manifest of AVE. Each clip is a whole file of ten seconds.

    Args:
        annotations: trainSet.txt, valSet.txt and testSet.txt, or their folder AVE_Dataset.
        flags: Paths and bad rows.
        task: Name of the task.
    """
    with open_texts(pick_files(annotations, LISTS)) as texts:
        clips = parse(texts, task=task, bad_rows=flags.bad_rows)
    return build(clips, flags)
