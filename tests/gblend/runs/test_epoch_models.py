"""``--keep-every`` keeps the models of earlier epochs, and no job loses one."""

import json
import os
import shutil
import signal
from pathlib import Path

import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from gblend.networks.checkpoint import read_checkpoint
from gblend.runs.last_checkpoint import last_checkpoint
from gblend.storage.documents import read_object
from gblend.storage.files import delete, list_directory
from tests.gblend.api.test_unfinished_run import CONFIG, VECTORS, assert_same_model, files, train_until
from tests.support.feature_tables import CLASSES, SPLITS
from tests.support.gloo_workers import run_on_workers
from tests.support.interrupted_runs import after_update, stop_before
from tests.support.recorded_steps import TINY, single_labels, write_timed_clips

pytestmark = pytest.mark.in_process

EVERY_EPOCH = gb.ComputeConfig(keep_every=1)
CLIPS = {name: values[:9] for name, values in VECTORS.items()}


@pytest.fixture(autouse=True)
def data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    gb.Dataset.from_arrays(VECTORS, CLASSES, splits=SPLITS, out="data")


def kept(run):
    return sorted(path.name for path in Path(run).glob("epochs/*"))


@pytest.mark.parametrize("stand_in", ["if-better", "always"])
def test_a_kept_epoch_is_what_its_checkpoint_gave(stand_in):
    config = CONFIG.with_settings({"epochs": 3, "missing": "zero", "stand_in": stand_in})
    train_until(2, out="stopped", config=config)
    of_checkpoint = gb.load_run("stopped", unfinished=True)
    gb.fit("data", config, out="run", compute=gb.ComputeConfig(keep_every=2))
    assert kept("run") == ["2"]
    assert_same_model("run/epochs/2", of_checkpoint.path)
    ours, theirs = (read_object(f"{run}/epochs/2/result.json") for run in ("run", "stopped"))
    assert {name for name in ours if ours[name] != theirs[name]} == {"unfinished", "is_kept_epoch"}
    assert ours["unfinished"].endswith("/run after 2 of 3 epochs, and its stack has equal weights.")
    assert {path.name for path in Path("run/epochs/2").iterdir()} == set(os.listdir(of_checkpoint.path))


def test_evaluate_predict_and_init_take_it_and_only_a_stopped_run_is_called_unfinished(capsys):
    train_until(3, compute=EVERY_EPOCH)
    gb.fit("data", CONFIG, out="run", compute=EVERY_EPOCH)
    assert kept("run") == ["1", "2", "3", "4"]  # The stop came between the save of epoch 3 and its copy.
    capsys.readouterr()
    assert main(["evaluate", "--run", "run/epochs/2", "--split", "test"]) == 0
    said = capsys.readouterr().err
    assert "after 2 of 4 epochs" in said
    assert "not finished" not in said
    (scores,) = (json.loads(path.read_text()) for path in Path("run/epochs/2/evaluation").glob("*.json"))
    assert scores["ways"]["stack"]["metrics"]["accuracy"] > 0.6  # Guessing scores a third.
    assert len(gb.load_run("run/epochs/2").predict(CLIPS)) == 9
    assert gb.fit("data", CONFIG, init="run/epochs/2", out="tuned").scores["test"] > 0.6

    def stop(record):
        if record["epoch"] == 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        gb.fit("data", CONFIG, out="stopped", compute=EVERY_EPOCH, after_epoch=stop)
    assert kept("stopped") == ["1", "2"]
    assert main(["evaluate", "--run", "stopped", "--split", "test"]) == 0
    assert "stopped has not finished" in capsys.readouterr().err


def test_a_run_that_starts_anew_moves_the_former_models_aside(lines):
    gb.fit("data", CONFIG, out="run", compute=gb.ComputeConfig(keep_every=2))
    train_until(1, out="child", init="run/epochs/4")
    Path("run/epochs/notes.txt").write_text("mine")
    before = {path.relative_to("run/epochs"): stored for path, stored in files("run/epochs").items()}
    del before[Path("notes.txt")]
    for name in ("result.json", "config.json"):
        Path("run", name).unlink()
    gb.fit("data", CONFIG, seed=1, out="run", compute=gb.ComputeConfig(keep_every=4))
    assert kept("run") == ["4", "former-1", "notes.txt"]
    assert {path.relative_to("run/epochs/former-1"): x for path, x in files("run/epochs/former-1").items()} == before
    assert any("have moved to" in line and "run/epochs/former-1;" in line for line in lines)
    assert_same_model("run/epochs/4", "run")
    continued = gb.fit("data", CONFIG, init="run/epochs/former-1/4", out="child")
    assert_same_model(continued.path, gb.fit("data", CONFIG, init="run/epochs/former-1/4", out="at once").path)


