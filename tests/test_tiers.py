"""Every test is in exactly one of the Makefile's tiers, and something runs each tier."""

import itertools
import re

import pytest
import yaml

from tests.support.paths import ROOT

MARKS = ("slow", "release", "guarantee")
TIERS = dict(re.findall(r"^(test-\w+): venv\n\t.* -m '(.*?)'", (ROOT / "Makefile").read_text(), flags=re.MULTILINE))


@pytest.mark.parametrize(MARKS, list(itertools.product([False, True], repeat=3)))
def test_any_marks_select_one_tier(slow, release, guarantee):
    marks = {"slow": slow, "release": release, "guarantee": guarantee}
    expected = "quick" if guarantee else "release" if release else "slow" if slow else "quick"
    assert [tier for tier, expression in TIERS.items() if eval(expression, marks)] == [f"test-{expected}"]


def test_no_property_waits_for_a_release():
    assert not [file.name for file in (ROOT / "tests/properties").glob("*.py") if "mark.release" in file.read_text()]


def test_the_release_tier_runs_on_a_schedule_and_after_changes_of_files_that_exist():
    workflow = yaml.safe_load((ROOT / ".github/workflows/test-release.yml").read_text())
    triggers = workflow[True]  # YAML reads the key `on` as true.
    assert triggers["schedule"]
    assert triggers["push"]["paths"] == triggers["pull_request"]["paths"]
    assert [pattern for pattern in triggers["push"]["paths"] if not any(ROOT.glob(pattern))] == []
