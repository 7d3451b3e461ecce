"""The README's links, commands and code. tests/jobs/test_submit_readme.py runs its commands for a cluster."""

import re
import subprocess

import pytest
import torch
import torch.nn.functional as F
from torch import nn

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


def test_its_training_loop_lowers_the_weight_of_noise_and_learns():
    torch.manual_seed(0)
    labels = torch.arange(400) % 2
    audio, video = torch.randn(400, 200), torch.randn(400, 2) + 4 * F.one_hot(labels)
    training, holdout = ([(audio[part], video[part], labels[part])] for part in (slice(200), slice(200, None)))

    class Net(nn.Module):
        def __init__(self):
            super().__init__()
            self.audio, self.video, self.fused = nn.Linear(200, 2), nn.Linear(2, 2), nn.Linear(202, 2)

        def forward(self, audio, video):
            fused = self.fused(torch.cat([audio, video], dim=1))
            return {"audio": self.audio(audio), "video": self.video(video), "fused": fused}

    def train_epoch(model, weights):
        optimizer = torch.optim.SGD(model.parameters(), lr=0.2)
        for *inputs, targets in training * 3:
            optimizer.zero_grad()
            logits = model(*inputs)
            sum(weight * F.cross_entropy(logits[head], targets) for head, weight in weights.items()).backward()
            optimizer.step()

    def train_copy(copy, probe):
        for _ in range(probe.epochs):
            train_epoch(copy, probe.weights)

    names = {"model": Net(), "train_epoch": train_epoch, "train_copy": train_copy}
    names |= {"train_sample": training, "holdout": holdout}
    (example,) = re.findall(r"```python\n(.*?)```", README, flags=re.DOTALL)
    exec(example, names)
    assert names["weights"]["audio"] < 0.1 < names["weights"]["video"]
    logits = names["model"](audio[200:], video[200:])
    assert all((logits[head].argmax(1) == labels[200:]).float().mean() > 0.9 for head in ("video", "fused"))


def test_its_scores_of_the_demo_are_the_means_of_the_guide():
    (means,) = re.findall(r"^\| mean \| (.*) \|$", (ROOT / "docs/guides/keypad.md").read_text(), flags=re.MULTILINE)
    frames, naive, equal, online, _winner, *with_stack = means.split(" | ")
    assert re.findall(r"\b0\.\d{3}\b", README) == [frames, naive, equal, online, *with_stack]
