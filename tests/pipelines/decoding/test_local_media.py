"""Where a media file of a manifest is found: below its root, on a disk or on S3, and never outside of it."""

import os
from contextlib import contextmanager

import pytest

from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.pipelines.decoding.errors import (
    MissingFileError,
    NotAFileError,
    OutsideRootError,
    TooLargeError,
    UnavailableError,
    UnreadableError,
)
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.local_files import resolve
from gblend.pipelines.media.root import MediaRoot
from gblend.storage.scratch import process_scratch
from tests.support.media import steady, write_media
from tests.support.s3_objects import put


@pytest.mark.parametrize("uri", ["../secret.mp4", "a/../../secret.mp4", "{out}/secret.mp4", "a\\..\\b.mp4", "x\0.mp4"])
@pytest.mark.guarantee("hostile-input")
def test_a_path_that_leaves_the_root_is_refused(tmp_path, uri):
    (tmp_path / "root").mkdir()
    (tmp_path / "secret.mp4").write_bytes(b"x")
    with pytest.raises(OutsideRootError):
        resolve(str(tmp_path / "root"), uri.replace("{out}", str(tmp_path)))


def test_a_link_out_of_the_root_is_refused_and_one_inside_is_followed(tmp_path):
    root = tmp_path / "root"
    inside = write_media(root / "v.mkv", pts_s=steady(0.2))
    outside = write_media(tmp_path / "secret.mkv", pts_s=steady(0.2))
    (root / "out.mkv").symlink_to(outside)
    (root / "in.mkv").symlink_to(inside)
    assert resolve(str(root), "in.mkv") == str(inside.resolve())
    with pytest.raises(OutsideRootError, match="link"):
        resolve(str(root), "out.mkv")


def test_what_is_not_a_regular_file_is_never_opened(tmp_path):
    os.mkfifo(tmp_path / "pipe.mp4")
    (tmp_path / "folder.mp4").mkdir()
    for name in ("pipe.mp4", "folder.mp4"):
        with pytest.raises(NotAFileError):
            resolve(str(tmp_path), name)
    with pytest.raises(MissingFileError, match=r"nothing\.mp4"):
        resolve(str(tmp_path), "nothing.mp4")


def test_a_path_at_which_no_file_can_exist_is_missing(tmp_path):
    (tmp_path / "file.mp4").write_bytes(b"x")
    for uri in ("a" * 300 + ".mp4", "file.mp4/b.mp4"):
        with pytest.raises(MissingFileError):
            resolve(str(tmp_path), uri)


@contextmanager
def unprivileged():
    """As an ordinary user, whom permissions concern."""
    root = os.geteuid() == 0
    if root:
        os.seteuid(65534)
    try:
        yield
    finally:
        if root:
            os.seteuid(0)


def test_a_folder_without_permission_is_unavailable_not_missing(tmp_path):
    (tmp_path / "closed").mkdir()
    (tmp_path / "closed" / "a.mp4").write_bytes(b"1")
    (tmp_path / "closed").chmod(0)
    try:
        with (
            unprivileged(),
            pytest.raises(UnavailableError, match=r"'closed/a\.mp4' cannot be read: Permission denied") as raised,
            MediaRoot(url=str(tmp_path)).entry("closed/a.mp4").on_disk(),
        ):
            pass
    finally:
        (tmp_path / "closed").chmod(0o700)
    assert ClipFailure.from_error(raised.value).reason == "unavailable"


@pytest.mark.parametrize(
    "name", ["a b#c?d%20+é&=.mp4", "-x.mp4", "quote'\"[1]*.mp4", "./dot.mp4", "a//b.mp4", "日本/犬.mp4", "x@y:z.mp4"]
)
def test_any_name_of_an_object_is_fetched_as_it_is(s3_client, s3_bucket, name):
    put(s3_client, s3_bucket, f"videos/{name}", b"media of " + name.encode())
    with MediaRoot(url=f"s3://{s3_bucket}/videos").entry(name).on_disk() as path, open(path, "rb") as file:
        assert file.read() == b"media of " + name.encode()
    assert not os.path.exists(path)
    assert list_root(MediaRoot(url=f"s3://{s3_bucket}/videos")).files.to_pylist() == [name]


def test_a_download_is_one_look_and_one_request_into_the_scratch_directory(s3_server, s3_client, s3_bucket):
    put(s3_client, s3_bucket, "v/a.mp4", b"m" * 3_000_000)
    before = len(s3_server.requests())
    with MediaRoot(url=f"s3://{s3_bucket}/v").entry("a.mp4").on_disk(max_bytes=3_000_000) as path:
        assert path.startswith(process_scratch())
        assert os.path.getsize(path) == 3_000_000
    assert s3_server.requests()[before:] == [f"HEAD /{s3_bucket}/v/a.mp4", f"GET /{s3_bucket}/v/a.mp4"]
    assert not os.path.exists(os.path.dirname(path))


def test_an_object_that_is_too_large_is_refused_before_a_byte_of_it_is_fetched(s3_server, s3_client, s3_bucket):
    put(s3_client, s3_bucket, "v/a.mp4", b"m" * 1001)
    before = len(s3_server.requests())
    with (
        pytest.raises(TooLargeError, match=r"'a\.mp4' has 1,001 bytes, allowed are 1,000"),
        MediaRoot(url=f"s3://{s3_bucket}/v").entry("a.mp4").on_disk(max_bytes=1000),
    ):
        pass
    assert s3_server.requests()[before:] == [f"HEAD /{s3_bucket}/v/a.mp4"]


@pytest.mark.parametrize(
    ("uri", "error"),
    [
        ("gone.mp4", MissingFileError),
        ("folder", NotAFileError),
        ("folder/", UnreadableError),
        ("", NotAFileError),
        ("folder/../../secret", OutsideRootError),
        ("/secret", OutsideRootError),
        ("folder/a.mp4?versionId=null", OutsideRootError),
    ],
)
def test_what_is_no_file_below_the_root_is_a_reason(s3_client, s3_bucket, uri, error):
    put(s3_client, s3_bucket, "v/folder/a.mp4", b"1")
    with pytest.raises(error), MediaRoot(url=f"s3://{s3_bucket}/v").entry(uri).on_disk():
        pass
