"""A local pattern matches the files that Bash matches."""

import os
import subprocess

import pytest
from hypothesis import example, given, strategies as st

from gblend.storage.patterns import expand_pattern
from tests.support.cases import examples


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    if subprocess.run(["bash", "-c", "((BASH_VERSINFO >= 5))"], check=False).returncode:
        pytest.skip("needs Bash 5")
    base = tmp_path_factory.mktemp("patterns")
    for folder in ("root", "root/a", "root/a/b", "root/.hidden", "disk", "disk/b"):
        (base / folder).mkdir()
        for name in ("x.csv", ".y.csv"):
            (base / folder / name).touch()
    (base / "root/link").symlink_to("../disk")
    (base / "root/a/loop").symlink_to("..")
    return base / "root"


@examples(40)
@given(
    folders=st.lists(st.sampled_from(["*", "**", "?", "[^a]*", "[al]*", ".h*", "link", "b"]), max_size=3, unique=True),
    name=st.sampled_from(["x.csv", "*.csv", ".*.csv"]),
)
@example(folders=["*"], name="x.csv")
@example(folders=["**"], name="*.csv")
def test_a_pattern_matches_what_bash_matches(root, folders, name):
    pattern = os.path.join(root, *folders, name)
    listed = subprocess.check_output(["bash", "-O", "globstar", "-c", f"printf '%s\\n' {pattern}"], text=True)
    assert expand_pattern(pattern) == sorted(set(listed.splitlines()))
