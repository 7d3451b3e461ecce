"""Folders of frames from the manifest to the dataset and to predictions."""

import os
import re
import shutil
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.inference.inputs.sources import find_sources
from gblend.pipelines.media.root import MediaRoot
from gblend.recipes import small_cpu
from gblend.schemas import RgbSpec
from gblend.storage.files import Store
from tests.support.frame_folders import noise, write_frames, write_wav
from tests.support.media import write_media

RGB = RgbSpec(fps=10.0, short_side_px=16)


def touch(root, *patterns):
    for pattern in patterns:
        for label, take, number in ((label, take, n) for label in "ab" for take in range(3) for n in range(1, 13)):
            path = root / pattern.format(c=label, v=f"{label}{take}", n=number)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()


def first_row(manifest):
    return manifest.table.to_pylist()[0]


def notes_of(manifest, word):
    return [note for note in manifest.report.notes if word in note]


@pytest.mark.parametrize(
    ("frames", "others", "audio"),
    [
        ("{c}/{v}/img_{n:05}.jpg", ["{c}/{v}/flow_x_{n:05}.jpg", "{c}/{v}/flow_y_{n:05}.jpg"], None),
        ("{c}/{v}/rgb/{n}.jpg", ["{c}/{v}/flow/u/{n}.jpg", "{c}/{v}/flow/v/{n}.jpg"], "{c}/{v}/audio.wav"),
        ("frames/{c}/{v}/{n:06}.jpg", [], "audio/{c}/{v}.wav"),
        ("train/{c}/{v}.1/{n}.png", [], "train/{c}/{v}.1.wav"),
        ("{c}/{v}/{n}.png", [], "{c}/{v}/audio.wav"),
    ],
)
def test_a_folder_is_one_clip_with_its_audio_and_without_its_flow(frames, others, audio, tmp_path):
    touch(tmp_path, frames, *others, *([audio] if audio else []))
    manifest = gb.Manifest.from_folder(tmp_path, frame_rate=8)
    row, names = first_row(manifest), {"c": "a", "v": "a0", "n": 1}
    assert (len(manifest), manifest.tasks[0].classes, row["frames.rate_hz"]) == (6, ("a", "b"), 8.0)
    assert row["uri"] == f"{Path(frames.format(**names)).parent}/"
    assert row.get("audio.uri") == (audio and audio.format(**names))
    assert len(notes_of(manifest, "144 flow images")) == bool(others)
    try:
        told = " ".join(notes_of(gb.Manifest.from_folder(tmp_path), "frames"))
    except gb.InputError as error:
        told = str(error)
    assert "--frame-rate" in told


def test_numbered_photos_stay_photos(tmp_path):
    touch(tmp_path, "{c}/{n:04}.jpg")
    manifest = gb.Manifest.from_folder(tmp_path)
    assert (len(manifest), notes_of(manifest, "--frame-rate")) == (24, [])
    rows = [{"path": f"a/{n:04}.jpg", "label": "a", "split": "train", "fps": "unknown"} for n in (1, 2)]
    assert first_row(gb.Manifest.from_table(rows, videos=tmp_path))["uri"] == "a/0001.jpg"
    with pytest.raises(gb.InputError, match="--frame-rate is for folders of numbered images"):
        gb.Manifest.from_table(rows, videos=tmp_path, frame_rate=5)


