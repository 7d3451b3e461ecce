"""Invented annotations in the official formats of the small public datasets."""

import json
from itertools import product
from pathlib import Path


def video_id(number: int) -> str:
    """Return eleven characters as YouTube has them, with the two that also separate the parts of a name."""
    return f"-made_up{number:03}"


def crema_d():
    clips = [*product(("DFA", "IWW"), range(1001, 1011), ("ANG", "DIS", "FEA", "HAP", "NEU", "SAD"))]
    rows = [f"{actor}_{sentence}_{emotion}_XX,{emotion}" for sentence, actor, emotion in clips]
    yield "crema-d/names.txt", [f"{row[:-4]}.flv" for row in rows]
    yield "crema-d/ogm-ge/train.csv", rows[:60]
    yield "crema-d/ogm-ge/test.csv", rows[60::2]


def ravdess():
    clips = product((1, 2), (1, 2), (3, 4), range(1, 13))
    yield "ravdess/names.txt", ["{:02}-{:02}-{:02}-01-01-01-{:02}.mp4".format(*clip) for clip in clips]


def kinetics_sounds():
    classes = {1: "blowing out candles", 16: "playing piano", 30: "tickling"}
    yield (
        "kinetics-sounds/my_train.txt",
        [f"{video_id(100 + at)}_000005_000015,10,{[*classes][at % 3]}" for at in range(30)],
    )
    yield "kinetics-sounds/my_test.txt", [f"{video_id(code)}_{code},10,{code}" for code in classes]
    rows = [f"{name},{video_id(code)},{code},{code + 10},test" for code, name in classes.items()]
    yield "kinetics-sounds/kinetics400/test.csv", ["label,youtube_id,time_start,time_end,split", *rows]


def ave():
    """Videos 4 and 5 have an event in train, and another one in val or test."""
    for shift, split, videos in ((0, "train", range(6)), (1, "val", (4, 7)), (1, "test", (5, 8))):
        yield (
            f"ave/{split}Set.txt",
            [f"{('Bark', 'Race car, auto racing')[(at + shift) % 2]}&{video_id(at)}&good&2&9" for at in videos],
        )


def ucf101():
    classes = {1: "Archery", 2: "Basketball", 3: "Typing"}
    yield "ucf101/classInd.txt", [f"{code} {name}" for code, name in classes.items()]
    for split, groups in (("train", range(8, 20)), ("test", range(1, 3))):
        clips = product(classes.items(), groups, (1, 2))
        rows = [f"{name}/v_{name}_g{group:02}_c{clip:02}.avi {code}" for (code, name), group, clip in clips]
        yield f"ucf101/{split}list01.txt", rows if split == "train" else [row.split()[0] for row in rows]


def hmdb51():
    """The two classes share their source videos, and test on different ones."""
    for label, flags in (("climb", "111111111220"), ("climb_stairs", "211111111120")):
        yield (
            f"hmdb51/{label}_test_split1.txt",
            [f"#{at}_Tour_(part)_{label}_f_cm_np1_ba_med_0.avi {flag} " for at, flag in enumerate(flags)],
        )


def meld():
    """All splits number their dialogues from 0, and share episodes."""
    header = "Sr No.,Utterance,Speaker,Emotion,Sentiment,Dialogue_ID,Utterance_ID,Season,Episode,StartTime,EndTime"
    labels = ("joy,positive", "anger,negative", "neutral,neutral")
    for shift, split in enumerate(("train", "dev", "test")):
        rows = [
            f'{at + 1},"So, it’s ""{split}"" {at}.",Kim,{labels[(at + shift) % 3]},{at // 2},{at % 2},1,{at // 2 + 1},'
            f'"00:0{shift}:{at:02},100","00:0{shift}:{at:02},900"'
            for at in range(24)
        ]
        yield f"meld/{split}_sent_emo.csv", [header, *rows]


def music21():
    for first, name, labels in ((0, "MUSIC21_solo", ("cello", "tuba")), (50, "MUSIC_duet", ("cello tuba",))):
        videos = {label: [video_id(first + 10 * at + n) for n in range(6)] for at, label in enumerate(labels)}
        yield f"music21/{name}_videos.json", [json.dumps({"version": 2.0, "videos": videos})]


def write_lists(root: Path) -> Path:
    for dataset in (crema_d, ravdess, kinetics_sounds, ave, ucf101, hmdb51, meld, music21):
        for name, lines in dataset():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes("".join(f"{line}\r\n" for line in lines).encode())
    return root
