"""Preprocessing of small videos in the test process."""

from collections.abc import Callable

import pytest

from tests.support.one_process import write_in_one_process
from tests.support.paths import SHARED
from tests.support.small_jobs import write_videos

ANNOTATIONS = SHARED / "fixtures" / "annotations"


@pytest.fixture
def one_process(monkeypatch):
    """Write the shards in this process, one after another."""
    write_in_one_process(monkeypatch)


@pytest.fixture(scope="session")
def videos(tmp_path_factory):
    """A folder of small videos. Tests that change one copy it."""
    root = tmp_path_factory.mktemp("videos")
    write_videos(root)
    return root


@pytest.fixture(scope="session")
def official() -> Callable[[str], str]:
    """Return a function that reads an excerpt of an official annotation file, which the repository lacks."""
    if not ANNOTATIONS.is_dir():
        pytest.skip(f"no annotation fixtures at {ANNOTATIONS}")
    return lambda name: (ANNOTATIONS / name).read_bytes().decode()
