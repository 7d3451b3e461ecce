import math
import re
import xml.etree.ElementTree as ET

import numpy as np
import pytest

from gblend.report.figures import loss_figure, weights_figure
from gblend.report.ogr_figure import ogr_figure, plane_limits
from gblend.report.page import HEAD_COLORS, head_colors, panel
from gblend.report.score_figures import accuracy_figure
from gblend.results.comparison_table import comparison_table
from gblend.results.method_runs import estimated_super_epochs
from gblend.results.text_format import ogr_text
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.run import EpochRecord
from tests.support.synthetic import estimate, history, result, score

HEADS = ("rgb", "flow", "fused")


def make_run(method: str, seed: int = 0, *, heads=HEADS, estimates=(), records: tuple[EpochRecord, ...] | None = None):
    records = history(heads, {}, seed=seed) if records is None else records
    run = result(method, seed, dict.fromkeys(heads, 0.5))
    return FinishedRun(name=f"{method}-{seed}", config={}, result=run, history=records, estimates=tuple(estimates))


def offline(seed: int = 0, o=(0.2, 0.6, 0.4), g=(0.4, 0.4, 0.5), w=(0.6, 0.1, 0.3), **kwargs) -> FinishedRun:
    return make_run("offline", seed, estimates=[estimate(HEADS, o, g, w, **kwargs)])


def texts(svg: str) -> list[str]:
    return [element.text or "" for element in ET.fromstring(svg).iter() if element.tag.endswith("text")]


def every_figure(runs: list[FinishedRun]):
    table = comparison_table([run.result for run in runs])
    return [accuracy_figure(table), loss_figure(runs), ogr_figure(runs), weights_figure(runs)]


def test_panels_are_whole_svg_that_asks_nothing_of_the_network_and_share_no_id():
    online = make_run(
        "online", estimates=[estimate(HEADS, (0.1,) * 3, (0.2,) * 3, (0.2, 0.2, 0.6), epoch=e) for e in (0, 6)]
    )
    panels = [svg for figure in every_figure([offline(), online]) for svg in figure.panels]
    assert len(panels) == 2 + 2 + 4 + 2
    ids = [name for svg in panels for name in re.findall(r'\bid="([^"]*)"', svg)]
    assert len(ids) == len(set(ids))
    for svg in panels:
        ET.fromstring(svg)
        assert "http" not in svg
        used = re.findall(r'(?:href="|url\()#([^")]*)', svg)
        assert set(used) <= set(ids)


def test_heads_keep_their_colour_variable_in_every_figure_and_none_is_left_as_a_placeholder():
    for figure in every_figure([offline(0), offline(1)]):
        joined = "".join(figure.panels)
        assert "#0101" not in joined
        assert "#0102" not in joined
        for index, head in enumerate(HEADS):
            assert f"var(--head-{index}, {HEAD_COLORS[head][0]})" in joined


def test_head_colours_are_distinct_and_readable_on_their_page():
    def luminance(color: str) -> float:
        parts = [int(color[i : i + 2], 16) / 255 for i in (1, 3, 5)]
        linear = [p / 12.92 if p <= 0.04045 else ((p + 0.055) / 1.055) ** 2.4 for p in parts]
        return float(np.dot(linear, (0.2126, 0.7152, 0.0722)))

    colors = head_colors(("rgb", "flow", "logmel", "touch", "depth", "imu", "fused"))
    assert len(set(colors.values())) == 7
    for light, dark in colors.values():
        assert 1.05 / (luminance(light) + 0.05) >= 3
        assert (luminance(dark) + 0.05) / (luminance("#16181b") + 0.05) >= 3


def test_loss_figure_has_a_panel_per_method_on_one_scale():
    figure = loss_figure([make_run("uni:rgb", heads=("rgb",)), make_run("naive", heads=("fused",)), make_run("equal")])
    assert [next(t for t in texts(p) if t in ("uni:rgb", "naive", "equal")) for p in figure.panels] == [
        "uni:rgb",
        "naive",
        "equal",
    ]
    scales = [[t for t in texts(p) if re.fullmatch(r"\d\.\d\d", t)] for p in figure.panels]
    assert scales[0] == scales[1] == scales[2]


def test_training_is_dashed_held_out_solid_and_single_seeds_faint():
    (one,) = loss_figure([make_run("naive", heads=("fused",))]).panels
    (two,) = loss_figure([make_run("naive", s, heads=("fused",)) for s in (0, 1)]).panels
    assert one.count("stroke-dasharray") == 1
    assert "stroke-opacity: 0.3" not in one
    assert two.count("stroke-dasharray") == 3
    assert two.count("stroke-opacity: 0.3") == 4


def test_a_diverging_head_is_cut_and_the_figure_says_so():
    records = history(("fused",), {})
    wild = EpochRecord(
        epoch=13,
        train={"fused": score(0.1, 0.1)},
        heldout={"fused": score(0.1, 99.0)},
        weights={},
        learning_rate=0.01,
    )
    assert "cut" in loss_figure([make_run("naive", heads=("fused",), records=(*records, wild))]).note
    assert loss_figure([make_run("naive", heads=("fused",))]).note == ""


