"""The commands of the README exist. tests/jobs/test_auto.py runs its Python example."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from gblend.jobs.cli import JOBS
from tests.support.paths import ROOT

README = (ROOT / "README.md").read_text()


def test_every_job_the_readme_runs_exists():
    named = set(re.findall(r"python -m jobs\.([a-z]+)|^gblend ([a-z]+) ", README, flags=re.MULTILINE))
    assert named
    assert {job for pair in named for job in pair if job} <= set(JOBS)


@pytest.mark.parametrize("name", ["README.md", "CHANGELOG.md", "CONTRIBUTING.md"])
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


def make(*arguments: str) -> subprocess.CompletedProcess[str]:
    """As from a shell: under another `make`, such as that of the tests, it would say which directory it enters."""
    plain = {name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "MFLAGS"))}
    return subprocess.run(["make", *arguments], cwd=ROOT, env=plain, capture_output=True, text=True, check=False)


def test_the_check_of_the_python_version_is_not_shown(tmp_path):
    ended = make("venv", f"VENV={tmp_path}/venv", "PYTHON=false")
    assert ended.returncode != 0
    assert "sys.exit" not in ended.stdout


def test_an_existing_environment_keeps_its_python(tmp_path):
    (tmp_path / "bin").mkdir()
    for program in ("python", "pip"):
        (tmp_path / "bin" / program).symlink_to(shutil.which("true"))
    assert make("install", f"VENV={tmp_path}", f"PYTHON={sys.executable}").returncode == 0
    assert not (tmp_path / "pyvenv.cfg").exists()
