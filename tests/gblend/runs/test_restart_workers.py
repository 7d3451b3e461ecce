"""Several workers resume a run from the same checkpoint, each with its own part of the state.

The tests use three processes, because the sum of three numbers depends on their order, and the sum of two does not. The
processes are started once for all tests.
"""

from dataclasses import replace
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
import torch.multiprocessing as mp

from gblend.config import BlendConfig, ComputeConfig
from gblend.data.batches import training_batches
from gblend.methods import RunSpec
from gblend.networks import distributed
from gblend.process.logs import redirect_log
from gblend.runs import trainer
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.runner import Runner
from gblend.schemas.run import RunResult
from gblend.training.train_state import State
from tests.support.interrupted_runs import ON_WORKER_0, assert_same_run, stop_before, stop_repeatedly
from tests.support.tiny import tiny_config, tiny_data

pytestmark = pytest.mark.release

WORLD = 3


def train_run(directory: Path, *, missing: str, lines: list[str], min_workers: int | None = None) -> RunResult:
    """Train with one to three clips per worker and batch, so that statistics differ between workers."""
    blend = BlendConfig(first_epochs=2, next_epochs=1, refit_epochs=1)
    absent = {"logmel": [0, 3, 4, 5]} if missing == "zero" else None
    data = replace(tiny_data(train=22, heldout=6, absent=absent), modalities=("rgb", "logmel"))
    norm = "local" if missing == "zero" else "sync"
    config = tiny_config(blend=blend, batch_size=7, missing=missing, batch_norm=norm)
    compute = ComputeConfig(workers=WORLD, min_workers=min_workers, checkpoint_every=1)
    runner = Runner(data=data, config=config, data_path="memory", compute=compute, say=lines.append)
    return runner.run(RunSpec(method="online", seed=0), str(directory))


def make_state(number: int) -> State:
    return {"records": str(number), "generators": [number, distributed.rank()]}


def load_with_missing_file(directory: Path) -> dict:
    """Load a checkpoint when the newest one lacks the file of worker 1."""
    lines: list[str] = []
    checkpoints = CheckpointManager(directory=str(directory), settings={})
    for number in (1, 2):
        checkpoints.write(make_state(number), at="somewhere")
    distributed.barrier()
    if distributed.rank() == 0:
        (directory / "000002" / "worker-1.pt").unlink()
    distributed.barrier()
    with redirect_log(lines.append):
        state = CheckpointManager(directory=str(directory), settings={}).newest()
    return {"state": state, "lines": lines}


def train_on_rank(rank: int, directory: Path) -> None:
    """Do the work of one process for all tests, and save what the tests look at."""
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{directory}/meeting", rank=rank, world_size=WORLD)
    try:
        report: dict = {"missing file": load_with_missing_file(directory / "files")}
        for missing in ("drop", "zero"):
            lines: list[str] = []
            train_run(directory / missing / "whole", missing=missing, lines=lines)
            stopped = directory / missing / "stopped"
            stops = stop_repeatedly(
                lambda stopped=stopped, missing=missing, lines=lines: train_run(stopped, missing=missing, lines=lines),
                ignore=ON_WORKER_0,
            )
            report[missing] = {"stops": stops, "lines": lines}
        # One step of the first epoch is done when this run stops.
        stop_before(lambda: train_run(directory / "one step", missing="zero", lines=[]), "epochs: step", times=2)
        torch.save(report, directory / f"{rank}.pt")
    finally:
        dist.destroy_process_group()


@pytest.fixture(scope="module")
def directory(tmp_path_factory) -> Path:
    directory = tmp_path_factory.mktemp("three")
    mp.start_processes(train_on_rank, args=(directory,), nprocs=WORLD, start_method="forkserver")
    return directory


@pytest.fixture(scope="module")
def reports(directory) -> list[dict]:
    return [torch.load(directory / f"{rank}.pt") for rank in range(WORLD)]


@pytest.mark.parametrize("missing", ["drop", "zero"])
def test_run_of_three_workers_gives_the_same_bits_after_any_stop(directory, reports, missing):
    stops = reports[0][missing]["stops"]
    assert all(report[missing]["stops"] == stops for report in reports)
    assert set(stops) >= {"weights: step", "weights: estimate", "epochs: step", "refit: step", "scores: score"}
    assert_same_run(directory / missing / "stopped", directory / missing / "whole")


def test_only_worker_0_reports_the_progress(reports):
    assert len(reports[0]["drop"]["lines"]) > 10
    assert all(line.removeprefix("warning: ").startswith("online seed 0") for line in reports[0]["drop"]["lines"])
    assert [report["drop"]["lines"] for report in reports[1:]] == [[], []]


def test_all_workers_use_the_older_checkpoint_if_one_misses_a_file(reports):
    for rank, report in enumerate(reports):
        assert report["missing file"]["state"] == {"records": "1", "generators": [1, rank]}
    lines = [report["missing file"]["lines"] for report in reports]
    assert lines[0] == lines[2] == []
    assert lines[1][0].endswith("000002 is not used: it has no worker-1.pt")


def test_another_number_of_workers_is_refused(directory):
    checkpoints = CheckpointManager(directory=str(directory / "files"), settings={})
    with pytest.raises(ValueError, match=r"saved by 3 workers, and this run has 1; .*use --workers 3, allow"):
        checkpoints.newest()


def test_one_worker_may_resume_a_run_of_three_with_min_workers(directory, monkeypatch):
    """It starts with the mean of their statistics, and trains exactly the clips that are left of the epoch."""
    run = directory / "one step"
    with pytest.raises(ValueError, match="allow another number with --min-workers"):
        train_run(run, missing="zero", lines=[])
    newest = max(run.glob("state/[0-9]*"))
    buffers = [torch.load(newest / f"worker-{rank}.pt")["lesson.0.buffers"] for rank in range(WORLD)]
    first_steps: list[int] = []
    first_clips: list[list[int]] = []
    train_networks = trainer.train_networks

    def watched(train_state, data, config, **options):
        if not first_steps:
            (learner,) = train_state.learners
            for name, values in learner.model.named_buffers():
                if values.is_floating_point():
                    torch.testing.assert_close(values, sum(of_worker[name] for of_worker in buffers) / WORLD)
            first_steps.append(train_state.step)
            data.train.drawn.clear()
            options["after_epoch"] = keep_clips(data, options["after_epoch"])
        train_networks(train_state, data, config, **options)

    def keep_clips(data, after_epoch):
        def call(epoch, learning_rate):
            if not first_clips:
                first_clips.append([position for position, entropy in data.train.drawn if entropy is not None])
            after_epoch(epoch, learning_rate)

        return call

    monkeypatch.setattr(trainer, "train_networks", watched)
    result = train_run(run, missing="zero", lines=(lines := []), min_workers=1)
    assert (result.workers, result.earlier_workers) == (1, (3,))
    assert lines[0] == "online seed 0 was stopped and goes on: 0 of 3 epochs and 1 step"
    batches = training_batches(22, batch_size=7, entropy=(0, 0, 0), rank=0, world=1)
    assert first_steps == [1]
    assert first_clips == [[clip for batch in batches[1:] for clip in batch]]
