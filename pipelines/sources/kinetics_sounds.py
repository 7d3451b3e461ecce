"""Read Kinetics-Sounds in the lists of OGM-GE, which most papers use: 31 classes of Kinetics-400 with typical sounds.

Rows have the form ``NAME,10,NUMBER``, without a header. In ``my_train.txt``, names are those of the files
(``ID_SSSSSS_EEEEEE``); ``my_test.txt`` has ``ID_SECOND``, and its clips are in the test set of Kinetics-400. The class
names follow from the annotations of Kinetics-400; the ``class.txt`` that some copies have is in another order.
"""

import re
from collections.abc import Mapping
from functools import partial

from gblend.pipelines.annotations.clip_list import ClipList, ListedClip
from gblend.pipelines.annotations.file_names import name_files
from gblend.pipelines.annotations.named_lists import pick_files
from gblend.pipelines.annotations.splits import split_from_filename
from gblend.pipelines.annotations.table import Annotations, BadRows, draw_validation
from gblend.pipelines.annotations.text_files import Text, csv_rows, open_texts, whole_number
from gblend.pipelines.sources.build import BuiltManifest, ListFlags, build
from gblend.pipelines.sources.kinetics import FILES as KINETICS_FILES

LISTS = ("my_train.txt", "my_test.txt")
"""Names of the annotation files."""

CLASSES = (
    "blowing nose",
    "blowing out candles",
    "bowling",
    "chopping wood",
    "dribbling basketball",
    "laughing",
    "mowing lawn",
    "playing accordion",
    "playing bagpipes",
    "playing bass guitar",
    "playing clarinet",
    "playing drums",
    "playing guitar",
    "playing harmonica",
    "playing keyboard",
    "playing organ",
    "playing piano",
    "playing saxophone",
    "playing trombone",
    "playing trumpet",
    "playing violin",
    "playing xylophone",
    "ripping paper",
    "shoveling snow",
    "shuffling cards",
    "singing",
    "stomping grapes",
    "tap dancing",
    "tapping guitar",
    "tapping pen",
    "tickling",
)
"""Class names in the order of their numbers."""

LENGTH_S = 10

NAME = re.compile(r"(?P<id>[\w-]{11})_(?P<start>\d{1,6})(?:_\d{6})?", re.ASCII)


def parse(
    texts: Mapping[str, Text], *, task: str = "action", val: float = 0.1, seed: int = 0, bad_rows: BadRows = "refuse"
) -> Annotations:
    r"""Read the lists, given by name, which tells the split.

    >>> parse({"my_test.txt": "-7aeB7vFtB4_37,10,16\n"}).table["name"].to_pylist()
    ['-7aeB7vFtB4_000037_000047']
    """
    clips = ClipList(bad_rows=bad_rows)
    clips.read(texts, _to_clip, rows=partial(csv_rows, widths=(3,)))
    return draw_validation(clips.to_annotations(task, CLASSES), val, seed=seed)


def _to_clip(what: str, _line: int, row: list[str]) -> ListedClip | str:
    match, number = NAME.fullmatch(row[0].strip()), whole_number(row[-1])
    if len(row) != 3 or not match or number is None or number >= len(CLASSES):
        return f"{','.join(row)!r} is not NAME,10,NUMBER with a number from 0 to {len(CLASSES) - 1}"
    name = f"{match['id']}_{int(match['start']):06}_{int(match['start']) + LENGTH_S:06}"
    return ListedClip(name=name, labels=(CLASSES[number],), split=split_from_filename(what), group=match["id"])


def manifest(
    *,
    annotations: tuple[str, ...],
    flags: ListFlags,
    val: float = 0.1,
    seed: int = 0,
    task: str = "action",
) -> BuiltManifest:
    """Make a manifest of Kinetics-Sounds: 31 classes of Kinetics-400, in the lists of OGM-GE.

    Args:
        annotations: my_train.txt and my_test.txt, or their folder.
        flags: Paths and bad rows. The videos are those of the training and the test set of Kinetics-400.
        val: Share of the training clips that become validation. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(pick_files(annotations, LISTS)) as texts:
        clips = parse(texts, task=task, val=val, seed=seed, bad_rows=flags.bad_rows)
    listing = flags.list_videos()
    files = listing.files
    return build(name_files(clips, paths=files, holds="clips", official=KINETICS_FILES), flags, listing=listing)