def test_offline_ogr_bars_are_labelled_with_the_ratio_of_the_means():
    runs = [offline(0, o=(0.2, 0.6, 0.4), g=(0.4, 0.4, 0.5)), offline(1, o=(0.4, 0.6, 0.4), g=(0.2, 0.4, 0.5))]
    bars, _ = ogr_figure(runs).panels
    assert {"1.0", "1.5", "0.80"} <= set(texts(bars))  # 0.3 / 0.3, 0.6 / 0.4, 0.4 / 0.5
    assert estimated_super_epochs(runs)[0].heads[0].seed_ogr == pytest.approx((0.5, 2.0))


def test_the_plane_has_every_estimate_with_its_errors_and_lines_of_equal_ogr():
    steps = [((0.2, 0.6, 0.4), 0), ((0.1, 0.1, 0.3), 6)]
    made = [estimate(HEADS, o, (0.4, 0.4, 0.5), (0.3, 0.3, 0.4), epoch=epoch) for o, epoch in steps]
    _, plane = ogr_figure([make_run("online", 0, estimates=made)]).panels
    assert {"OGR 1", "0.5", "online: O against G"} <= set(texts(plane))
    assert plane.count('id="og0-LineCollection') == 12  # three heads, two estimates, an error each of G and O
    (left, right), (low, top) = plane_limits(estimated_super_epochs([make_run("online", 0, estimates=made)])[0].heads)
    assert left < 0 < 0.5 + 0.04 < right
    assert low < 0 < 0.6 + 0.03 < top


@pytest.mark.parametrize(
    ("o", "g", "label"),
    [
        ((0.2, 0.6, 0.4), (0.0, 0.4, 0.5), "∞"),
        ((0.0, 0.6, 0.4), (0.0, 0.4, 0.5), "n/a"),
        ((math.nan, 0.6, 0.4), (0.4, 0.4, 0.5), "n/a"),
        ((40.0, 0.6, 0.4), (0.4, 0.4, 0.5), "100"),
    ],
)
def test_ogr_that_is_infinite_missing_or_huge_is_written_out(o, g, label):
    figure = ogr_figure([offline(o=o, g=g)])
    assert label in texts(figure.panels[0])
    assert bool(figure.note) == (label in ("∞", "100"))


def test_all_ogr_missing_still_draws():
    nothing = (math.nan,) * 3
    assert len(ogr_figure([offline(o=nothing, g=nothing, w=(1 / 3,) * 3)]).panels) == 2


def test_weights_are_stacked_per_super_epoch_with_the_means_written_in():
    steps = [((0.5, 0.2, 0.3), 0), ((0.1, 0.1, 0.8), 6)]
    runs = [
        make_run("online", s, estimates=[estimate(HEADS, (0.1,) * 3, (0.2,) * 3, w, epoch=e) for w, e in steps])
        for s in (0, 1)
    ]
    (svg,) = weights_figure(runs).panels
    assert {"0.50", "0.20", "0.30", "0.10", "0.80"} <= set(texts(svg))
    assert [(step.epoch, step.end_epoch) for step in estimated_super_epochs(runs)] == [(0, 6), (6, 12)]


def test_a_figure_with_nothing_to_show_says_why():
    naive = make_run("naive", heads=("fused",), records=())
    assert "recorded its losses" in loss_figure([naive]).missing
    assert "estimated loss weights" in ogr_figure([naive]).missing
    assert "estimated loss weights" in weights_figure([naive]).missing
    assert not any(figure.panels for figure in (loss_figure([naive]), ogr_figure([naive]), weights_figure([naive])))


def test_one_run_alone_has_an_accuracy_figure():
    table = comparison_table([result("naive", 0, {"fused": 0.25})])
    (svg,) = accuracy_figure(table).panels
    assert {"naive", "0.250"} <= set(texts(svg))


def test_the_accuracy_axis_ends_where_accuracy_does():
    table = comparison_table([result("naive", seed, {"fused": value}) for seed, value in enumerate((0.5, 1.0))])
    (svg,) = accuracy_figure(table).panels
    ticks = [float(text) for text in texts(svg) if re.fullmatch(r"\d?\.\d\d", text)]
    assert max(ticks) <= 1.0


@pytest.mark.parametrize(("value", "text"), [(0.994, "0.99"), (0.999, "1.0"), (9.99, "10"), (1234.0, "1234")])
def test_ogr_text_rounds_before_it_chooses_digits(value, text):
    assert ogr_text(value) == text


def test_a_label_with_markup_stays_text():
    with panel("a", 'x < y & "z"', heads=(), size_px=(100, 100)) as drawn:
        drawn.axes.set_title("a < b")
    assert ET.fromstring(drawn.svg).get("aria-label") == 'x < y & "z"'
