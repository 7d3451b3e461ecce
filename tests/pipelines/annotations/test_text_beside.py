from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.annotations.text_beside import MAX_BYTES, add_texts_beside, read_text_beside
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot

SUBTITLES = "1\n00:00:01,000 --> 00:00:02,000\n<i>hello</i>\n\n2\n00:00:03,000 --> 00:00:04,000\nyou\n"


def test_texts_and_subtitles_are_read_and_others_are_named(tmp_path):
    texts = {
        "a.txt": "\ufeffGr\u00fc\u00dfe\n".encode(),
        "b.srt": SUBTITLES.encode(),
        "c.txt": b" \n",
        "d.txt": "\u00fc".encode("latin-1"),
        "e.txt": b"x" * (MAX_BYTES + 1),
    }
    root = tmp_path / "videos"
    for folder in ("x", "y"):
        (root / folder).mkdir(parents=True)
        for name in "abcdef":
            (root / folder / f"{name}.mp4").touch()
    for name, data in texts.items():
        (root / "x" / name).write_bytes(data)
    (tmp_path / "outside.txt").write_text("secret")
    (root / "y" / "a.txt").symlink_to(tmp_path / "outside.txt")
    files = list_root(MediaRoot(url=str(root))).files
    made = add_texts_beside(from_folder(files), MediaRoot(url=str(root)), files=files)
    found = dict(zip(made.table["name"].to_pylist(), made.table["own.text"].to_pylist(), strict=True))
    assert {name: text for name, text in found.items() if text} == {
        "x/a.mp4": "Gr\u00fc\u00dfe",
        "x/b.mp4": "hello you",
    }
    assert made.notes[-2].startswith("3 clips have a text beside them")
    assert made.notes[-1].startswith("3 texts are left out, such as x/d.txt")
    assert [read_text_beside(MediaRoot(url=str(root)).entry(f"x/{name}.mp4")) for name in "abf"] == [
        "Gr\u00fc\u00dfe",
        "hello you",
        None,
    ]


def test_labels_of_audacity_are_no_text(tmp_path):
    (tmp_path / "a.txt").write_text("0.5\t1.5\tdog\n")
    assert read_text_beside(MediaRoot(url=str(tmp_path)).entry("a.jpg")) is None


def test_without_texts_there_is_no_column(tmp_path):
    annotations = from_folder(["x/a.mp4", "y/b.mp4"])
    assert (
        add_texts_beside(annotations, MediaRoot(url=str(tmp_path)), files=annotations.table["name"].combine_chunks())
        is annotations
    )
