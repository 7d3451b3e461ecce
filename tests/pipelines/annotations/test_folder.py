import random
from collections import defaultdict

import pytest

import gblend as gb
from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.annotations.source_names import source_names
from gblend.pipelines.annotations.splits import draw_splits


def splits_by_group(annotations):
    splits = defaultdict(set)
    for row in annotations.table.to_pylist():
        splits[row["group"]].add(row["split"])
    return splits


@pytest.mark.parametrize(
    "name",
    [
        "v_Run_g{source:02}_c{part:02}.avi",
        "match{source}_part{part}.mp4",
        "match {source} - Part {part} of 4.mp4",
        "talk{source}-Scene-{part:03}.mp4",
        "{source}a_{part:03}.mp4",
        "-_{source:09}_{part:06}_{part:06}.mp4",
    ],
)
def test_parts_of_a_video_stay_in_one_split(name):
    paths = [f"run/{name.format(source=source, part=part)}" for source in range(10, 20) for part in range(1, 5)]
    splits = splits_by_group(from_folder(paths))
    assert len(splits) == 10
    assert all(len(each) == 1 for each in splits.values())
    assert set.union(*splits.values()) == {"train", "val", "test"}


@pytest.mark.parametrize(
    "names",
    [
        ["{:03}.mp4", "{}.mp4"],
        ["IMG_{:04}.MOV", "GOPR{:04}.MP4"],
        ["VID_20240101_{:06}.mp4"],
        ["dog_{:03}.mp4"],
        ["enduro-{}1.mp4", "pong-{}2.mp4", "boxing-{}3.mp4", "tennis-{}4.mp4", "hero-{}5.mp4", "qbert-{}6.mp4"],
    ],
    ids=["numbers", "cameras", "phones", "classes", "a common count"],
)
def test_numbers_that_count_videos_are_no_parts(names):
    paths = [f"dog/{name.format(number)}" for name in names for number in range(1, 9)]
    assert source_names(paths) == paths


def test_groups_can_be_folders_a_pattern_or_single_files():
    paths = [f"{label}/{person}/{take}.mp4" for label in ("run", "sit") for person in "abcd" for take in range(3)]
    assert set(splits_by_group(from_folder(paths, groups="folders"))) == set("abcd")
    assert set(splits_by_group(from_folder(paths, groups=r"/(\w)/"))) == set("abcd")
    assert set(splits_by_group(from_folder(paths, groups="files"))) == set(paths)
    with pytest.raises(ValueError, match=r"--groups 'xyz' matches no path, such as run/a/0.mp4"):
        from_folder(paths, groups="xyz")
    with pytest.raises(ValueError, match=r"--groups must be names, folders, files or a regular expression, got '\('"):
        from_folder(paths, groups="(")


def test_drawn_splits_keep_groups_together_and_reach_every_class():
    rng = random.Random(0)
    for seed in range(50):
        clips = [(rng.choice("abc"), f"g{rng.randrange(30)}") for _ in range(rng.randrange(60, 200))]
        labels, groups = zip(*clips, strict=True)
        splits = draw_splits(labels, groups, val=0.2, test=0.1, seed=seed)
        by_group = defaultdict(set)
        for group, split in zip(groups, splits, strict=True):
            by_group[group].add(split)
        assert all(len(each) == 1 for each in by_group.values())
        for label in "abc":
            of_class = [split for each, split in zip(labels, splits, strict=True) if each == label]
            assert set(of_class) == {"train", "val", "test"}
            assert of_class.count("train") > len(of_class) / 3


def test_a_class_with_one_large_group_and_two_small_ones_is_in_every_split():
    sizes = {"a1": 40, "a2": 2, "a3": 2, "b1": 40, "b2": 2, "b3": 2}
    groups = [group for group, size in sizes.items() for _ in range(size)]
    for seed in range(20):
        splits = draw_splits([group[0] for group in groups], groups, seed=seed)
        for label in "ab":
            assert {split for split, group in zip(splits, groups, strict=True) if group[0] == label} == {
                "train",
                "val",
                "test",
            }


