"""Work of 0.12.0 keeps the frozen first layer and the segments of its flow, and says so. See `add_flow_work.py`."""

import json
import shutil
from pathlib import Path

import numpy as np
import onnx
import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from gblend.storage.documents import read_json
from tests.releases.add_flow_work import ARCHIVE, FLAGS, TRAIN, TUNE
from tests.support.local_search import train_trials_here
from tests.support.trained_runs import parameters

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

BLIND = "stays frozen in work that began with 0.12.0"
EARLIER = "the flow of an earlier frame"

ROUNDING = 1e-3
"""Processors round float32 differently, by about 1e-6 in each layer and step. Today's segments change the
probabilities of this model by 7e-3."""


@pytest.fixture(autouse=True)
def unpacked(tmp_path, monkeypatch):
    shutil.unpack_archive(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)


def printed_by(command, capsys):
    assert main(command.split()) == 0
    return " ".join("".join(capsys.readouterr()).split())


def is_blind(run):
    return torch.equal(*parameters(Path(run))["encoders.flow.network.conv1.0.weight"].unbind(dim=1))


def has_former_segments(run):
    """Of 6 frames, the central ones of three segments are 1, 3 and 5. Of their 5 fields, they are 0, 2 and 4."""
    whole = gb.ClipDataset("data", split="test")[0]["inputs"]["flow"][..., 4:20]
    window = gb.load_network(run).open_clips("data")[0]["inputs"]["flow"]
    former, today = (torch.equal(window, whole[numbers]) for numbers in ([0, 2, 4], [1, 3, 4]))
    assert former != today
    return former


def assert_same_model(run, expected):
    torch.testing.assert_close(parameters(Path(run)), parameters(Path(expected)), atol=ROUNDING, rtol=ROUNDING)


def test_a_finished_run_predicts_as_before_and_gets_the_warnings_with_its_scores(capsys):
    with gb.load_run("finished") as run:
        probabilities = [each.outputs["flow"] for each in run.predict("videos/test")]
    np.testing.assert_allclose(probabilities, read_json("probabilities.json"), atol=ROUNDING)
    assert has_former_segments("finished")

    printed = printed_by("evaluate --run finished --out now.json", capsys)
    now, before = (read_json(file)["heads"]["flow"]["loss_nats"] for file in ("now.json", "scores.json"))
    assert now == pytest.approx(before, abs=ROUNDING)
    assert BLIND in printed
    assert EARLIER in printed


@pytest.mark.release
def test_so_does_its_score_on_files(capsys):
    assert BLIND in printed_by("evaluate --run finished --data videos/test --out files.json", capsys)


@pytest.mark.release
def test_so_does_its_score_on_events(capsys):
    Path("events.csv").write_text("file,start,end,label\nup/upf.mkv,0,0.4,up\n")
    command = "evaluate --run finished --events --annotations events.csv --videos videos/test --stride-s 0.2"
    assert BLIND in printed_by(f"{command} --out events.json", capsys)


def test_a_stopped_run_ends_as_the_uninterrupted_one(capsys):
    printed = printed_by(f"{TRAIN} stopped --in-process", capsys)
    assert "was stopped and goes on" in printed
    assert BLIND in printed
    assert is_blind("stopped")
    assert_same_model("stopped", "finished")


def test_so_it_does_in_a_program_that_opens_the_clips_itself():
    config = gb.load_run("finished").config
    runner = gb.Runner(data=gb.load_run_data("data", config), config=config, data_path="data")
    runner.run(gb.RunSpec(method="equal", seed=0), "stopped")
    assert_same_model("stopped", "finished")


@pytest.mark.parametrize(
    "recipe",
    [
        "small-cpu --data data --init finished --method equal",
        pytest.param("finished --data data", marks=pytest.mark.release),
        pytest.param(f"{FLAGS} --schedule search", marks=pytest.mark.release),
    ],
    ids=["init", "run", "schedule"],
)
def test_new_work_from_former_work_gets_both_corrections(recipe, capsys):
    printed = printed_by(f"train {recipe} --epochs 1 --in-process --out new", capsys)
    assert not is_blind("new")
    assert not has_former_segments("new")
    assert read_json("new/config.json")["stack_sum"] == "at-most-one"
    assert BLIND not in printed
    assert EARLIER not in printed


@pytest.mark.release
def test_the_export_of_a_finished_run_describes_its_own_segments(capsys):
    printed_by("export onnx --run finished --out model.onnx", capsys)
    metadata = {each.key: json.loads(each.value) for each in onnx.load("model.onnx").metadata_props}
    assert "Field i of window j is number floor((i + (j + 0.5) / 10) f / 3)." in " ".join(metadata["flow_steps"])


@pytest.mark.release
def test_a_report_warns_also_without_the_checkpoint(capsys):
    Path("finished/checkpoint.pt").rename("checkpoint.pt")
    shutil.move("finished", "copy")
    printed_by("report copy --out report.html", capsys)
    assert BLIND in Path("report.html").read_text()


@pytest.mark.release
def test_a_search_keeps_both_rules_in_further_trials_and_hands_them_to_no_new_work(monkeypatch, capsys):
    train_trials_here(monkeypatch)
    printed = printed_by(TUNE.replace("--num-samples 1", "--num-samples 2"), capsys)
    assert is_blind("search/trials/0001/run")
    assert has_former_segments("search/trials/0001/run")
    assert read_json("search/trials/0001/run/config.json")["stack_sum"] == "one"
    assert BLIND in printed
    assert BLIND in Path("search/report.html").read_text()

    config = gb.load_run("finished").config
    search = gb.tune("data", config, out="search", space="schedules", num_samples=2, retrain=False)
    gb.fit("data", search.best_config.with_settings({"epochs": 1}), method="equal", out="best")
    printed_by(f"train {FLAGS} --schedule search --epochs 1 --in-process --out scheduled", capsys)
    for run in ("best", "scheduled"):
        assert not is_blind(run)
        assert not has_former_segments(run)
        assert read_json(f"{run}/config.json")["stack_sum"] == "at-most-one"
