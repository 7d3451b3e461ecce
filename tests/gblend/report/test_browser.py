"""Opens the reports in headless Chromium and checks what a reader sees.

The tests use Debian's chromium and chromedriver through selenium. Browser and driver always have the same version, and
selenium is a plain Python package.
"""

import base64
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from gblend.report.search_page import write_search_page
from gblend.results.comparison import compare_runs
from gblend.runs.finished_runs import read_runs
from gblend.schemas.run import OUTPUTS_FILE
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from gblend.search.winner import select
from tests.gblend.report.test_run_report import SAMPLES, SUMMARY, write_comparison
from tests.gblend.report.test_trial_figures import trials
from tests.support.reports import write_report

BROWSER = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
DRIVER = shutil.which("chromedriver")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        BROWSER is None or DRIVER is None,
        reason="no chromium and chromedriver here; on Debian: apt-get install chromium chromium-driver",
    ),
]

PHONE, RELAY, PAPER = 390, 1280, 717
"""Widths in CSS pixels. That of paper is A4 without the margins of the browser."""

BOXES = """
return [...document.querySelectorAll(arguments[0])].map((svg) => {
  const drawn = [...svg.querySelectorAll("path, use, image, text")].map((each) => each.getBoundingClientRect());
  const box = svg.getBoundingClientRect();
  const seen = drawn.filter((each) => each.width + each.height > 0);
  return [svg.closest("section").id, box.width, box.height, seen.length];
});
"""

WIDER = """
const wide = (element) => element.getBoundingClientRect().right > document.documentElement.clientWidth + 1;
const inside = (element) => element.closest(".scroll") === null;
const found = [...document.querySelectorAll("body *")].filter((each) => wide(each) && inside(each));
return found.map((each) => each.outerHTML);
"""

CUT = """
const found = [...document.querySelectorAll(".scroll")].filter((each) => each.scrollWidth > each.clientWidth + 1);
return found.map((each) => [each.textContent.trim().slice(0, 40), each.scrollWidth, each.clientWidth]);
"""

COLOURS = """
const text = document.querySelector("section svg text");
return [getComputedStyle(document.body).backgroundColor, getComputedStyle(text).fill];
"""


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """A report with all sections, and the page of a search."""
    folder = tmp_path_factory.mktemp("pages")
    write_comparison(folder)
    rng = np.random.default_rng(0)
    for place in sorted((folder / "runs").iterdir()):
        heads = {"uni-rgb": ("rgb",), "uni-logmel": ("logmel",), "naive": ("fused",)}.get(
            place.name.rpartition("-")[0], ("rgb", "logmel", "fused")
        )
        outputs = HeadOutputs(
            heads=heads,
            log_probs=np.log(rng.dirichlet(np.ones(2), (len(heads), 40))).astype(np.float32),
            counted=np.ones((len(heads), 40), dtype=bool),
            labels=rng.integers(0, 2, 40),
            positions=np.arange(40),
        )
        save_outputs(f"{place}/{OUTPUTS_FILE}", {"": {"test": outputs}})
    search = write_search_page(
        trials(),
        out=str(folder / "search.html"),
        title="Search",
        selection=select(trials(), None, starts_from_recipe=False),
        final=None,
        best_run=None,
        shares={"method": 0.7},
        why_no_shares="",
        config={"seed": 0},
        command="gblend tune small-cpu",
    )
    report = write_report(
        compare_runs(read_runs(str(folder))),
        out=str(folder / "report.html"),
        title="Study",
        samples=SAMPLES,
        dataset_summary=SUMMARY,
        command="gblend compare small-cpu",
    )
    return {"report": Path(report), "search": Path(search)}


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    """One Chromium for all tests of this file."""
    webdriver = pytest.importorskip("selenium.webdriver", reason="the browser tests need selenium (extra `test`)")
    common = pytest.importorskip("selenium.common")
    options = webdriver.ChromeOptions()
    options.binary_location = BROWSER
    # No sandbox: containers run tests as root, and the pages are ours. Their /dev/shm is often too small.
    arguments = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run"]
    # The pages are files. Without these, Chromium looks up hosts of its own when it starts.
    arguments += ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]
    arguments.append("--host-resolver-rules=MAP * ~NOTFOUND")
    for argument in arguments:
        options.add_argument(argument)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    try:
        driver = webdriver.Chrome(options=options, service=webdriver.ChromeService(DRIVER))
    except common.WebDriverException as error:
        pytest.skip(f"{BROWSER} does not start here: {(error.msg or '').partition(chr(10))[0]}")
    try:
        yield driver
    finally:
        driver.quit()


