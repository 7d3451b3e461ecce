"""The page on other tools: its Python code and its commands run as they are printed, one after the other."""

import re
import shlex

import pytest

from gblend.jobs.cli import main
from gblend.schemas import FeatureSpec, RgbSpec
from tests.support.noisy_dataset import CONFIG, train_on
from tests.support.paths import ROOT
from tests.support.shards import gradient_clip, write_dataset

PAGE = ROOT / "docs" / "other-tools.md"
SPEC = FeatureSpec(rgb=RgbSpec(fps=10.0, short_side_px=40))


@pytest.mark.release
@pytest.mark.filterwarnings("ignore")  # Lightning's advice on workers and loggers
def test_the_page_runs_as_it_is_printed(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    counts = {"train": 18, "val": 3, "test": 6}
    splits = {
        split: [gradient_clip(f"{split}{i}", length=9, height=40, width=48, seed=i, label=i % 3) for i in range(count)]
        for split, count in counts.items()
    }
    train_on(write_dataset(tmp_path / "data", splits, spec=SPEC), tmp_path / "run", "equal", CONFIG)
    names: dict = {}
    for language, block in re.findall(r"```(python|sh)\n(.*?)```", PAGE.read_text(), flags=re.DOTALL):
        if language == "python":
            exec(compile(block, PAGE.name, "exec"), names)
            continue
        for line in block.splitlines():
            program, *arguments = shlex.split(line, comments=True)
            assert program == "gblend"
            assert main(arguments) == 0, capsys.readouterr().err
    assert names["probabilities"]["fused"].shape == (4, 3)
    assert (tmp_path / "model.onnx").exists()
    assert (tmp_path / "shards" / "test" / "000000.tar").exists()
