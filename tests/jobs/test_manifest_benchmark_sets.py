"""Manifests from lists in official formats, and empty files in official folders."""

import csv
import json
from collections import defaultdict

import pyarrow.parquet as pq
import pytest

from gblend.jobs.cli import main
from gblend.schemas.task import decode_tasks
from tests.support.benchmark_lists import write_lists
from tests.support.paths import SHARED

EXCERPTS = SHARED / "fixtures" / "annotations"


@pytest.fixture(scope="module", params=["invented", *(["official"] if EXCERPTS.is_dir() else [])])
def root(request, tmp_path_factory):
    """A folder of lists. Excerpts of the official ones are an optional second corpus."""
    return EXCERPTS if request.param == "official" else write_lists(tmp_path_factory.mktemp("lists"))


@pytest.fixture
def make(tmp_path, capsys):
    """Return a function that makes a manifest from files that it creates. It returns its rows and report."""

    def run(name, files, *flags):
        for file in files:
            (tmp_path / "v" / file).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / "v" / file).touch()
        out = str(tmp_path / "clips.parquet")
        assert main(["manifest", name, "--videos", str(tmp_path / "v"), "--out", out, *flags]) == 0
        table = pq.read_table(out)
        (task,) = decode_tasks(table.schema.metadata, what=name)
        rows = table.to_pylist()
        for row in rows:
            code = row[task.column]
            row["label"] = [task.classes[each] for each in code] if isinstance(code, list) else task.classes[code]
        return rows, capsys.readouterr().out

    return run


def lines(path):
    return path.read_text(encoding="utf-8-sig").splitlines()


def splits_by_group(rows):
    splits = defaultdict(set)
    for row in rows:
        splits[row["group"]].add(row["split"])
    return splits


def test_crema_d_has_every_actor_in_one_split_and_prefers_videos_to_audio(make, root):
    names = lines(root / "crema-d/names.txt")
    waveforms = [f"AudioWAV/{name[:-4]}.wav" for name in names]
    rows, report = make("crema-d", [*(f"VideoFlash/{name}" for name in names), *waveforms])
    assert len(rows) == len(names) >= 40
    assert {row["uri"][:11] for row in rows} == {"VideoFlash/"}
    words = {"ANG": "anger", "DIS": "disgust", "FEA": "fear", "HAP": "happy", "NEU": "neutral", "SAD": "sad"}
    assert all(words[row["uri"].split("_")[2]] == row["label"] for row in rows)
    assert all(len(splits) == 1 for splits in splits_by_group(rows).values())
    assert "every actor is in one split" in report


def test_the_lists_of_crema_d_in_papers_are_read_by_name_and_their_leak_is_named(make, root):
    listed = {
        split: [line.split(",")[0] for line in lines(root / f"crema-d/ogm-ge/{split}.csv")]
        for split in ("train", "test")
    }
    files = [f"{name}.flv" for names in listed.values() for name in names]
    rows, report = make("crema-d", files, "--split", "ogm-ge", "--annotations", str(root / "crema-d/ogm-ge"))
    assert {split: sum(row["split"] == split for row in rows) for split in listed} == {
        split: len(names) for split, names in listed.items()
    }
    assert "has every actor in train and in test" in report
    assert "in several splits: 10" in report


def test_ravdess_has_each_performance_once(make, root):
    names = lines(root / "ravdess/names.txt")
    rows, report = make("ravdess", [f"Actor_{name[18:20]}/{name}" for name in names], "--channel", "both")
    assert sorted(row["uri"][9:] for row in rows) == sorted(name for name in names if name.startswith("01"))
    assert all(len(splits) == 1 for splits in splits_by_group(rows).values())
    assert "because they repeat the performances" in report


def test_kinetics_sounds_has_the_classes_of_kinetics(make, root):
    names = {line.split(",")[0]: line for line in lines(root / "kinetics-sounds/my_test.txt")}
    with open(root / "kinetics-sounds/kinetics400/test.csv") as text:
        official = {f"{row['youtube_id']}_{row['time_start']}": row for row in csv.DictReader(text)}
    files = {
        f"{row['youtube_id']}_{int(row['time_start']):06}_{int(row['time_end']):06}.mp4": row["label"]
        for name, row in official.items()
        if name in names
    }
    trained = [f"{line.split(',')[0]}.mp4" for line in lines(root / "kinetics-sounds/my_train.txt")]
    rows, _ = make("kinetics-sounds", [*files, *trained], "--annotations", str(root / "kinetics-sounds"))
    assert {row["uri"]: row["label"] for row in rows if row["split"] == "test"} == files
    assert len(files) == len(names) >= 3
    assert {row["split"] for row in rows if row["uri"] in trained} == {"train", "val"}


def test_ave_has_no_video_of_val_or_test_in_train(make, root):
    rows = {
        split: [line.split("&") for line in lines(root / f"ave/{split}Set.txt")] for split in ("train", "val", "test")
    }
    files = sorted({f"AVE/{row[1]}.mp4" for of_split in rows.values() for row in of_split})
    clips, report = make("ave", files, "--annotations", str(root / "ave"))
    evaluated = {row[1] for split in ("val", "test") for row in rows[split]}
    expected = [(row[1], row[0]) for row in rows["train"] if row[1] not in evaluated]
    assert sorted((row["uri"][4:-4], row["label"]) for row in clips if row["split"] == "train") == sorted(expected)
    assert f"{len(rows['train']) - len(expected)} training clips are left out" in report
    assert sum(row["split"] != "train" for row in clips) == len(rows["val"]) + len(rows["test"])


