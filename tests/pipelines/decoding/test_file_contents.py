"""A file that is no video is named for what it is."""

import gzip

import pytest

from gblend.pipelines.decoding.errors import UnreadableError
from gblend.pipelines.decoding.file_contents import describe_file
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.pipelines.media.local_files import resolve
from tests.support.media import write_video

POINTER = b"version https://git-lfs.github.com/spec/v1\noid sha256:" + b"ab" * 32 + b"\nsize 812345\n"
PAGES = {
    "doctype": b"\n<!DOCTYPE html>\n<html><head><title>Sign in</title>",
    "comment": b"<!-- saved --><HTML>",
    "xhtml": b'<?xml version="1.0"?>\n<!DOCTYPE html PUBLIC "-//W3C//DTD XHTML 1.0 Strict//EN">',
    "utf-16": "<html>Connexion</html>".encode("utf-16"),
}


@pytest.mark.parametrize("name", ["video.mp4", "video.avi", "video.ts", "video.mp3", "video.mpg", "video.mxf", "video"])
@pytest.mark.parametrize(
    ("contents", "meaning"),
    [
        (b"", r"empty \(0 bytes\)"),
        (b"\0" * 9000, "zero bytes"),
        (POINTER, "git-lfs pointer.*git lfs pull"),
        (b"/annex/objects/SHA256E-s812345--ab.mp4\n", "git-annex pointer.*git annex get"),
        *((page, "a web page") for page in PAGES.values()),
        (
            b"<?xml version='1.0'?>\n<Error><Code>AccessDenied</Code></Error>",
            "error message of the server.*AccessDenied",
        ),
        (b'{"message": "Not Found"}', "text.*Not Found"),
        (gzip.compress(b"video" * 1000, mtime=0), "compressed by gzip"),
    ],
)
def test_what_downloads_leave_is_named(tmp_path, name, contents, meaning):
    (tmp_path / name).write_bytes(contents)
    with pytest.raises(UnreadableError, match=meaning) as caught:
        MediaFile(str(tmp_path / name), media=("video", "audio"))
    assert "\n" not in str(caught.value)


def test_an_interrupted_recording_is_named(tmp_path):
    video = write_video(tmp_path / "video.mp4", range(10))
    video.write_bytes(video.read_bytes()[:-900])
    with pytest.raises(UnreadableError, match="MP4 file whose index is missing"):
        MediaFile(str(video), media=("video", "audio"))


def test_damaged_binary_data_has_no_name(tmp_path):
    (tmp_path / "video.mkv").write_bytes(bytes(range(128, 256)) * 20)
    assert describe_file(str(tmp_path / "video.mkv")) is None


def test_a_link_of_git_annex_without_its_content_is_named(tmp_path):
    (tmp_path / "video.mp4").symlink_to(".git/annex/objects/XX/YY/SHA256E-s1--ab.mp4/SHA256E-s1--ab.mp4")
    with pytest.raises(Exception, match="git annex get"):
        resolve(str(tmp_path), "video.mp4")
