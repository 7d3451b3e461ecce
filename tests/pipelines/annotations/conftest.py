"""Excerpts of official annotation files. They are not part of the repository; tests that need them are skipped."""

from collections.abc import Callable

import pytest

from tests.support.paths import SHARED

ANNOTATIONS = SHARED / "fixtures" / "annotations"


@pytest.fixture(scope="session")
def official() -> Callable[[str], str]:
    """Return a function that reads an official file, given its path."""
    if not ANNOTATIONS.is_dir():
        pytest.skip(f"no annotation fixtures at {ANNOTATIONS}")
    return lambda name: (ANNOTATIONS / name).read_bytes().decode()
