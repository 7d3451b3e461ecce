import pytest

from gblend.pipelines.annotations.text_files import open_texts
from gblend.pipelines.annotations.user_table import from_csv
from gblend.pipelines.sources import vggsound

PLAIN = 'path,split,label\ncafé/a.mp4,train,"dog, big"\nb.mp4,val,naïve cat\n'


def read(folder, content, name="clips.csv"):
    (folder / name).write_bytes(content)
    annotations = from_csv(str(folder / name))
    return annotations.table.drop_columns("line").to_pylist(), annotations.tasks


@pytest.mark.parametrize(
    "encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"], ids=lambda name: f"as {name}"
)
def test_the_encodings_of_windows_and_spreadsheets_are_recognised(tmp_path, encoding):
    assert read(tmp_path, PLAIN.encode(encoding)) == read(tmp_path, PLAIN.encode())


@pytest.mark.parametrize(
    "saved",
    [
        PLAIN.replace("\n", "\r\n"),
        PLAIN.replace("\n", "\r"),
        PLAIN.replace('"dog, big"', "dog@ big").replace(",", ";").replace("@", ","),
        "sep=;\r\n" + PLAIN.replace('"dog, big"', "dog@ big").replace(",", ";").replace("@", ",").replace("\n", "\r\n"),
        PLAIN.replace('"dog, big"', "dog@ big").replace(",", "\t").replace("@", ","),
        PLAIN.replace('"dog, big"', "dog@ big").replace(",", "|").replace("@", ","),
        '"path","split","label"\n"café/a.mp4","train","dog, big"\n\n"b.mp4","val","naïve cat"\n"","",""\n',
        PLAIN.replace("\n", ",\n"),
    ],
    ids=["crlf", "cr", "semicolons", "sep line", "tabs", "bars", "quotes and empty rows", "a separator at the end"],
)
def test_other_separators_and_line_ends_read_alike(tmp_path, saved):
    assert read(tmp_path, saved.encode()) == read(tmp_path, PLAIN.encode())


def test_semicolons_in_quoted_labels_do_not_separate_cells():
    text = '---g-f_I2yQ,1,"a; b; c; d; e",test\n'
    assert vggsound.parse({"vggsound.csv": text}).tasks[0].classes == ("a; b; c; d; e",)


@pytest.mark.parametrize("encoding", ["cp1252", "cp1251", "mac_roman", "shift_jis"])
def test_a_legacy_code_page_is_refused_with_its_line_and_a_hint(tmp_path, encoding):
    word = {"cp1251": "кошка", "shift_jis": "猫の声"}.get(encoding, "café")
    rows = "".join(f"{i}.mp4,train,dog\n" for i in range(2000))
    with pytest.raises(ValueError, match=r"clips.csv, line 2002 is not UTF-8 text .*save the file as 'CSV UTF-8'"):
        read(tmp_path, f"path,split,label\n{rows}x.mp4,val,{word}\n".encode(encoding))


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "is empty; save or download it again"),
        (b"PK\x03\x04...", "is a spreadsheet or a ZIP archive.*save it as 'CSV UTF-8'"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1", "is an old Excel workbook"),
        (b"\x1f\x8b\x08", "is a compressed file; unpack it first"),
        (b"PAR1\x15\x04", "is not a whole table"),
        (b"<!DOCTYPE html><html>", "is a web page"),
        (b"version https://git-lfs.github.com/spec/v1\noid sha256:0\n", "is a Git LFS pointer.*git lfs pull"),
        (b"{\\rtf1\\ansi", "is a formatted document; save it as plain text"),
        ("path,split,label\na.mp4,train,x".encode("utf-16")[:-1], "is damaged after line 1"),
    ],
)
def test_a_file_that_is_no_text_is_named_for_what_it_is(tmp_path, content, message):
    with pytest.raises(ValueError, match=message):
        read(tmp_path, content)


def test_an_annotation_file_given_twice_is_an_error():
    with pytest.raises(ValueError, match=r"the annotation file a.csv is given twice"), open_texts(["a.csv", "a.csv"]):
        pass