@pytest.mark.parametrize(
    ("paths", "splits"),
    [
        (["Training Set/dog/a.mp4", "Test_Set/dog/b.mp4"], {"train", "test"}),
        (["trainlist01/dog/a.mp4", "valset/dog/b.mp4"], {"train", "val"}),
        (["train/train/a.mp4", "train/car/b.mp4", "val/car/c.mp4"], {"train", "val"}),
        (["car/train/a.mp4", "train/val/b.mp4"], {"train", "val"}),
    ],
    ids=["names with other words", "joined words", "a class called train", "a class called train above the splits"],
)
def test_folders_of_splits_are_recognised(paths, splits):
    assert set(from_folder(paths).table["split"].to_pylist()) == splits


@pytest.mark.parametrize(
    ("paths", "message"),
    [
        (["a/b/dog/1.mp4", "a/b/cat/1.mp4"], "its folders cat, dog are classes, name the folder a/b in it instead"),
        (["train/v/dog/1.mp4", "val/v/cat/1.mp4"], "its folders cat, dog are classes, move them up"),
        (["AudioWAV/1.wav", "VideoFlash/1.flv"], "AudioWAV, VideoFlash are kinds of media and no classes"),
        (["dog/train/1.mp4", "dog/val/2.mp4", "cat/3.mp4"], "folders of splits .* below their class and others do not"),
    ],
)
def test_a_tree_whose_folders_are_no_classes_is_an_error_with_a_hint(paths, message):
    with pytest.raises(ValueError, match=message):
        from_folder(paths)


def test_folds_above_the_classes_are_noted():
    annotations = from_folder(
        [f"fold{fold}/{label}/{i}.mp4" for fold in (1, 2) for label in ("cat", "dog") for i in "ab"]
    )
    assert "every class (fold1, fold2) holds the same folders (cat, dog)" in annotations.notes[0]


def test_audio_in_a_folder_of_its_own_belongs_to_the_video():
    paths = ["dog/video/1.mp4", "dog/audio/1.wav", "cat/video/2.mp4", "cat/3.wav"]
    assert from_folder(paths).table["name"].to_pylist() == ["cat/3.wav", "cat/video/2.mp4", "dog/video/1.mp4"]


def test_a_class_in_two_spellings_is_one():
    composed, decomposed = "caf\u00e9", "cafe\u0301"
    annotations = from_folder([f"train/{composed}/a.mp4", f"val/{decomposed}/b.mp4", "val/x/c.mp4"])
    assert annotations.tasks[0].classes == (composed, "x")


def test_copies_of_a_video_in_two_formats_stay_in_one_split():
    annotations = from_folder(
        [f"{label}/{i}.{ending}" for label in "ab" for i in range(9) for ending in ("mp4", "avi")]
    )
    assert {len(splits) for splits in splits_by_group(annotations).values()} == {1}
    assert len(splits_by_group(annotations)) == 18


def test_dev_is_val_beside_train():
    splits = from_folder(["train/dog/a.mp4", "dev/dog/b.mp4", "test/cat/c.mp4"]).table["split"]
    assert splits.to_pylist() == ["val", "test", "train"]


def test_folders_without_val_give_a_tenth_of_train_and_keep_it_when_files_are_added():
    paths = [
        f"{split}/{label}/{i:02}.mp4" for split in ("train", "test") for label in ("cat", "dog") for i in range(20)
    ]
    first = from_folder(paths)
    splits = dict(zip(first.table["name"].to_pylist(), first.table["split"].to_pylist(), strict=True))
    assert sorted(splits.values()) == ["test"] * 40 + ["train"] * 36 + ["val"] * 4
    assert {name.split("/")[0] for name, split in splits.items() if split != "test"} == {"train"}
    assert "4 of 40 training clips are val" in first.notes[-1]

    known = dict(zip(first.table["group"].to_pylist(), first.table["split"].to_pylist(), strict=True))
    second = from_folder([*paths, *(f"train/cat/new{i}x.mp4" for i in range(20))], known=known)
    again = dict(zip(second.table["name"].to_pylist(), second.table["split"].to_pylist(), strict=True))
    assert {name: again[name] for name in splits} == splits
    assert set(from_folder(paths, shares=(0.0, 0.1)).table["split"].to_pylist()) == {"train", "test"}


