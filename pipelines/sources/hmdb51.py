"""Read HMDB51: clips of actions from videos and the web.

There is a list per class and fold, ``CLASS_test_splitN.txt``, with rows ``NAME FLAG``: 1 is train, 2 is test, and 0 is
not used in this fold. The class cannot be read from the name of a clip, because some class names begin with another.

Names begin with the title of the source. The folds keep the titles of a class in one split, but not across classes: by
default, training clips whose title is also in test are left out.
"""

import re
from collections.abc import Mapping
from typing import Literal

from gblend.pipelines.annotations.clip_list import ClipList, ListedClip
from gblend.pipelines.annotations.named_lists import pick_files
from gblend.pipelines.annotations.table import Annotations, BadRows, draw_validation
from gblend.pipelines.annotations.text_files import Text, open_texts
from gblend.pipelines.sources.build import BuiltManifest, ListFlags, build

LISTS = ("*_test_split{fold}.txt",)
"""Names of the lists of a fold: one for each class."""

Split = Literal["clean", "official"]
"""The official fold without training clips whose source is also in test, or all of it."""

SPLITS = {"0": "", "1": "train", "2": "test"}
"""Flag in the lists -> split."""


def parse(
    texts: Mapping[str, Text],
    *,
    split: Split = "clean",
    task: str = "action",
    val: float = 0.1,
    seed: int = 0,
    bad_rows: BadRows = "refuse",
) -> Annotations:
    r"""Read the lists of one fold, given by name, which tells the class.

    >>> text = "#2_Gum_chew_h_nm_np1_fr_med_0.avi 2 \n"
    >>> parse({"chew_test_split1.txt": text}).table.select(["name", "split", "group"]).to_pylist()
    [{'name': '#2_Gum_chew_h_nm_np1_fr_med_0', 'split': 'test', 'group': '#2_Gum'}]
    """
    clips = ClipList(bad_rows=bad_rows)
    clips.read(texts, _to_clip)
    clips.leave_out(lambda clip: not clip.split, "clips are not used in this fold")
    if split == "clean":
        clips.leave_out_leaks("source", hint="; --split official keeps them, for comparison with papers")
    return draw_validation(clips.to_annotations(task, sorted(map(_class_of, texts))), val, seed=seed)


def _class_of(what: str) -> str:
    """Return the class of a list, which its name tells."""
    return re.sub(r"(?i)_test_split\d\.txt$", "", what.rpartition("/")[2])


def _to_clip(what: str, _line: int, entry: str) -> ListedClip | str:
    label = _class_of(what)
    file, _, flag = entry.rpartition(" ")
    stem = file.strip().rpartition(".")[0]
    quality = r"[fuhl]_[cn]m_np\d+_(?:fr|ba|le|ri)_(?:goo|med|bad)_\d+"
    match = re.fullmatch(rf"(?P<title>.+)_{re.escape(label)}_{quality}", stem)
    if not match or flag not in SPLITS:
        return f"{entry!r} is not the name of a clip of {label} and 0, 1 or 2"
    return ListedClip(name=stem, labels=(label,), split=SPLITS[flag], group=match["title"])


def manifest(
    *,
    annotations: tuple[str, ...],
    flags: ListFlags,
    fold: Literal[1, 2, 3] = 1,
    split: Split = "clean",
    val: float = 0.1,
    seed: int = 0,
    task: str = "action",
) -> BuiltManifest:
    """Make a manifest of HMDB51.

    Args:
        annotations: The folder testTrainMulti_7030_splits, or its lists.
        flags: Paths and bad rows.
        fold: Official fold.
        split: The fold without training clips whose source video is also in test, or the official fold with them.
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(pick_files(annotations, [name.format(fold=fold) for name in LISTS])) as texts:
        clips = parse(texts, split=split, task=task, val=val, seed=seed, bad_rows=flags.bad_rows)
    return build(clips, flags)