def test_a_table_gives_the_rate_in_a_column_or_by_the_flag(tmp_path):
    touch(tmp_path, "{v}/{n}.jpg", "{v}.mp4")

    def rates(*cells, **flags):
        paths = ("a0", "./a1/", "a2.mp4")
        rows = [
            {"path": path, "label": "a", "split": "train", "FPS": cell}
            for path, cell in zip(paths, cells, strict=False)
        ]
        return gb.Manifest.from_table(rows, videos=tmp_path, **flags).table["frames.rate_hz"].to_pylist()

    assert rates("25", "30000/1001", "?") == [25.0, 30000 / 1001, None]
    assert rates("29,97", "23,976") == [29.97, 23.976]
    assert rates("23,976", "25") == [23.976, 25.0]
    assert rates("29,970", "12,500") == [29.97, 12.5]
    assert rates("25", "", frame_rate=5) == [25.0, 5.0]
    for cells, flags, problem in (
        (("25", ""), {}, "a1/ is a folder of frames .* add --frame-rate"),
        (("25", "0"), {}, "(line|row) [23]: FPS of a1/ must be between .* --bad-rows report"),
        (("25", "1,000"), {}, "FPS of a1/ is '1,000', which can mean 1 or 1000 .* without a comma"),
        (("25",), {"frame_rate": 5}, "--frame-rate 5 changes nothing"),
        (("",), {"frame_rate": float("nan")}, "must be between"),
    ):
        with pytest.raises(gb.InputError, match=problem):
            rates(*cells, **flags)
    with pytest.raises(gb.InputError, match="folders of frames, such as a0/; add --frame-rate"):
        gb.Manifest.from_table([{"path": "a0", "label": "a", "split": "train"}], videos=tmp_path)


def test_a_rate_is_read_like_the_times_of_its_table_and_a_bad_one_is_a_bad_row(tmp_path):
    touch(tmp_path, "{v}/{n}.jpg")
    table = tmp_path / "clips.csv"
    table.write_text("path;label;fps;start;end;split\na0;a;23,976;0,25;0,5;train\na1;a;fast;0;0,5;train\n")
    manifest = gb.Manifest.from_table(table, videos=tmp_path, bad_rows="report")
    assert (first_row(manifest)["frames.rate_hz"], first_row(manifest)["start_s"]) == (23.976, 0.25)
    assert not notes_of(manifest, "not read")
    report = manifest.report
    assert (report.annotated, report.found, report.missing_clips, [row.line for row in report.bad]) == (2, 1, 0, [3])


def groups_of(root, **options):
    table = gb.Manifest.from_folder(root, frame_rate=8, **options).table
    return dict(zip(table["uri"].to_pylist(), table["group"].to_pylist(), strict=True))


@pytest.mark.parametrize("groups", ["names", "folders"])
@pytest.mark.parametrize(
    "views",
    [
        ("{c}/{v}/", "{c}/{v}/hands/"),
        ("{c}/{v}/rgb/", "{c}/{v}/depth/", "{c}/{v}/skeleton/"),
        ("{c}/train/{v}/", "{c}/train/{v}/faces/track1/", "{c}/train/{v}/faces/track2/"),
        ("{c}/{v}/faces/1/", "{c}/{v}/faces/2/"),
        ("{c}/{v}/rgb/cam1/", "{c}/{v}/rgb/cam2/"),
        ("{c}/{v}.mp4", "{c}/{v}/faces/", "{c}/{v}/hands/"),
        ("left{c}/rgb_frames/{v}/", "left{c}/depth/{v}/"),
    ],
)
def test_the_views_of_a_video_are_one_group(views, groups, tmp_path):
    touch(tmp_path, *(view + "{n}.jpg" * view.endswith("/") for view in views))
    group = groups_of(tmp_path, groups=groups)
    of_videos = [{group[view.format(c=c, v=f"{c}{take}")] for view in views} for c in "ab" for take in range(3)]
    assert [len(each) for each in of_videos] == [1] * 6
    assert len(set(group.values())) == 6


@pytest.mark.parametrize(
    "patterns",
    [
        ["{c}/ann/{v}/{n}.jpg"],
        ["{c}/{v}/{n}.jpg", "{c}/cover{n}.jpg"],
        ["{c}/{v}/{n}.jpg", "{c}/images/{n}.jpg"],
        ["{c}/train/{v}/{n}.jpg", "{c}/train/images/{n}.jpg"],
        ["left/{v}/{n}.jpg", "right/{v}/{n}.jpg"],
    ],
)
def test_other_folders_of_frames_stay_groups_of_their_own(patterns, tmp_path):
    touch(tmp_path, *patterns)
    group = groups_of(tmp_path)
    assert list(group.values()) == list(group)


