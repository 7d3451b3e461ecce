"""Locations that are not what they seem: URLs with secrets, URLs that have become paths, and mounted buckets."""

import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import gblend
from gblend.storage.paths import absolute
from gblend.storage.urls import hide_signature, whole_link
from tests.support.paths import ROOT


@pytest.mark.parametrize(
    ("query", "shown"),
    [
        ("X-Amz-Date=1&X-Amz-Security-Token=a&X-Amz-Signature=b&versionId=3", "?versionId=3"),
        ("AWSAccessKeyId=a&Signature=b%3D&Expires=1", ""),
        ("X-Goog-Algorithm=a&x-goog-signature=b", ""),
        ("sp=r&se=2026-01-01T00:00:00Z&spr=https&sv=2024&sr=b&sig=a/b/", ""),
        ("Policy=a&Signature=b~_&Key-Pair-Id=c", ""),
        ("alt=media&token=a", "?alt=media"),
        ("id=3&dl=1", "?id=3&dl=1"),
    ],
)
@pytest.mark.guarantee("own-files")
def test_a_link_shows_no_signature_and_reaches_a_worker_whole(query, shown):
    url = pickle.loads(pickle.dumps(absolute(f"https://host/a.mp4?{query}")))
    assert (url, whole_link(url)) == (f"https://host/a.mp4{shown}", f"https://host/a.mp4?{query}")


@pytest.mark.parametrize("url", ["abfs://c/v?sv=1&sig=hidden", Path("https://h/a?sig=hidden"), Path("s3://a:hidden@b")])
def test_a_secret_that_cannot_be_used_is_refused_and_not_repeated(url):
    with pytest.raises(gblend.InputError) as caught:
        absolute(url)
    assert "hidden" not in str(caught.value)


@pytest.mark.parametrize("scheme", ["s3", "gs", "abfs", "https"])
def test_a_url_that_went_through_pathlib_is_refused(scheme, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    path = Path(f"{scheme}://work") / "data"
    for use in (
        lambda: gblend.preprocess("clips.parquet", videos="videos", out=path),
        lambda: gblend.fit("data", "small-cpu", out=path.resolve()),
        lambda: gblend.Manifest.from_folder(path),
        lambda: gblend.load_run(path),
    ):
        with pytest.raises(gblend.InputError, match=f"give the string '{scheme}://work/data'"):
            use()
    assert list(tmp_path.iterdir()) == []
    path.mkdir(parents=True)
    assert absolute(f"./{path}") == str(tmp_path / path)


WITHOUT_RENAMING = """
import errno, sys
from gblend.jobs.cli import main

def as_mountpoint(event, arguments):
    if event == "os.rename" and str(arguments[1]).startswith(sys.argv[1]):
        raise OSError(errno.ENOSYS, "Function not implemented")

sys.addaudithook(as_mountpoint)
main(["preprocess", "--manifest", "clips.parquet", "--videos", "videos", "--out", sys.argv[1] + "/data"])
main(["manifest", "folder", "--videos", "videos", "--out", sys.argv[1] + "/clips.parquet"])
"""


def test_a_mount_that_cannot_rename_is_refused_before_the_work(tmp_path):
    jobs = subprocess.run([sys.executable, "-c", WITHOUT_RENAMING, tmp_path], cwd=ROOT, capture_output=True, text=True)
    assert ["cannot rename" in line and "s3://" in line for line in jobs.stderr.splitlines()] == [True, True]
    assert list(tmp_path.iterdir()) == []


def test_a_key_tells_files_apart_unless_the_path_does_and_never_shows_a_secret():
    assert hide_signature("https://host/get.php?key=a%2Fb.mp4&sig=secret") == "https://host/get.php?key=a%2Fb.mp4"
    assert hide_signature("https://host/a.mp4?key=secret") == "https://host/a.mp4"
    assert hide_signature("https://host/get?id=7&api_key=secret") == "https://host/get?id=7"
    first, second = (hide_signature(f"https://host.com?key=secret{number}") for number in (1, 2))
    assert hide_signature(f"{first}") == first != second
    assert ("secret" in first, whole_link(first)) == (False, "https://host.com?key=secret1")
