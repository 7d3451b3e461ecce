"""Runs of several workers on a Ray cluster."""

from dataclasses import replace
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
import torch.multiprocessing as mp

import gblend as gb
from gblend.config import ComputeConfig
from gblend.data.run_data import load_run_data
from gblend.methods import RunSpec
from gblend.runs.finished_runs import read_run
from gblend.runs.plan import make_plan
from gblend.runs.runner import Runner
from gblend.workers.train_runs import train_on_cluster
from tests.support.encoder_kinds import KINDS, write_still_videos
from tests.support.interrupted_runs import assert_same_run, killing
from tests.support.tiny_search import CONFIG, write_data
from tests.support.trained_runs import history_of

UP_TO_THREE = ComputeConfig(workers=3, min_workers=2, restarts=1, checkpoint_every=1)
"""The cluster has room for two of them."""

SETTINGS = replace(CONFIG, batch_size=9)
ONLINE = RunSpec(method="online", seed=0)


@pytest.fixture
def data(tmp_path) -> str:
    return write_data(tmp_path / "data")


def train_on_rank(rank: int, data: str, directory: Path) -> None:
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{directory}/meeting", rank=rank, world_size=2)
    try:
        runner = Runner(
            data=load_run_data(data, SETTINGS), config=SETTINGS, data_path=data, compute=ComputeConfig(workers=2)
        )
        runner.run(ONLINE, str(directory / "run"))
    finally:
        dist.destroy_process_group()


@pytest.mark.slow
def test_as_many_workers_as_there_is_room_for_give_the_bits_of_two_processes_although_one_is_killed(
    ray_session, data, tmp_path, lines
):
    alone = tmp_path / "alone"
    alone.mkdir()
    mp.start_processes(train_on_rank, args=(data, alone), nprocs=2, start_method="forkserver")
    out = tmp_path / "out"
    plan = make_plan(data, SETTINGS, ["online"], [0], compute=UP_TO_THREE, directory_of=lambda run: str(out / run.name))
    with killing("ray::RayTrainWorker", when=lambda: any(out.glob("*/state/*/whole.json"))) as killed:
        train_on_cluster([plan], UP_TO_THREE, storage=str(out))
    assert len(killed) == 1
    logged = "\n".join(lines)
    assert "failed: " in logged
    assert "online seed 0 was stopped and goes on: " in logged
    assert read_run(str(out / ONLINE.name)).result.workers == 2
    assert_same_run(out / ONLINE.name, alone / "run")
    assert [path.name for path in out.iterdir()] == [ONLINE.name], "Ray Train has left something"


@pytest.mark.release
def test_two_workers_find_a_model_in_a_relative_folder_and_keep_their_fitted_head(ray_session, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    config = KINDS["timm-resnet"].config(Path("eye"), **{"optim.learning_rate": 1e-12})
    gb.fit(write_still_videos(tmp_path), config, out="run", compute=ComputeConfig(workers=2))
    first, last = (record.heldout["rgb"] for record in history_of(tmp_path / "run"))
    assert first.value == 1
    assert last.loss_nats == pytest.approx(first.loss_nats, abs=1e-5)