def fill(root, counts):
    """Write empty frames into folders, and empty files where the count is None."""
    for name, count in counts.items():
        for path in [root / name] if count is None else [root / name / f"{n}.png" for n in range(count)]:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()


@pytest.mark.parametrize(
    ("pattern", "groups"),
    [
        ("{c}/{v}_part{take}/{view}/", "names"),
        ("{c}/{v}/take{take}/{view}/", "folders"),
        ("{c}/{view}/{v}/take{take}/", "folders"),
    ],
)
def test_parts_and_people_are_found_without_the_names_of_views(pattern, groups, tmp_path):
    video_of = {
        pattern.format(c=c, v=v, take=take, view=view): v
        for c in "ab"
        for v in ("ann", "bob", "cy")
        for take in (1, 2)
        for view in ("rgb", "depth")
    }
    fill(tmp_path, dict.fromkeys(video_of, 2))
    assert groups_of(tmp_path, groups=groups) == video_of


@pytest.mark.parametrize("portraits", [1, 12])
def test_images_in_the_folder_of_a_person_take_no_clip_out_of_the_group(portraits, tmp_path):
    takes = [f"{c}/{person}/{take}/" for c in "ab" for person in ("ann", "bob", "cy") for take in ("one", "two")]
    fill(tmp_path, {**dict.fromkeys(takes, 12), "b/ann/": portraits})
    group = groups_of(tmp_path, groups="folders")
    assert len({(uri.split("/")[1], name) for uri, name in group.items()}) == len({*group.values()}) == 3


@pytest.mark.parametrize(
    ("videos", "others", "clips", "note"),
    [
        ("a/2024/{}/", {"a/2024/": 1}, 20, "a/2024/ has few images"),
        ("a/2024/{}/", {"a/2024/": 15}, 20, "a/2024/ has few images"),
        ("a/2024/{}/", {"a/2024/": 40}, 21, "are not taken for views of a/2024/"),
        ("a/2024/frames/{}/", {}, 20, "are not taken for views of a/2024/"),
    ],
)
def test_a_folder_of_many_videos_is_split(videos, others, clips, note, tmp_path):
    fill(tmp_path, {**{videos.format(at): 8 for at in range(20)}, **others, "b/0/": 8})
    manifest = gb.Manifest.from_folder(tmp_path, frame_rate=8)
    splits = [row["split"] for row in manifest.table.to_pylist() if row["uri"].startswith("a/")]
    assert (len(splits), splits.count("val"), splits.count("test")) == (clips, 2, 2)
    assert notes_of(manifest, note)
    assert not notes_of(manifest, "all the same")


def test_the_faces_of_the_only_video_of_a_class_stay_together(tmp_path):
    fill(tmp_path, {**{f"a/v/faces/{at}/": 2 for at in range(8)}, "b/0/": 2})
    assert len({*groups_of(tmp_path).values()}) == 2
    assert not notes_of(gb.Manifest.from_folder(tmp_path, frame_rate=8), "scores are too good")


@pytest.mark.parametrize(
    ("counts", "clips", "note"),
    [
        ({"": 2, "audio.wav": None}, ["v"], ""),
        ({"": 12, "faces": 12}, ["v"], "left out: faces/"),
        ({"": 12, "hands": 12}, ["v"], "left out: hands/"),
        ({"": 4, **{f"faces/{at}": 8 for at in range(8)}}, ["v"], "left out: faces/0/"),
        ({"": 4, "faces/0.mp4": None}, ["v"], "left out: faces/0.mp4"),
        ({"": 1, "a": 12}, ["v/a/"], "previews"),
        ({"": 3, "a": 30, "b": 30}, ["v/a/", "v/b/"], "previews"),
        ({"": 3, "frames/a": 8}, ["v/frames/a/"], "previews"),
        ({"": 8, "a": 90}, ["v/a/"], "previews"),
        ({"": 12, "a": 16, "m/x.mp4": None}, ["v/a/", "v/m/x.mp4"], "holds the video m/x.mp4"),
        ({"2024": 2, "2024/a": 8}, ["v/2024/a/"], "2024/ has few images"),
    ],
)
def test_a_folder_to_predict_is_one_video_unless_its_images_are_previews(counts, clips, note, tmp_path, caplog):
    fill(tmp_path / "v", counts)
    sources, _ = find_sources(tmp_path / "v", MediaRoot(frame_rate_hz=4.0))
    assert [source.name for source in sources] == [f"{tmp_path}/{name}" for name in clips]
    assert note in caplog.text if note else not caplog.text


