import json
import os
import random
import re
import string

import fsspec
import pyarrow as pa
import pytest

from gblend.pipelines.annotations.columns import make_clip_ids
from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.annotations.media_extensions import (
    AUDIO_EXTENSIONS_BY_FORMAT,
    VIDEO_EXTENSIONS_BY_FORMAT,
    is_media,
)
from gblend.pipelines.annotations.named_lists import pick_files
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.decoding.media_file import SAFE_OPTIONS
from gblend.pipelines.manifest import repeated_rows
from gblend.pipelines.manifest_report import report_path, write_report
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.sources import crema_d, meld, ravdess
from gblend.schemas.tables import make_clip_id, pc
from tests.support.text_tables import parse_table


def test_clip_ids_of_a_column_equal_those_of_single_rows():
    rng = random.Random(0)
    names = "".join(c for c in string.printable) + "é\u00a0\u2003@%ü"
    uris = ["".join(rng.choices(names, k=12)) for _ in range(2000)] + ["plain/-a_b.mp4"] * 10
    times = [None, 0.0, 1.5, 0.0125, 12345.678, 1e13, 1 / 3, 3600.001]
    starts, ends = ([rng.choice(times) for _ in uris] for _ in range(2))
    clip_ids = make_clip_ids(pa.array(uris), pa.array(starts, pa.float64()), pa.array(ends, pa.float64()))
    assert clip_ids.to_pylist() == [make_clip_id(*row) for row in zip(uris, starts, ends, strict=True)]


def test_repeated_rows_are_those_that_a_dictionary_finds():
    rng = random.Random(1)
    values = [str(rng.randrange(150_000)) for _ in range(200_000)]
    first, expected = {}, []
    for row, value in enumerate(values):
        if first.setdefault(value, row) != row:
            expected.append((row, first[value]))
    rows, firsts = repeated_rows(pa.array(values))
    assert list(zip(rows.tolist(), firsts.tolist(), strict=True)) == expected


def test_local_and_remote_roots_are_listed_alike(tmp_path):
    names = ["b/x.mp4", "a.mp4", "b/c d/é.mp4", "b.txt"]
    memory = fsspec.filesystem("memory")
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(b"")
        memory.pipe_file(f"/listed/{name}", b"")
    (tmp_path / "loop").symlink_to(tmp_path)
    listing = list_root(MediaRoot(url=str(tmp_path)))
    assert listing.files.to_pylist() == sorted(names)
    assert listing.notes == ("1 links to folders are not followed without --follow-links: loop",)
    assert list_root(MediaRoot(url="memory://listed")).files.to_pylist() == sorted(names)


def test_files_whose_names_are_not_utf8_are_left_out_with_a_hint(tmp_path):
    (tmp_path / "cafe.mp4").touch()
    try:
        with open(os.path.join(os.fsencode(tmp_path), "caf\u00e9.mp4".encode("latin1")), "wb"):
            pass
    except OSError:
        pytest.skip("this file system has UTF-8 names only")
    listing = list_root(MediaRoot(url=str(tmp_path)))
    assert listing.files.to_pylist() == ["cafe.mp4"]
    (note,) = listing.notes
    assert note.startswith("1 files are left out, because their names are not UTF-8: caf\ufffd.mp4; rename them")
    assert note.endswith(f"convmv -r -f latin1 -t utf8 --notest {tmp_path}")


def test_a_missing_root_is_an_error(tmp_path):
    with pytest.raises(FileNotFoundError, match="there is no video root at"):
        list_root(MediaRoot(url=str(tmp_path / "none")))


