"""The report on a single run."""

import re
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from tests.gblend.report.test_run_report import Page
from tests.support.tiny_search import CONFIG, write_data

pytestmark = [pytest.mark.report, pytest.mark.in_process]


@pytest.fixture(scope="module")
def run(tmp_path_factory) -> gb.Run:
    folder = tmp_path_factory.mktemp("overview")
    return gb.fit(write_data(folder / "data"), CONFIG, out=folder / "run", method="uncertainty")


def test_it_begins_with_scores_curves_weights_and_mistakes_and_its_menu_has_every_section(run):
    text = Path(run.path, "report.html").read_text()
    page = Page(text)
    assert [*page.sections][:5] == ["scores", "losses", "weights", "mistakes", "confusion"]
    assert (page.svgs["losses"], page.svgs["weights"]) == (2, 1)
    assert re.findall(r'href="#(.*?)"', re.search(r"<nav.*</nav>", text, flags=re.DOTALL)[0]) == [*page.sections]
    assert f"{run.scores['test']:.3f}" in page.sections["scores"]
    assert "borrowed" not in text


def test_its_mistakes_are_the_wrong_test_clips_from_the_least_probable_label_on(run):
    stored = np.load(f"{run.path}/predictions.npz")
    log_probs, labels = stored["test.log_probs"][-1], stored["test.labels"]
    order = np.argsort(log_probs[np.arange(len(labels)), labels])
    wrong = [f"test{at}" for at in order if log_probs[at].argmax() != labels[at]]
    section = Page(Path(run.path, "report.html").read_text()).sections["mistakes"]
    assert wrong
    assert re.findall(r"test\d", section) == wrong
    assert f"{len(wrong)} of 6 test clips" in section