def opened(browser: Any, page: Path, *, width: int = RELAY, scheme: str = "light") -> Any:
    screen = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width == PHONE}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
    features = [{"name": "prefers-color-scheme", "value": scheme}]
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"media": "screen", "features": features})
    browser.get(page.as_uri())
    end_s = time.monotonic() + 30
    while not browser.execute_script("return document.querySelector('th button') !== null"):
        assert time.monotonic() < end_s, "the page's script has not run"
        time.sleep(0.1)
    return browser


@pytest.mark.parametrize("name", ["report", "search"])
def test_the_console_is_empty_and_every_figure_is_drawn(pages, browser, name):
    opened(browser, pages[name])
    assert browser.get_log("browser") == []
    charts = browser.execute_script(BOXES, "section svg")
    assert all(width > 100 and height > 50 and drawn > 5 for _, width, height, drawn in charts)
    expected = {"accuracy", "losses", "epochs", "ogr", "weights", "classes", "confusion", "samples"}
    assert {section for section, *_ in charts} >= (
        expected if name == "report" else {"curves", "parallel", "importance", "cost"}
    )


@pytest.mark.parametrize("name", ["report", "search"])
def test_on_a_phone_only_tables_and_wide_figures_scroll_sideways(pages, browser, name):
    opened(browser, pages[name], width=PHONE)
    assert browser.execute_script("return document.documentElement.scrollWidth") <= PHONE
    assert browser.execute_script(WIDER) == []


@pytest.mark.parametrize("name", ["report", "search"])
@pytest.mark.parametrize(("width", "media"), [(RELAY, "screen"), (PAPER, "print")])
def test_no_column_of_a_table_is_cut_off_on_a_relay_or_on_paper(pages, browser, name, width, media):
    opened(browser, pages[name], width=width)
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"media": media})
    assert browser.execute_script(CUT) == []


def methods(browser: Any) -> list[str]:
    return [row.get_attribute("data-method") for row in browser.find_elements("css selector", "tr[data-method]")]


def test_a_click_on_a_column_title_sorts_the_table_and_the_next_one_reverses_the_order(pages, browser):
    opened(browser, pages["report"])
    header = browser.find_element("xpath", "//section[@id='methods']//th[normalize-space()='test accuracy']")
    header.find_element("tag name", "button").click()
    assert header.get_attribute("aria-sort") == "descending"
    best = ["equal", "offline", "uni:logmel", "naive", "uni:rgb"]  # 0.600, 0.560, 0.500, 0.460, 0.410
    assert methods(browser) == best
    header.find_element("tag name", "button").click()
    assert header.get_attribute("aria-sort") == "ascending"
    assert methods(browser) == best[::-1]


def test_the_keyboard_sorts_too_and_only_one_column_is_marked(pages, browser):
    opened(browser, pages["report"])
    first, second = browser.find_elements("css selector", "#methods thead tr:last-child th button")[:2]
    second.send_keys("\n")
    first.send_keys(" ")
    assert methods(browser) == sorted(methods(browser))
    marked = browser.find_elements("css selector", "#methods th[aria-sort]")
    assert [head.text.split()[0] for head in marked] == ["method"]


def test_a_dark_scheme_has_a_dark_page_and_light_text_in_figures(pages, browser):
    colours = {}
    for scheme in ("light", "dark"):
        opened(browser, pages["report"], scheme=scheme)
        colours[scheme] = browser.execute_script(COLOURS)
    brightness = {
        scheme: [sum(map(int, colour.strip("rgb()").split(","))) / 3 for colour in found]
        for scheme, found in colours.items()
    }
    assert brightness["light"][0] > 200 > brightness["light"][1] + 60
    assert brightness["dark"][0] < 60 < brightness["dark"][1] - 60


@pytest.mark.parametrize("width", [PHONE, RELAY])
def test_an_image_of_the_whole_page_has_its_width_and_is_not_blank(pages, browser, width, tmp_path):
    opened(browser, pages["report"], width=width)
    height = browser.execute_script("return document.documentElement.scrollHeight")
    clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 0.25}
    shot = browser.execute_cdp_cmd("Page.captureScreenshot", {"captureBeyondViewport": True, "clip": clip})
    still = tmp_path / f"report-{width}.png"
    still.write_bytes(base64.b64decode(shot["data"]))
    image = pytest.importorskip("PIL.Image").open(still)
    assert image.width == pytest.approx(width / 4, abs=1)
    strips = np.array_split(np.asarray(image.convert("L"), dtype=float), 12)
    assert all(strip.std() > 1 for strip in strips)