def test_a_table_may_name_a_folder_of_few_frames_above_others(tmp_path):
    fill(tmp_path, {"v": 2, "v/hands": 8})
    rows = [{"path": "v", "label": "a", "split": "train"}]
    assert first_row(gb.Manifest.from_table(rows, videos=tmp_path, frame_rate=8))["uri"] == "v/"


def test_a_bucket_is_listed_once_for_its_copies_which_preprocess_notes_too(
    tmp_path, s3_bucket, one_process, monkeypatch
):
    for take in range(3):
        write_frames(tmp_path / f"v/a/{take}", range(take, take + 4))
    write_frames(tmp_path / "v/a/renamed", range(4), "{}.png")
    upload(tmp_path / "v", url := f"s3://{s3_bucket}/v")
    request, asked = Store.request, set()
    monkeypatch.setattr(Store, "request", lambda store, name, call: asked.add(name) or request(store, name, call))
    manifest = gb.Manifest.from_folder(url, frame_rate=10, val=0.0, test=0.0)
    assert notes_of(manifest, "1 files are copies")
    assert asked == {""}
    ledger = gb.preprocess(manifest, out=tmp_path / "data", modalities=["rgb"], rgb=RGB).ledger().to_pylist()
    assert [row["uri"] for row in ledger if "is a copy" in (row["message"] or "")] == ["a/0/", "a/renamed/"]


def test_copies_of_a_folder_are_one_group_whatever_their_frames_are_called(tmp_path):
    for take in range(4):
        write_frames(tmp_path / f"a/{take}", range(take, take + 6))
    shutil.copytree(tmp_path / "a/0", tmp_path / "a/almost")
    shutil.copy(tmp_path / "a/0/img_00002.png", tmp_path / "a/almost/img_00001.png")
    write_frames(tmp_path / "a/renamed", range(6), "{}.png")
    group = groups_of(tmp_path)
    assert group["a/renamed/"] == group["a/0/"]
    assert len(set(group.values())) == 5
    assert notes_of(gb.Manifest.from_folder(tmp_path, frame_rate=8), "1 files are copies")


def test_copied_features_in_a_bucket_are_noted(tmp_path, s3_bucket, one_process):
    (tmp_path / "v/a").mkdir(parents=True)
    for name, value in (("0", 0.0), ("1", 1.0), ("copy", 0.0)):
        np.save(tmp_path / f"v/a/{name}.npy", np.full((4, 2), value, np.float32))
    upload(tmp_path / "v", url := f"s3://{s3_bucket}/v")
    manifest = gb.Manifest.from_folder(url, val=0.0, test=0.0)
    ledger = gb.preprocess(manifest, out=tmp_path / "data").ledger().to_pylist()
    assert [row["uri"] for row in ledger if "is a copy" in (row["message"] or "")] == ["a/0.npy", "a/copy.npy"]


def kinetics(root, **flags):
    (root / "train.csv").write_text("label,youtube_id,time_start,time_end,split\nrun,madeUpClip0,10,20,train\n")
    return gb.Manifest.from_dataset("kinetics", root / "v", annotations=root / "train.csv", **flags)


def test_kinetics_is_read_from_frames_whose_length_is_compared(tmp_path):
    write_frames(tmp_path / "v/run/madeUpClip0_000010_000020", range(1, 21))
    assert not notes_of(kinetics(tmp_path, frame_rate=2), "length")
    assert notes_of(kinetics(tmp_path, frame_rate=1), "lasts 20.0 s, not 10.0 s; if the files are whole videos")
    with pytest.raises(gb.InputError, match=r"folders of frames, .* add --frame-rate"):
        kinetics(tmp_path)


