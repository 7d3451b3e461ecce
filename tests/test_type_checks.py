"""The checks of annotations in the quick tests notice wrong items, and change nothing for the code under test."""

import os
import random

import pytest

from gblend.pipelines.annotations.audio_files import folders_near
from gblend.runs.identity.seen_clips import SeenClips
from tests.support.type_checks import is_in_sample

pytestmark = pytest.mark.skipif(os.environ.get("GBLEND_TYPE_CHECKS") == "0", reason="annotations are not checked")


def test_checks_leave_the_global_generator_alone() -> None:
    before = random.getstate()
    folders_near(["a.mp4", "b.mp4"])
    SeenClips(stores=["a", "b"])  # Its module has axes, so jaxtyping checks it.
    assert random.getstate() == before


def test_a_module_of_the_sample_is_checked() -> None:
    assert is_in_sample(folders_near.__module__)
    with pytest.raises(TypeError, match="violates type hint"):
        folders_near(7)


def test_a_wrong_item_is_noticed_also_after_the_first() -> None:
    def make_often() -> None:
        for _ in range(64):
            SeenClips(stores=["a", 1])

    with pytest.raises(TypeError):
        make_often()