def test_ave_keeps_each_event_of_a_video_and_one_of_exact_repeats(make, tmp_path):
    events = {"train": [("Bark", "a"), ("Cat", "a"), ("Bus", "b"), ("Bus", "b")], "val": [("Cat", "c")]}
    events["test"] = [("Bark", "d"), ("Goat", "d")]
    for split, of_split in events.items():
        text = "".join(f"{label}&{letter * 11}&good&0&10\n" for label, letter in of_split)
        (tmp_path / f"{split}Set.txt").write_text(text)
    clips, _ = make("ave", [f"{letter * 11}.mp4" for letter in "abcd"], "--annotations", str(tmp_path))
    expected = {(split, *event) for split, of_split in events.items() for event in of_split}
    assert sorted((row["split"], row["label"], row["uri"][0]) for row in clips) == sorted(expected)
    assert len({row["clip_id"] for row in clips}) == len(clips)


def test_ucf101_keeps_source_videos_together_and_says_which_classes_are_silent(make, root):
    train, test = ([line.split()[0] for line in lines(root / f"ucf101/{name}list01.txt")] for name in ("train", "test"))
    rows, report = make("ucf101", [*train, *test], "--annotations", str(root / "ucf101"))
    assert {row["uri"] for row in rows if row["split"] == "test"} == set(test)
    assert {row["uri"] for row in rows if row["split"] != "test"} == set(train)
    assert all(row["uri"].split("/")[0] == row["label"] for row in rows)
    assert all(len(splits) == 1 for splits in splits_by_group(rows).values())
    assert "clips are of classes without any audio" in report
    heard, report = make("ucf101", [], "--annotations", str(root / "ucf101"), "--keep", "with-sound", "--val", "0")
    assert "ignored media files 0" in report  # The clips without audio are counted in a note.
    assert {row["label"] for row in rows} - {row["label"] for row in heard} >= {"Basketball"}
    assert {row["split"] for row in heard} == {"train", "test"}


def test_hmdb51_tells_classes_apart_whose_names_begin_alike(make, root):
    listed = {}
    for file in root.glob("hmdb51/*_test_split1.txt"):
        label = file.name.removesuffix("_test_split1.txt")
        for line in file.read_text().splitlines():
            name, flag = line.split()
            listed[f"{label}/{name}"] = int(flag)
    rows, report = make("hmdb51", listed, "--annotations", str(root / "hmdb51"), "--split", "official", "--val", "0")
    assert {row["uri"]: {"train": 1, "test": 2}[row["split"]] for row in rows} == {k: v for k, v in listed.items() if v}
    assert all(row["uri"].split("/")[0] == row["label"] for row in rows)
    assert f"{list(listed.values()).count(0)} clips are not used in this fold" in report
    clean, _ = make("hmdb51", [], "--annotations", str(root / "hmdb51"))
    assert all(len(splits) == 1 for splits in splits_by_group(clean).values())


FOLDERS = {
    "train": "train/train_splits",
    "dev": "dev/dev_splits_complete",
    "test": "test/output_repeated_splits_test",
}


def test_meld_never_takes_a_file_of_another_split(make, root):
    files = {}
    for split, folder in FOLDERS.items():
        with open(root / f"meld/{split}_sent_emo.csv", encoding="utf-8", newline="") as text:
            for row in csv.DictReader(text):
                files[f"{folder}/dia{row['Dialogue_ID']}_utt{row['Utterance_ID']}.mp4"] = row
    missing = "dev/dev_splits_complete/dia0_utt0.mp4"
    present = [file for file in files if file != missing]
    annotations = ("--annotations", str(root / "meld"))
    rows, report = make("meld", present, *annotations, "--split", "official")
    told = {row["uri"]: (row["label"], row["utterance"]) for row in rows}
    assert told == {file: (files[file]["Emotion"], files[file]["Utterance"].strip()) for file in present}
    assert {row["uri"].split("/")[0] for row in rows if row["split"] == "val"} == {"dev"}
    assert "missing: dia0_utt0 of val" in report
    clean, _ = make("meld", [], *annotations, "--task", "sentiment")
    assert len(clean) == len(rows)
    assert all(len(splits) == 1 for splits in splits_by_group(clean).values())


def test_music21_clips_have_an_instrument_and_duets_have_two(make, root):
    solos, duets = (
        json.loads((root / f"music21/{name}_videos.json").read_text())["videos"]
        for name in ("MUSIC21_solo", "MUSIC_duet")
    )
    files = [f"{label}/{video}.mp4" for lists in (solos, duets) for label, videos in lists.items() for video in videos]
    solo = str(root / "music21/MUSIC21_solo_videos.json")
    rows, _ = make("music21", files, "--annotations", solo, "--seconds", "10")
    assert {(row["label"], row["uri"][-15:-4]) for row in rows} == {(k, v) for k, ids in solos.items() for v in ids}
    assert {row["end_s"] for row in rows} == {10.0}
    both, _ = make("music21", [], "--annotations", solo, str(root / "music21/MUSIC_duet_videos.json"))
    assert {" ".join(row["label"]) for row in both} == {*solos, *duets}


def test_a_missing_list_is_named(tmp_path, capsys):
    (tmp_path / "v").mkdir()
    common = ["--videos", str(tmp_path / "v"), "--out", str(tmp_path / "o")]
    assert main(["manifest", "ave", "--annotations", str(tmp_path), *common]) == 1
    assert "--annotations: trainSet.txt and valSet.txt and testSet.txt cannot be found in" in capsys.readouterr().err
    assert main(["manifest", "crema-d", "--split", "ogm-ge", *common]) == 1
    assert "the split ogm-ge needs --annotations train.csv test.csv" in capsys.readouterr().err