@pytest.mark.parametrize(
    ("lengths_s", "warning"),
    [
        ((10, 4, 10), None),
        ((10, 30, 10), "1 of 3 stored clips have another length .* lasts 30.0 s, not 10.0 s; .* --files sources"),
        ((4, 4, 10), "2 of 3 stored clips have another length"),
        ((4, 30, 30), "3 of 3 stored clips .* lasts 30.0 s, not 10.0 s; .* --files sources"),
        ((30, 4, 4), "3 of 3 stored clips .* lasts 4.0 s, not 10.0 s; check how"),
    ],
)
def test_preprocess_counts_the_remote_files_whose_length_is_not_annotated(lengths_s, warning, tmp_path, caplog):
    rows = ["label,youtube_id,time_start,time_end,split"]
    for at, length_s in enumerate(lengths_s):
        write_wav(tmp_path / f"v/madeUpClip{at}_000010_000020.wav", noise(length_s, seed=at))
        rows.append(f"run,madeUpClip{at},10,20,train")
    (tmp_path / "train.csv").write_text("\n".join(rows))
    url = f"zip://::{shutil.make_archive(str(tmp_path / 'v'), 'zip', tmp_path / 'v')}"
    gb.Manifest.from_dataset("kinetics", url, annotations=tmp_path / "train.csv", out=tmp_path / "clips.parquet")
    manifest = gb.Manifest.load(tmp_path / "clips.parquet", videos=url)
    gb.preprocess(manifest, out=tmp_path / "data", modalities=["logmel"], clips_per_shard=2)
    assert re.search(warning, caplog.text) if warning else "another length" not in caplog.text


def test_preprocess_names_both_flags_for_frames_that_last_too_long(tmp_path, one_process, caplog):
    write_frames(tmp_path / "v/run/madeUpClip0_000010_000020", range(1, 21))
    gb.preprocess(kinetics(tmp_path, frame_rate=1), out=tmp_path / "data", modalities=["rgb"], rgb=RGB)
    assert re.search("1 of 1 stored clips .* --frame-rate .* --files sources", caplog.text)


@pytest.mark.parametrize(
    ("name", "step"),
    [
        ("00.parquet", "Parquet.* write the bytes of each clip to a file"),
        ("all.h5", "HDF5.* its media as a file"),
        ("P01_01.tar", "unpack them, each into a folder"),
        ("a/flow_x_00001.jpg", "computes its own"),
        ("a/1.flo", "computes its own"),
    ],
)
def test_what_is_not_read_gets_the_step_that_helps(name, step, tmp_path):
    touch(tmp_path / "v", name)
    with pytest.raises(gb.InputError, match=step):
        kinetics(tmp_path)


def test_a_table_with_its_media_inside_gets_the_step_that_helps(tmp_path):
    rows = [{"audio": {"bytes": b"RIFF", "path": "a.wav"}, "label": "a", "split": "train"}]
    with pytest.raises(gb.InputError, match=r"'audio' holds no paths; .* write the bytes of each clip to a file"):
        gb.Manifest.from_table(rows, videos=tmp_path)


def test_crema_d_pairs_frames_with_audio_and_names_the_flag_without_it(tmp_path):
    touch(tmp_path, "Image-01-FPS/1001_DFA_ANG_XX/{n:05}.jpg", "AudioWAV/1001_DFA_ANG_XX.wav")
    row = first_row(gb.Manifest.from_dataset("crema-d", tmp_path, frame_rate=1))
    assert (row["uri"], row["audio.uri"]) == ("Image-01-FPS/1001_DFA_ANG_XX/", "AudioWAV/1001_DFA_ANG_XX.wav")
    assert notes_of(gb.Manifest.from_dataset("crema-d", tmp_path), "--frame-rate")


