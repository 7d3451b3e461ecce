"""What a comparison prints and writes once its runs have finished."""

import json
import re
from dataclasses import replace
from functools import partial

import numpy as np
import pytest

from gblend import Comparison
from gblend.config import ComputeConfig
from gblend.jobs.compare import compare
from gblend.recipes import small_cpu
from gblend.report.commands import next_commands
from gblend.results.comparison import compare_runs
from gblend.runs.finished_runs import read_runs
from gblend.schemas.run import OUTPUTS_FILE
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from tests.support.synthetic import history, result, write_run
from tests.support.synthetic_data import write_dataset
from tests.support.tiny_search import CONFIG, write_data

pytestmark = [pytest.mark.report, pytest.mark.in_process]

SCORES = {"uni:rgb": 0.4, "naive": 0.45, "equal": 0.8}


@pytest.fixture
def concluded(tmp_path):
    """Conclude a comparison whose test clips have the most frequent class in this share. Returns result and output."""

    def conclude_with(share: float):
        write_dataset(tmp_path / "data")
        labels = (np.arange(200) >= share * 200).astype(int)
        for method, accuracy in SCORES.items():
            for seed in (0, 1):
                run = result(method, seed, {"rgb" if method == "uni:rgb" else "fused": accuracy + 0.01 * seed})
                place = tmp_path / "cmp" / "runs" / f"{method.replace(':', '-')}-s{seed}"
                config = {**small_cpu().to_json(), "method": method, "seed": seed, "data": str(tmp_path / "data")}
                write_run(place, run, history(run.heads, {}), config=config)
                outputs = HeadOutputs(
                    heads=run.heads,
                    log_probs=np.log(np.full((1, 200, 2), 0.5, dtype=np.float32)),
                    counted=np.ones((1, 200), dtype=bool),
                    labels=labels,
                    positions=np.arange(200),
                )
                save_outputs(f"{place}/{OUTPUTS_FILE}", {"": {"test": outputs}})
        commands = partial(next_commands, data="data", out="cmp/best", compute=ComputeConfig())
        result_of_runs = compare_runs(read_runs(str(tmp_path / "cmp"), "stack"))
        done = Comparison(result_of_runs, path=str(tmp_path / "cmp"), data=str(tmp_path / "data"), commands=commands)
        done.save(done.path)
        return done, done.to_text()

    return conclude_with


@pytest.mark.slow
def test_terminal_report_document_and_commands_name_the_same_method(concluded, tmp_path):
    done, printed = concluded(0.5)
    sentence = done.advice[2]
    assert sentence.startswith("Use equal weights: 0.805 on test, and the best on val. Its gain over rgb alone is")
    assert printed.splitlines()[:3] == done.advice[:3]
    page = (tmp_path / "cmp" / "report.html").read_text()
    assert page.count(sentence) == 1
    assert done.recommended.path.endswith("/runs/equal-s0")
    (use,) = re.findall(r"gblend (?:train|predict) .*", printed)
    assert use == f"gblend predict --run {done.recommended.path} video.mp4"
    assert use in page


@pytest.mark.slow
def test_the_figure_is_a_file_of_its_own_with_every_score_and_that_of_guessing(concluded, tmp_path):
    concluded(0.5)
    figure = (tmp_path / "cmp" / "comparison.svg").read_text()
    assert figure.startswith('<svg xmlns="http://www.w3.org/2000/svg" viewBox=')
    for text in ("0.805", "0.455", "0.405", "guessing 0.500", "equal weights", "naive joint training", "rgb alone"):
        assert f">{text}</text>" in figure
    assert len(figure) < 12_000


def test_if_nothing_was_learned_no_method_is_recommended(concluded, tmp_path):
    done, printed = concluded(0.8)
    assert printed.lstrip().startswith("No model learned anything that 200 test clips (central window) can show")
    assert "gblend train small-cpu" not in printed
    assert "gblend train small-cpu" not in (tmp_path / "cmp" / "report.html").read_text()
    assert done.recommended is None


@pytest.mark.slow
def test_a_network_that_two_methods_share_is_trained_once(tmp_path, capsys):
    config = replace(CONFIG, model=replace(CONFIG.model, fused_dropout=0.5))  # As in the recipe `features`.
    data = write_data(tmp_path / "data")
    compare(config=config, data=data, out=str(tmp_path), methods=("dropout", "naive"), seeds=(0,))
    assert [row["method"] for row in json.loads((tmp_path / "table.json").read_text())["rows"]] == ["naive"]
    assert "dropout is left out: with model.fused_dropout 0.5, naive is the same model" in capsys.readouterr().out
