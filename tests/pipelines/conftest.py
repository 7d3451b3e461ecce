"""Preprocessing of small videos in the test process."""

from collections.abc import Callable

import pytest

from tests.support.paths import SHARED
from tests.support.small_jobs import write_videos

ANNOTATIONS = SHARED / "fixtures" / "annotations"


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