def test_events_are_cut_from_frames(tmp_path):
    write_frames(tmp_path / "v/day/match", range(1, 21))
    (tmp_path / "e.csv").write_text("file,start,end,label\nday/match.mp4,2,4,goal\n")
    manifest = gb.Manifest.from_dataset("events", tmp_path / "v", annotations=tmp_path / "e.csv", frame_rate=2)
    assert {*manifest.table["uri"].to_pylist()} == {"day/match/"}
    assert 4 < max(manifest.table["end_s"].to_pylist()) <= 10
    with pytest.raises(gb.InputError, match="--frame-rate"):
        gb.Manifest.from_dataset("events", tmp_path / "v", annotations=tmp_path / "e.csv")


def epic(root, video):
    header = "narration_id,participant_id,video_id,start_timestamp,stop_timestamp,verb,verb_class,noun,noun_class"
    texts = {
        "annotations": f"{header}\n0,P01,{video},00:00:01.00,00:00:02.00,take,0,cup,0\n",
        "verbs": "id,key\n0,take\n",
        "nouns": "id,key\n0,cup\n",
        "video_info": f"video_id,duration,fps\n{video},4.0,29.97\n",
    }
    for name, text in texts.items():
        (root / f"{name}_train.csv").write_text(text)
    return gb.Manifest.from_dataset("epic-kitchens", root / "v", **{name: root / f"{name}_train.csv" for name in texts})


@pytest.mark.parametrize(
    ("video", "last", "rate_hz", "fits"),
    [
        ("P01_01", 240, 60.0, True),
        ("P01_101", 200, 50.0, True),
        ("P01_01", 120, 29.97, True),
        ("P01_01", 40, 29.97, False),
    ],
)
def test_epic_frames_have_the_rate_of_the_download_or_of_the_recording(video, last, rate_hz, fits, tmp_path):
    for folder in (f"rgb_frames/{video}", f"flow_frames/{video}/u", f"object_detection_images/{video}"):
        write_frames(tmp_path / "v/P01" / folder, [1, last], "frame_{:010}.jpg")
    manifest = epic(tmp_path, video)
    assert (first_row(manifest)["uri"], first_row(manifest)["frames.rate_hz"]) == (f"P01/rgb_frames/{video}/", rate_hz)
    assert bool(notes_of(manifest, "another length")) != fits


@pytest.mark.parametrize(("frames", "notes"), [(100, 0), (240, 1)])
def test_a_video_that_was_joined_at_another_rate_is_named(frames, notes, tmp_path):
    write_media(tmp_path / "v/P01_01.mkv", pts_s=[at / 25 for at in range(frames)])
    write_frames(tmp_path / "v/P01_01", [1, 240])
    manifest = epic(tmp_path, "P01_01")
    assert first_row(manifest)["uri"] == "P01_01.mkv"
    assert (
        len(notes_of(manifest, "P01_01.mkv lasts 9.6 s, not 4.0 s")) == notes == len(notes_of(manifest, "length than"))
    )


@pytest.fixture
def root(tmp_path):
    """Two classes of folders of 2 s at 10 frames per second, each with an audio file."""
    for at, name in enumerate(f"{label}/take{take}" for label in "ab" for take in range(3)):
        write_frames(tmp_path / "v" / name, range(1, 21), "{}.png")
        write_frames(tmp_path / "v" / name, [1, 2], "flow_x_{}.png")
        write_wav(tmp_path / f"v/{name}.wav", noise(2.0, seed=at))
    return tmp_path / "v"


def preprocess(videos, out, *, frame_rate=10, modalities=("rgb", "logmel"), **options):
    manifest = gb.Manifest.from_folder(videos, frame_rate=frame_rate, val=0.3, test=0.3)
    return gb.preprocess(manifest, out=out, modalities=modalities, rgb=RGB, **options)


def shards(data):
    return {str(path.relative_to(data)): path.read_bytes() for path in data.glob("*/*/*.arrow")}


def upload(root, url):
    for path in root.rglob("*.*"):
        Store(url).put(str(path.relative_to(root)), path.read_bytes())


