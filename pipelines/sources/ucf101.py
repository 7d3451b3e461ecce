"""Read UCF101: short clips of actions, cut from a few videos per class.

``trainlist01.txt`` has ``CLASS/v_CLASS_gNN_cNN.avi NUMBER``, with numbers from 1 on, and ``testlist01.txt`` has no
numbers. gNN is the source video, which the official folds keep in one split. Half of the classes have no audio.
"""

import re
from collections.abc import Mapping
from typing import Literal

from gblend.errors import InputError
from gblend.pipelines.annotations.class_names import class_numbers
from gblend.pipelines.annotations.clip_list import ClipList, ListedClip
from gblend.pipelines.annotations.named_lists import pick_files
from gblend.pipelines.annotations.splits import split_from_filename
from gblend.pipelines.annotations.table import Annotations, BadRows, draw_validation
from gblend.pipelines.annotations.text_files import Text, counted, open_texts
from gblend.pipelines.sources.build import BuiltManifest, ListFlags, build

LISTS = ("trainlist0{fold}.txt", "testlist0{fold}.txt", "classInd.txt")
"""Names of the lists of a fold, and of the class list."""

Keep = Literal["all", "with-sound"]
"""All classes, or those whose clips have audio."""

SILENT = """BaseballPitch Basketball BenchPress Biking Billiards BreastStroke CleanAndJerk Diving Drumming Fencing
GolfSwing HighJump HorseRace HorseRiding HulaHoop JavelinThrow JugglingBalls JumpRope JumpingJack Kayaking Lunges
MilitaryParade Mixing Nunchucks PizzaTossing PlayingGuitar PlayingPiano PlayingTabla PlayingViolin PoleVault PommelHorse
PullUps Punch PushUps RockClimbingIndoor RopeClimbing Rowing SalsaSpin SkateBoarding Skiing Skijet SoccerJuggling Swing
TaiChi TennisSwing ThrowDiscus TrampolineJumping VolleyballSpiking WalkingWithDog YoYo"""
"""The 50 classes without audio, which UCF50 had before."""

ROW = re.compile(r"(?:.*/)?(?P<class>[^/]+)/(?P<stem>(?P<group>v_.+_g\d+)_c\d+)\.\w+(?:\s+(?P<number>\d+))?")


def parse(
    texts: Mapping[str, Text],
    *,
    keep: Keep = "all",
    task: str = "action",
    val: float = 0.1,
    seed: int = 0,
    bad_rows: BadRows = "refuse",
) -> Annotations:
    r"""Read the lists of one fold and ``classInd.txt``, given by name.

    >>> texts = {"classInd.txt": "1 Archery\n", "testlist01.txt": "Archery/v_Archery_g01_c02.avi\n"}
    >>> parse(texts).table.select(["name", "split", "group"]).to_pylist()
    [{'name': 'v_Archery_g01_c02', 'split': 'test', 'group': 'v_Archery_g01'}]
    """
    lists = {what: text for what, text in texts.items() if "classind" not in what.lower()}
    (class_file,) = set(texts) - set(lists) or {""}
    if not class_file:
        raise InputError(
            "the class list classInd.txt is missing; name it with --annotations, beside the lists of the fold"
        )
    numbers = class_numbers(texts[class_file], what=class_file, first=1)
    classes = [*numbers]

    def to_clip(what: str, _line: int, entry: str) -> ListedClip | str:
        match = ROW.fullmatch(entry)
        if not match or match["class"] not in classes:
            return f"{entry!r} is not CLASS/v_CLASS_gNN_cNN.avi with a class of {class_file}"
        label = match["class"]
        if match["number"] and int(match["number"]) != numbers[label]:
            return f"{label} has the number {match['number']} here and another one in {class_file}"
        split = split_from_filename(re.sub("list", "_list", what))
        return ListedClip(name=match["stem"], labels=(label,), split=split, group=match["group"])

    clips, silent = ClipList(bad_rows=bad_rows), SILENT.split()
    clips.read(lists, to_clip)
    if keep == "with-sound":
        classes = [name for name in classes if name not in silent]
        clips.leave_out(lambda clip: clip.labels[0] in silent, "clips of classes without audio are left out")
    else:
        count = sum(clip.labels[0] in silent for clip in clips.clips)
        clips.notes += counted(count, "clips are of classes without any audio; --keep with-sound leaves them out")
    return draw_validation(clips.to_annotations(task, classes), val, seed=seed)


def manifest(
    *,
    annotations: tuple[str, ...],
    flags: ListFlags,
    fold: Literal[1, 2, 3] = 1,
    keep: Keep = "all",
    val: float = 0.1,
    seed: int = 0,
    task: str = "action",
) -> BuiltManifest:
    """Make a manifest of UCF101. Half of its classes have no audio.

    Args:
        annotations: The folder ucfTrainTestlist, or its lists and classInd.txt.
        flags: Paths and bad rows.
        fold: Official fold.
        keep: All 101 classes, or the 51 with audio.
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(pick_files(annotations, [name.format(fold=fold) for name in LISTS])) as texts:
        clips = parse(texts, keep=keep, task=task, val=val, seed=seed, bad_rows=flags.bad_rows)
    return build(clips, flags)
