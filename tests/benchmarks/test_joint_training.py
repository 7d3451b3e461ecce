"""The figure of joint training shows the differences that the manual states."""

import re

import pytest

from benchmarks.studies.joint_training import draw, read_results
from tests.support.paths import ROOT


def differences(page, row):
    """The pairs of a difference and its margin in the first row of that name."""
    lines = (ROOT / "docs" / page).read_text().splitlines()
    line = next(line for line in lines if line.startswith(f"| {row} |") and "±" in line)
    return [(float(mean.replace("−", "-")), float(margin)) for mean, margin in re.findall(r"(\S+) ± (\S+)", line)]


def test_the_intervals_of_the_figure_are_those_of_the_tables():
    keypad = differences("guides/keypad.md", "the demo")
    rows = ("`naive` minus the best modality", "`online` minus `equal`")
    for axes, generated, row in zip(draw(read_results()).axes, keypad, rows, strict=True):
        drawn = [bar[:, 0] for each in axes.containers for bar in each.lines[2][0].get_segments()]
        stated = [generated, *differences("results.md", row)]
        assert [tuple(ends) for ends in drawn] == [pytest.approx((mean - half, mean + half)) for mean, half in stated]