@pytest.mark.slow
def test_a_dataset_of_frames_grows_and_follows_its_frames_and_their_rate(root, tmp_path, one_process):
    data = tmp_path / "data"
    preprocess(root, tmp_path / "whole")
    preprocess(root, data, modalities=("rgb",))
    assert preprocess(root, data).counts["present"] == {"rgb": 6, "logmel": 6}
    assert shards(data) == shards(tmp_path / "whole")
    (root / "a/take0/flow_x_1.png").unlink()
    assert preprocess(root, data).counts["kept_shards"] == 3
    (root / "a/take0/7.png").write_bytes((root / "a/take0/8.png").read_bytes())
    os.utime(root / "a/take0/7.png", (0, 0))
    with pytest.raises(gb.InputError, match="other files with the same names: 1, such as a/take0/"):
        preprocess(root, data)
    assert preprocess(root, data, on_change="redo").counts["kept_shards"] == 2
    with pytest.raises(gb.InputError, match="at their frame rates"):
        preprocess(root, data, frame_rate=5)
    preprocess(root, data, frame_rate=5, on_change="redo")
    assert all("differ in length" in note for note in pq.read_table(data / "ledger.parquet")["message"].to_pylist())


@pytest.mark.release
def test_ray_writes_the_same_shards_from_a_bucket_and_notices_a_replaced_frame(root, tmp_path, s3_bucket, ray_session):
    upload(root, url := f"s3://{s3_bucket}/v")
    preprocess(root, tmp_path / "local")
    preprocess(url, tmp_path / "remote")
    assert shards(tmp_path / "remote") == shards(tmp_path / "local")
    Store(url).put("a/take0/7.png", (root / "a/take0/8.png").read_bytes())
    with pytest.raises(gb.InputError, match="other files with the same names: 1, such as a/take0/"):
        preprocess(url, tmp_path / "remote")


@pytest.mark.in_process
@pytest.mark.slow
def test_a_folder_of_frames_is_predicted_however_it_is_named(root, tmp_path, one_process, caplog):
    manifest = gb.Manifest.from_folder(root, frame_rate=10, val=0.0, test=0.0)
    dataset = gb.preprocess(manifest, out=tmp_path / "data", modalities=("rgb", "logmel"), rgb=RGB)
    config = small_cpu().with_settings(
        {
            "epochs": 1,
            "min_epoch_steps": 1,
            "input.crop_px": 16,
            "input.scale_px": 16,
            "blend.holdout_share": 0.34,
            "predict_by": "fused",
        }
    )
    gb.fit(dataset, config, out=tmp_path / "run", method="naive")
    upload(root, url := f"memory://{tmp_path.name}")
    with gb.load_run(tmp_path / "run") as run:
        (alone,) = run.predict(root / "a/take0", frame_rate=10)
        assert (alone.duration_s, alone.missing) == (2.0, {})
        ways = [
            run.predict(root, frame_rate=10),
            run.predict(f"{url}/a/take0", frame_rate=10),
            run.predict([{"path": "a/take0", "fps": 10}], videos=root),
            run.predict(gb.Manifest.from_folder(root, frame_rate=10)),
        ]
        assert [each[0].probability for each in ways] == [alone.probability] * 4
        assert len(ways[0]) == len(run.evaluate(root, frame_rate=10, images=False).to_arrow()) == 6
        assert run.detect_events(root / "a/take0", frame_rate=10)[0].duration_s == 2.0
        for rate_hz in (10, 5):
            run.write_predictions(root / "a/take0", frame_rate=rate_hz, out=tmp_path / "p.parquet")
            assert pq.read_table(tmp_path / "p.parquet")["duration_s"].to_pylist() == [20 / rate_hz]
        with pytest.raises(gb.JobError):  # Without the rate, only the audio files are clips.
            run.predict(root / "a")
        assert "add --frame-rate" in caplog.text
        (tmp_path / "events.csv").write_text("file,start,end,label,split\nb/silent/,0,1,b,test\n")
        write_frames(root / "b/silent", range(1, 21))
        with pytest.raises(gb.InputError, match="folders of frames, such as b/silent/; add --frame-rate"):
            run.evaluate_events(tmp_path / "events.csv", videos=root)
        with pytest.raises(gb.InputError, match="--frame-rate changes nothing"):
            run.predict(root / "a/take0.wav", frame_rate=10)
