"""The figures and the page of a search."""

import math
import xml.etree.ElementTree as ET
from importlib import metadata

import pytest

from gblend.report.page import Figure
from gblend.report.search_page import write_search_page
from gblend.report.trial_figures import (
    cost_figure,
    curves_figure,
    importance_figure,
    methods_of,
    parallel_axes,
    parallel_figure,
)
from tests.gblend.search.test_trial_results import trial

RATE, SHARE, RULE = "optim.learning_rate", "blend.floor", "blend.shrinkage"


def texts(figure: Figure) -> str:
    (svg,) = figure.panels
    return " ".join(element.text or "" for element in ET.fromstring(svg).iter() if element.tag.endswith("text"))


def axis_of(values: list, name: str = RATE):
    points = [{} if value is None else {name: value} for value in values]
    (axis,) = parallel_axes([trial(number, 0.5, point=point) for number, point in enumerate(points)])
    return axis


def test_an_axis_of_many_numbers_is_logarithmic_if_they_span_more_than_a_decade():
    axis = axis_of([0.001, 0.01, 0.1, 0.002, 0.003, 0.004])
    expected = [math.log10(value / 0.001) / 2 for value in (0.001, 0.01, 0.1, 0.002, 0.003, 0.004)]
    assert [axis.heights[number] for number in range(6)] == pytest.approx(expected)
    assert axis.ticks == ((0.0, "0.001"), (1.0, "0.1"))


def test_an_axis_of_many_numbers_within_a_decade_is_linear():
    axis = axis_of([2.0, 4.0, 3.0, 2.5, 3.5, 3.75])
    assert [axis.heights[number] for number in range(6)] == pytest.approx([0.0, 1.0, 0.5, 0.25, 0.75, 0.875])


def test_few_numbers_and_words_are_equidistant():
    assert axis_of([0.25, 1.0, 0.5, None, 0.25]).heights == {0: 0.0, 1: 1.0, 2: 0.5, 4: 0.0}
    assert axis_of(["noise", "none", "all", None], RULE).heights == {0: 0.5, 1: 1.0, 2: 0.0}


def test_a_constant_setting_has_no_axis():
    assert parallel_axes([trial(number, 0.5, point={SHARE: 0.1}) for number in range(3)]) == []


def trials() -> list:
    points = [{"method": "online", SHARE: 0.0}, {"method": "tracked"}, {"method": "online", SHARE: 0.1}]
    return [
        trial(0, 0.5, 0.75, point=points[0]),
        trial(1, 0.25, state="stopped", point=points[1]),
        trial(2, 0.5, 0.9, point=points[2], cost=6.0),
        trial(3, state="failed", reason="CUDA out of memory", point=points[0]),
    ]


def test_the_cost_figure_numbers_only_the_trials_on_the_pareto_front():
    more = [*trials(), trial(4, 0.6, 0.7, cost=9.0)]
    text = texts(cost_figure(more, "accuracy", methods_of(more)))
    assert {"0", "2"} <= set(text.split())
    assert "4" not in text.split()


def test_an_empty_figure_has_a_reason():
    failed = [trials()[3]]
    assert curves_figure(failed, "accuracy", ("online",)).missing == "No trial has come to the end of an epoch."
    assert parallel_figure(failed, ("online",)).missing == "Parallel coordinates need two trials that differ."
    assert cost_figure(failed, "accuracy", ("online",)).missing == "No trial was finished."
    assert importance_figure({}, "too few").missing == "too few"


def test_a_note_explains_lines_below_an_axis():
    figure = parallel_figure(trials(), ("online",))
    assert figure.note == "If a line passes below an axis, the trial did not draw that setting."
    assert "0.900" in texts(figure)


def test_the_page_of_a_search_without_a_winner_shows_every_trial_and_why_it_failed(tmp_path):
    given = [trial(0, state="failed", reason="CUDA <out> of memory"), trial(1, 0.25, state="stopped")]
    out = write_search_page(
        given,
        out=str(tmp_path / "report.html"),
        title="Search",
        selection=None,
        final=None,
        best_run=None,
        shares={},
        why_no_shares="It needs 6.",
        config={"epochs": 2, "final_seeds": (4, 5)},
        command="gblend tune",
    )
    page = (tmp_path / "report.html").read_text()
    assert out == str(tmp_path / "report.html")
    assert "No trial was finished." in page
    assert "CUDA &lt;out&gt; of memory" in page
    assert all(f'data-trial="{number}"' in page for number in (0, 1))
    assert "It needs 6." in page
    assert "<dt>final_seeds</dt><dd>[4, 5]</dd>" in page
    assert f"torch {metadata.version('torch')}" in page


def test_of_tied_trials_the_winner_has_the_strong_line_and_the_axis_has_a_length():
    tied = [trial(number, 0.75, point={RATE: rate}) for number, rate in enumerate((0.1, 0.2))]
    first, second = (parallel_figure(tied, methods_of(tied), winner) for winner in tied)
    assert first.panels != second.panels
    assert "0.740 0.750" in texts(first)
