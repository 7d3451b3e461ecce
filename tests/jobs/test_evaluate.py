"""`gblend evaluate`: what it writes, prints and refuses; two workers say what one process says."""

import json
import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
import ray

from gblend.config import ComputeConfig
from gblend.data.choose_window import Views
from gblend.jobs.cli import main
from gblend.runs.evaluation import evaluate, open_evaluation
from gblend.storage.documents import to_json
from gblend.workers.evaluate_run import EvaluationTask, Evaluator
from gblend.workers.worker import WorkerProcess
from tests.support.noisy_dataset import train_on, write_noisy


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    return write_noisy(tmp_path_factory.mktemp("noisy"))


@pytest.fixture(scope="module")
def equal(data, tmp_path_factory) -> str:
    return train_on(data, tmp_path_factory.mktemp("equal"), "equal")


@pytest.mark.slow
def test_two_workers_write_and_print_what_one_process_finds(ray_session, equal, data, capsys):
    assert main(["evaluate", "--run", equal, "--clips", "3", "--workers", "2"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[-1] == f"{equal}/evaluation/test-3xcentre.json"
    found = json.loads(Path(lines[-1]).read_text())
    alone = to_json(evaluate(*open_evaluation(equal, data, "test", Views(windows_in_time=3))))
    for part in ("heads", "ways"):
        losses = {name: score.pop("loss_nats") for name, score in found[part].items()}
        assert losses == pytest.approx({name: score.pop("loss_nats") for name, score in alone[part].items()}, rel=1e-5)
    assert found == alone
    table = {line.split()[0] for line in lines if line}
    assert table >= {"rgb", "flow", "logmel", "fused", "best-head", "mean", "stack", "refit"}
    written = sorted(path.name for path in (Path(equal) / "evaluation").iterdir())
    assert written == ["test-3xcentre.clips.parquet", "test-3xcentre.json"]


def test_a_worker_takes_the_notes_and_the_trained_clips_from_the_driver(equal, data, tmp_path):
    run = shutil.copytree(equal, tmp_path / "run")
    task = EvaluationTask(run=str(run), data=data, split="train", views=Views(windows_in_time=1))
    trained, opened = task.open(None)
    (run / "seen_clips.parquet").write_text("whoever looks for the trained clips again fails here")
    found = replace(task, findings=opened.findings).work(WorkerProcess.alone(ComputeConfig(), sharers=1))
    assert any("trained on these clips" in note for note in found.notes)
    assert found.exposure["fused"] == len(opened.clips.index) - trained.result.heldout_clips


@pytest.mark.slow
def test_a_worker_scores_one_run_after_another_until_they_need_other_resources(ray_session, equal, data, tmp_path):
    def count_workers():
        return sum(actor["ActorClassName"] == "WorkerActor" for actor in ray._private.state.actors().values())

    before = count_workers()
    with closing(Evaluator()) as evaluator:
        for run, cpus, started in ((equal, 1.0, 1), (train_on(data, tmp_path, "naive"), 1.0, 1), (equal, 2.0, 2)):
            task = EvaluationTask(run=run, data=data, split="test", views=Views(windows_in_time=1))
            found = evaluator.evaluate(task, ComputeConfig(cpus_per_worker=cpus), storage="")
            alone = evaluate(*task.open(None))
            assert found.method == alone.method
            assert found.heads["fused"].loss_nats == pytest.approx(alone.heads["fused"].loss_nats, rel=1e-5)
            assert count_workers() == before + started


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--clips", "0"], "views (--clips) must be at least 1, got 0"),
        (["--data", "nowhere"], "nowhere is not a finished dataset"),
        (["--workers", "0"], "workers must be at least 1, got 0"),
        (["--without", "speech"], "--without takes some of rgb, flow, logmel, but not all; got speech"),
    ],
)
def test_a_wrong_setting_costs_one_line_and_no_cluster(equal, capsys, arguments, message):
    assert main(["evaluate", "--run", equal, *arguments]) == 1
    error = capsys.readouterr().err.strip()
    assert message in error
    assert "\n" not in error


def test_a_split_without_clips_and_a_directory_that_is_no_run_are_named(equal, tmp_path, capsys):
    from tests.support.noisy_dataset import SPEC, noisy_clip
    from tests.support.shards import write_dataset

    train_only = write_dataset(tmp_path / "train", {"train": [noisy_clip("a", 0)]}, spec=SPEC)
    assert main(["evaluate", "--run", equal, "--data", train_only]) == 1
    assert "has no clip in split 'test'; splits with clips: train" in capsys.readouterr().err
    assert main(["evaluate", "--run", str(tmp_path)]) == 1
    assert "holds no result.json" in capsys.readouterr().err
