"""The commands of the README exist. tests/jobs/test_auto.py runs its Python example."""

import re
import subprocess

import pytest

from gblend.jobs.cli import JOBS
from tests.support.paths import ROOT

README = (ROOT / "README.md").read_text()


def test_every_job_the_readme_runs_exists():
    named = set(re.findall(r"python -m jobs\.([a-z]+)|^gblend ([a-z]+) ", README, flags=re.MULTILINE))
    assert named
    assert {job for pair in named for job in pair if job} <= set(JOBS)


@pytest.mark.parametrize("name", ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "RELEASING.md"])
def test_links_lead_to_files_and_headings(name):
    """`make docs` checks only the links within the manual."""
    for path, anchor in re.findall(r"\]\((?!https?:)([^)#]+)#?([^)]*)\)", (ROOT / name).read_text()):
        assert (ROOT / path).exists(), path
        if anchor:
            headings = re.findall(r"^#+ (.*)", (ROOT / path).read_text(), flags=re.MULTILINE)
            assert anchor in {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}, anchor


def test_what_its_commands_write_is_not_offered_to_git():
    if not (ROOT / ".git").exists():
        pytest.skip("no git checkout")
    text = README + (ROOT / "docs" / "quickstart.md").read_text()
    named = re.findall(r"--(?:out|contact-sheet|videos) ([a-z][\w.-]*)(?=\s|$)", text, flags=re.MULTILINE)
    assert {"auto-out", "run", "data", "comparison", "clips.parquet", "sheet.png", "report.html", "videos"} <= set(
        named
    )
    ask = ["git", "-C", str(ROOT), "check-ignore", "--no-index", *named]
    assert subprocess.run(ask, capture_output=True, text=True, check=False).stdout.split() == named


def test_the_start_page_has_the_status_table_of_the_readme():
    (table,) = re.findall(r"## Status\n\n((?:\|.*\n)+)", README)
    assert table.replace("](docs/", "](") in (ROOT / "docs/index.md").read_text()