def test_a_run_that_is_stopped_in_its_refit_gives_the_epoch_that_it_has_chosen():
    config = CONFIG.with_settings({"epochs": 9, "patience": 1, "blend.refit_epochs": 1})
    stop_before(lambda: gb.fit("data", config, method="equal", out="run", compute=EVERY_EPOCH), "scores: score")
    stopped = gb.load_run("run", unfinished=True).path
    assert stopped.endswith(f"epochs/{len(kept('run')) - 1}")
    assert_same_model(stopped, gb.fit("data", config, out="run").path)


def test_a_run_that_resumes_before_a_kept_epoch_moves_only_the_later_ones():
    train_until(1, compute=EVERY_EPOCH)
    shutil.copytree("run/state", "state of epoch 1")
    train_until(3, compute=EVERY_EPOCH)
    shutil.rmtree("run/state")
    shutil.copytree("state of epoch 1", "run/state")
    gb.fit("data", CONFIG, out="run")
    assert kept("run") == ["1", "former-1"]
    assert os.listdir("run/epochs/former-1") == ["2"]


def test_probes_keep_nothing_and_methods_without_an_epoch_to_keep_are_named(lines):
    config = CONFIG.with_settings({"epochs": 2, "predict_by": "fused"})
    methods = ["naive", "offline", "linear+equal"]
    gb.compare("data", config, methods=methods, seeds=[0], out="all", compute=gb.ComputeConfig(keep_every=2))
    assert {path.parts[2] for path in Path("all").glob("runs/*/epochs/2")} == {"naive-s0", "offline-s0"}
    assert len(list(Path("all/runs").iterdir())) == 6
    assert [line for line in lines if "--keep-every" in line] == [
        "warning: --keep-every 2 has no effect without a whole model before the end: linear+equal",
        "warning: --keep-every 2 has no effect with fewer epochs: linear",
    ]


def test_a_search_refuses_it():
    with pytest.raises(gb.InputError, match="--keep-every is not for a search"):
        gb.tune("data", CONFIG, out="search", compute=EVERY_EPOCH)


@pytest.mark.slow
def test_the_dry_run_counts_the_bytes():
    plain, keeping = (gb.fit("data", CONFIG, out="run", compute=each, dry_run=True) for each in (None, EVERY_EPOCH))
    gb.fit("data", CONFIG, out="run", compute=EVERY_EPOCH)
    stored = sum(path.stat().st_size for path in Path("run").glob("epochs/*/checkpoint.pt"))
    assert keeping.checkpoint_bytes - plain.checkpoint_bytes == pytest.approx(stored, rel=0.05)  # Times vary in length.


ON_FRAMES = gb.recipes.small_cpu().with_settings(TINY | {"epochs": 3, "blend.refit_epochs": 1})
"""Each worker has its own statistics of BatchNorm within an epoch."""


def train_until_killed(data, out, keep_every, kill_after):
    loaded = gb.load_run_data(data, ON_FRAMES)
    runner = gb.Runner(data=loaded, config=ON_FRAMES, data_path=data, compute=gb.ComputeConfig(keep_every=keep_every))
    with after_update(kill_after, lambda _: os.kill(os.getpid(), signal.SIGKILL))[0]:
        runner.run(gb.RunSpec(method="equal", seed=0), out)


@pytest.mark.slow
def test_two_workers_on_a_bucket_that_are_killed_twice_keep_the_models_of_their_checkpoints(s3_bucket, tmp_path):
    data = write_timed_clips(tmp_path / "clips", single_labels(15))
    plain, keeping = (f"s3://{s3_bucket}/{name}" for name in ("plain", "keeping"))
    for epoch in (1, 2):
        for out, every in ((plain, None), (keeping, 1)):
            assert -signal.SIGKILL in run_on_workers(2, train_until_killed, data, out, every, 4)
        assert last_checkpoint(plain) == f"{plain}/epochs/{epoch}"
    for out, every in ((plain, None), (keeping, 1)):
        assert run_on_workers(2, train_until_killed, data, out, every, None) == {0}
    assert list(list_directory(f"{keeping}/epochs")) == ["1", "2", "3"]
    for ours, theirs in (("", ""), ("epochs/1/", "epochs/1/"), ("epochs/2/", "epochs/2/"), ("epochs/3/", "")):
        models = read_checkpoint(f"{keeping}/{ours}checkpoint.pt"), read_checkpoint(f"{plain}/{theirs}checkpoint.pt")
        torch.testing.assert_close(*models, rtol=0, atol=0)

    delete(f"{keeping}/result.json")
    train_until_killed(data, keeping, None, None)
    assert list(list_directory(f"{keeping}/epochs")) == ["former-1"]
    models = (read_checkpoint(f"{run}/checkpoint.pt") for run in (f"{keeping}/epochs/former-1/3", plain))
    torch.testing.assert_close(*models, rtol=0, atol=0)