def test_a_class_of_one_source_is_split_with_a_note():
    annotations = from_folder([f"{label}/{label}_part{i}.mp4" for label in ("dog", "cat") for i in range(9)])
    assert set(annotations.table["split"].to_pylist()) == {"train", "val", "test"}
    assert annotations.notes[0].startswith("2 classes have one group each, such as cat with cat")


@pytest.mark.parametrize("name", ["{:08}_{:05}.mp4", "IMG_{}{}.MOV", "take{}_{}side.mp4"])
def test_a_random_split_without_groups_says_that_files_count_as_independent(tmp_path, name):
    rows = []
    for video in range(10):
        label = ("run", "sit")[video % 2]
        (tmp_path / "train" / label).mkdir(parents=True, exist_ok=True)
        for part in range(2):
            path = f"{label}/{name.format(video, part)}"
            (tmp_path / "train" / path).write_text(path)
            rows.append({"path": path, "label": label})

    def notes(manifest):
        return [note for note in manifest.report.notes if "takes 20 files as independent" in note]

    root = tmp_path / "train"
    assert "--groups" in notes(gb.Manifest.from_folder(root))[0]
    assert "--groups" in notes(gb.Manifest.from_folder(tmp_path))[0]  # Only val is drawn.
    assert "'group'" in notes(gb.Manifest.from_table(rows, videos=root, test=0.2))[0]
    assert not notes(gb.Manifest.from_folder(tmp_path, val=0.0))
    grouped = [{**row, "group": at // 2} for at, row in enumerate(rows)]
    assert not notes(gb.Manifest.from_table(grouped, videos=root, test=0.2))


def test_a_small_test_split_is_noted():
    (note,) = from_folder([f"{label}/{i}.mp4" for label in ("run", "sit") for i in range(10)]).notes
    assert note.startswith("the test split has 2 clips")


def test_people_below_some_classes_are_noted():
    paths = [
        f"{label}/{person}/{i}.mp4"
        for label, people in (("run", "ab"), ("sit", "abc"))
        for person in people
        for i in range(4)
    ]
    assert from_folder(paths).notes[0] == (
        "folders below the classes (a, b, c) have no meaning; if they are sources such as people, add --groups folders"
    )


def test_a_folder_without_media_says_what_it_holds():
    with pytest.raises(ValueError, match=r"no media file as .* \(it holds other files, \.xyz: 2, \.txt: 1\)"):
        from_folder(["run/a.xyz", "jump/b.xyz", "jump/notes.txt"])


def clips(paths, **settings):
    return from_folder(paths, **settings).table["name"].to_pylist()


def test_images_are_clips_where_there_are_no_videos():
    images = ["cat/IMG_0001.jpg", "cat/IMG_0002.PNG", "dog/0001.webp", "dog/0002.webp", "dog/b.gif"]
    assert clips([*images, "dog/b.txt"]) == images
    assert clips([*images, "dog/b.mp4"]) == ["dog/b.gif", "dog/b.mp4"]
    assert clips(["cat/a.npy", "dog/a.npy", "dog/a.jpg"]) == ["cat/a.npy", "dog/a.npy"]


@pytest.mark.parametrize(
    "name",
    [
        "{label}/v{video}/img_{at:05}.jpg",
        "{label}/v{video}/{at}.png",
        "{label}/v{video}_frame{at}.jpg",
        "{label}/frame_{at}.jpg",
    ],
)
def test_frames_of_videos_are_refused_unless_the_user_says_what_belongs_together(name):
    paths = sorted(
        {name.format(label=c, video=f, at=a) for c in ("run", "sit") for f in range(3) for a in range(0, 60, 5)}
    )
    with pytest.raises(ValueError, match=r"frames, such as .* add --frame-rate .* --groups folders"):
        from_folder(paths)
    assert clips(paths, groups="folders") == paths


@pytest.mark.parametrize(
    "name", ["{label}/{at:04}.jpg", "{label}/shop{at}/{view}.jpg", "train/{label}/n{at}_{view}.JPEG"]
)
def test_photos_are_no_frames(name):
    paths = sorted(
        {name.format(label=c, at=a, view=v) for c in ("cup", "hat") for a in range(1, 30) for v in (1, 2, 3)}
    )
    assert clips(paths) == paths