def test_the_lists_of_a_dataset_are_found_in_subfolders_and_none_may_be_missing(tmp_path):
    # As in the public archive of MELD, which has one of its lists in another folder.
    lists = ["train/train_sent_emo.csv", "dev_sent_emo.csv", "test_sent_emo.csv"]
    for name in (*lists, "__MACOSX/train/train_sent_emo.csv", "train/train_splits/dia0_utt0.mp4"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert pick_files([f"{tmp_path}/"], meld.LISTS) == [f"{tmp_path}/{name}" for name in lists]
    named = [f"{tmp_path}/{name}" for name in lists[1:]]
    assert pick_files(named, meld.LISTS) == named
    with pytest.raises(ValueError, match=r"dev_sent_emo\.csv and .* cannot be found in .*; name the folder"):
        pick_files([f"{tmp_path}/train"], meld.LISTS)
    (tmp_path / "copy").mkdir()
    (tmp_path / "copy/train_sent_emo.csv").touch()
    with pytest.raises(ValueError, match="have the same name; name the files that you mean"):
        pick_files([str(tmp_path)], meld.LISTS)


@pytest.mark.parametrize(
    ("parse", "names", "first"),
    [
        (ravdess.parse, [f"01-01-03-01-01-01-{actor:02}.mp4" for actor in range(1, 25)], 0),
        (crema_d.parse, [f"{actor}_DFA_ANG_XX.flv" for actor in range(1001, 1092)], 1000),
    ],
)
def test_actors_get_the_split_that_the_user_names(parse, names, first):
    def actors(split, **named):
        table = parse(names, **named).table
        return {
            int(re.sub(r"\D", "", group))
            for group in table["group"].filter(pc.equal(table["split"], split)).to_pylist()
        }

    by_default = actors("test")
    moved = min(by_default)
    assert actors("val", val_actors=[first + 1, moved]) == {first + 1, moved}
    assert actors("test", val_actors=[first + 1, moved]) == by_default - {moved}
    for named, message in (
        (
            {"val_actors": [first + 99]},
            f"--val-actors: there is no clip of {first + 99}; the actors are {first + 1} to",
        ),
        ({"val_actors": [first + 2], "test_actors": [first + 2]}, f"both have {first + 2}; give every actor one split"),
        ({"val_actors": sorted(by_default)}, "name others with --test-actors"),
    ):
        with pytest.raises(ValueError, match=message):
            parse(names, **named)


def test_every_format_that_the_decoder_opens_has_extensions():
    formats = ",".join([*VIDEO_EXTENSIONS_BY_FORMAT, *AUDIO_EXTENSIONS_BY_FORMAT]).split(",")
    assert set(SAFE_OPTIONS["format_whitelist"].split(",")) - {"m4v"} <= set(formats)


def test_media_files_of_any_case_are_found_in_a_tree():
    files = ["a/x.MP4", "a/y.wav", "a/.mp4", "a/z.mp4.part", "b/w.webm"]
    assert from_folder(files).table["name"].to_pylist() == sorted(filter(is_media, files))


@pytest.mark.parametrize(
    ("files", "message"),
    [
        (["run/v0/img_00001.jpg"], "folders of frames, such as run/v0/; add --frame-rate"),
        (["run/a.jxl"], r"images of other formats \(.jxl: 1\); save them as .jpg or .png"),
        (["run/a.pt"], r"files of PyTorch.* \(.pt: 1\); save the features of each clip as .npy or .npz"),
        (["run.zip"], r"archives \(.zip: 1\); unpack them"),
    ],
)
def test_files_that_people_take_for_clips_are_named_with_what_to_do(files, message):
    with pytest.raises(ValueError, match=message):
        from_folder(files)
    for path in ("run/v0", *(files if "img" not in files[0] else ())):  # A row can name a frame as an image.
        with pytest.raises(ValueError, match=message):
            build_manifest(parse_table(f"path,split,label\n{path},train,x\n", what="x.csv"), files=files)


def test_a_table_may_name_images():
    table, report = build_manifest(
        parse_table("path,split,label,title\na.jpg,train,x,hi\nb.PNG,val,y,\n", what="x.csv"),
        files=["a.jpg", "b.PNG", "c.webp", "a.txt"],
    )
    assert table["uri"].to_pylist() == ["a.jpg", "b.PNG"]
    assert table["title"].to_pylist() == ["hi", None]
    assert (report.ignored, report.other_files) == (("c.webp",), {".txt": 1})


def test_folders_of_features_are_classes_too():
    assert from_folder(["dog/a.npy", "cat/b.NPZ", "x.txt"]).table["name"].to_pylist() == ["cat/b.NPZ", "dog/a.npy"]


def test_a_name_without_its_zeros_is_a_hint():
    with pytest.raises(ValueError, match=r"looked for 7; there is a/0007.mp4"):
        build_manifest(parse_table("path,split,label\n7,train,x\n", what="x.csv"), files=["a/0007.mp4", "a/0017.mp4"])


def test_the_report_file_is_complete(tmp_path):
    text = "path,split,label,end\na.mp4,train,x,0.5\nb.mp4,train,x,\n" + "".join(f"n{i},val,y,\n" for i in range(30))
    _, report = build_manifest(parse_table(text, what="x.csv"), files=["a.mp4", "b.mp4", "c.mp4"], window_s=1.0)
    out = report_path(str(tmp_path / "clips.parquet"))
    write_report(report, out)
    written = json.loads((tmp_path / "clips.report.json").read_text())
    assert (written["annotated"], written["found"], written["missing_clips"], len(written["missing"])) == (
        32,
        2,
        30,
        30,
    )
    assert (written["short"], written["ignored"]) == (["a.mp4@-500"], ["c.mp4"])
    assert written["histogram"] == {"label": {"train": {"x": 2}}}
    assert "missing: ... and 10 more" in report.lines()


def test_audio_beside_a_video_of_the_same_name_is_not_ambiguous():
    from gblend.pipelines.sources import vggsound

    annotations = vggsound.parse({"v.csv": "aaaaaaaaaaa,1,x,test\n"})
    table, report = build_manifest(annotations, files=["aaaaaaaaaaa_000001.mp4", "aaaaaaaaaaa_000001.wav"])
    assert table["uri"].to_pylist() == ["aaaaaaaaaaa_000001.mp4"]
    assert report.ambiguous == ()
