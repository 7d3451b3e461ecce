"""Tables saved as people, Windows and spreadsheets save them. Every form of a table must give the same clips."""

import csv
import io
import random

import pytest

from gblend.pipelines.annotations.text_files import open_texts
from gblend.pipelines.annotations.user_table import from_csv
from gblend.pipelines.sources import audioset, crema_d, epic_kitchens, kinetics, kinetics_sounds, meld, vggsound

ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le")


def save(rows, rng, *, separators=",;\t"):
    """Return the bytes of a table in one of the forms in which programs save it."""
    text = io.StringIO()
    quoting = rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
    end = rng.choice(["\n", "\r\n"])
    csv.writer(text, delimiter=rng.choice(separators), quoting=quoting, lineterminator=end).writerows(rows)
    return (text.getvalue() + rng.choice(["", end])).encode(rng.choice(ENCODINGS))


def clock(milliseconds, point, rng):
    """Write a time as people do, with a decimal point or comma."""
    minutes, rest = divmod(milliseconds, 60_000)
    seconds = f"{rest // 1000:02}{point}{rest % 1000:03}"
    return rng.choice(
        [
            f"{milliseconds // 1000}{point}{milliseconds % 1000:03}0",
            f"{minutes}:{seconds}",
            f"{minutes // 60}:{minutes % 60:02}:{seconds}",
            f"{minutes}m{seconds}s",
        ]
    )


HEADERS = {
    "path": ("path", "Path", "file_name", "Video Path", "uri", "filename"),
    "split": ("split", "SPLIT", "subset", "set"),
    "label": ("label", "Class", "category", "label_name"),
}
TIMES = (
    ("start", "end"),
    ("Start Time (s)", "End Time (s)"),
    ("begin", "stop"),
    ("t_start", "t_end"),
    ("onset", "offset"),
)


def test_every_form_of_a_table_gives_the_same_clips(tmp_path):
    words = ["dog", "café noir", "cat, big", "naïve; odd", 'the "one"', "猫", "10", "x|y"]
    for seed in range(150):
        rng = random.Random(seed)
        clips = []
        for number in range(rng.randrange(1, 12)):
            start = rng.randrange(0, 9_000_000)
            clips.append((f"clips/é {number}.mp4", start, start + rng.randrange(1, 99_000), rng.choice(words)))
        in_ms, point = rng.random() < 0.3, rng.choice(".,")
        times = ("start_ms", "end ms") if in_ms else rng.choice(TIMES)
        columns = [*(rng.choice(HEADERS[name]) for name in ("path", "split", "label")), *times, "remark"]
        rows = [
            [
                path,
                rng.choice(["train", "Training"]),
                label,
                *(str(t) if in_ms else clock(t, point, rng) for t in span),
                "x",
            ]
            for path, *span, label in clips
        ]
        order = rng.sample(range(len(columns)), len(columns))
        (tmp_path / "t.csv").write_bytes(save([[row[at] for at in order] for row in (columns, *rows)], rng))
        annotations = from_csv(str(tmp_path / "t.csv"))
        (task,) = annotations.tasks
        table = annotations.table.to_pylist()
        labels = [row[task.column] for row in table]
        named = ["|".join(task.classes[c] for c in (each if isinstance(each, list) else [each])) for each in labels]
        found = [(row["name"], round(row["start_s"] * 1000), round(row["end_s"] * 1000)) for row in table]
        assert found == [clip[:3] for clip in clips], f"seed {seed}"
        assert named == [clip[3] for clip in clips], f"seed {seed}"
        assert "columns kept but not read: remark" in annotations.notes


CLASSES = epic_kitchens.Classes(edition="100", keys=("take", "put"), what="classes")

OFFICIAL = {
    "kinetics": (
        "validate.csv",
        "label,youtube_id,time_start,time_end,split\n"
        "tying tie (bow),-_3456_89ab,4,14,validate\nyoga,aaaaaaaaaaa,0,10,train\n",
        kinetics.parse,
    ),
    "audioset": (
        "eval_segments.csv",
        "YTID,start_seconds,end_seconds,positive_labels\n"
        '--4gqARaEJE,0.000,10.000,"/g/c,/m/a"\n_BfvyPmVMo-,20.500,21.000,/m/a\n',
        lambda texts: audioset.parse(texts, classes={"/m/a": "Speech", "/g/c": "Dog"}),
    ),
    "vggsound": (
        "vggsound.csv",
        '---g-f_I2yQ,1,"people marching, slowly",test\naaaaaaaaaaa,20,yodelling,train\n',
        vggsound.parse,
    ),
    "epic-kitchens": (
        "EPIC_100_train.csv",
        "narration_id,participant_id,video_id,start_timestamp,stop_timestamp,verb,verb_class,noun,noun_class\n"
        "P01_01_0,P01,P01_01,00:00:01.50,00:01:02.25,take,0,put,1\n",
        lambda texts: epic_kitchens.parse(texts, verbs=CLASSES, nouns=CLASSES),
    ),
    "meld": (
        "dev_sent_emo.csv",
        "Utterance,Emotion,Sentiment,Dialogue_ID,Utterance_ID,Season,Episode\n"
        '"Well, no.",joy,positive,0,1,4,10\nOh.,anger,negative,0,2,4,10\n',
        lambda texts: meld.parse(texts, paths=["dev/dia0_utt1.mp4", "dev/dia0_utt2.mp4"]),
    ),
    "crema-d": (
        "test.csv",
        "1041_TIE_NEU_XX,NEU\n1071_MTI_SAD_XX,SAD\n",
        lambda texts: crema_d.parse([], split="ogm-ge", texts=texts),
    ),
    "kinetics-sounds": ("my_test.txt", "-7aeB7vFtB4_37,10,16\n-HIql1jZqGw_2,10,12\n", kinetics_sounds.parse),
}


@pytest.mark.parametrize("name", OFFICIAL)
def test_official_annotations_may_be_saved_again(tmp_path, name):
    file, text, parse = OFFICIAL[name]
    expected = parse({file: text})
    rows = list(csv.reader(io.StringIO(text)))
    for seed in range(20):
        (tmp_path / file).write_bytes(save(rows, random.Random(seed)))
        with open_texts([str(tmp_path / file)]) as texts:
            annotations = parse(texts)
        assert annotations.table.drop_columns("line") == expected.table.drop_columns("line")
        assert annotations.tasks == expected.tasks
