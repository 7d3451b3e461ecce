"""Probes on Ray workers of their own give the bits of probes on the run's workers, even if workers are killed."""

import re
import time
from dataclasses import replace
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
import torch.multiprocessing as mp

from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.data.run_data import load_run_data
from gblend.estimation.probes import PollProbes, Probes
from gblend.methods import RunSpec
from gblend.networks.make_model import make_model
from gblend.runs.plan import make_plan
from gblend.runs.runner import Runner
from gblend.training.loop import EpochRange
from gblend.training.snapshots import snapshots_to_state
from gblend.training.train_state import State
from gblend.workers.probe_service import serve_probes
from gblend.workers.train_runs import train_on_cluster
from gblend.workers.worker_log import listen_to_workers
from tests.support.interrupted_runs import assert_same_files, killing
from tests.support.shards import gradient_clip, write_dataset
from tests.support.tiny import tiny_config

pytestmark = pytest.mark.slow

COMPUTE = ComputeConfig(workers=2, cpus_per_worker=0.5, restarts=1, checkpoint_every=1)
"""On two cores, one probe group fits beside the run's own workers."""

CONFIG = tiny_config(
    modalities=("rgb", "logmel"), epochs=2, blend=BlendConfig(first_epochs=2, refit_epochs=0, probes="spread")
)
BRANCH = "fused"


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    def clips(split: str, count: int) -> list:
        return [gradient_clip(f"{split}{i}", label=i % 3, seed=i) for i in range(count)]

    return write_dataset(tmp_path_factory.mktemp("data"), {"train": clips("train", 24), "test": clips("test", 6)})


def make_probes(data: str, config: TrainConfig) -> Probes:
    """Return the probes of an untrained model."""
    loaded = load_run_data(data, config)
    model = make_model(loaded.modalities, loaded.classes, config.model, seed=0)
    super_epoch = EpochRange(start_epoch=0, epochs=2)
    return Probes(model=model, data=loaded, config=config, epoch_range=super_epoch, seed=0, run_name="run")


def train_shared(rank: int, directory: Path, data: str) -> None:
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{directory}/meeting", rank=rank, world_size=COMPUTE.workers)
    try:
        probes = make_probes(data, replace(CONFIG, blend=replace(CONFIG.blend, probes="shared")))
        probes.run()
        states = {branch: snapshots_to_state(snapshots) for branch, snapshots in probes.snapshots.items()}
        torch.save(states, directory / f"{rank}.pt")
    finally:
        dist.destroy_process_group()


@pytest.fixture(scope="module")
def shared(data, tmp_path_factory) -> dict[str, State]:
    """Losses of all probes, trained together by two workers without Ray."""
    directory = tmp_path_factory.mktemp("two")
    mp.start_processes(train_shared, args=(directory, data), nprocs=COMPUTE.workers, start_method="forkserver")
    return torch.load(directory / "0.pt", weights_only=True)


def poll_until(poll: PollProbes, count: int) -> dict[str, State]:
    """Poll until there are ``count`` results."""
    results: dict[str, State] = {}
    deadline_s = time.monotonic() + 400
    while len(results) < count and time.monotonic() < deadline_s:
        results |= poll()
    return results


@pytest.mark.release
def test_probe_on_its_own_workers_gives_the_same_bits_after_one_of_them_is_killed(
    ray_session, data, shared, tmp_path, lines
):
    task = replace(make_probes(data, CONFIG).task(), workers=COMPUTE.workers, branches=(BRANCH,))
    with (
        listen_to_workers(COMPUTE) as listener,
        serve_probes(data, COMPUTE, listener=listener, storage=str(tmp_path)) as submit_probes,
        killing("ray::RayTrainWorker", when=lambda: bool(listener.workers)) as killed,
    ):
        results = poll_until(submit_probes(task), 1)
    assert len(killed) == 1
    assert any(re.match(r"probes of run from epoch 0, group 0: worker [01] failed: ", line) for line in lines)
    assert results.keys() == {BRANCH}
    assert results[BRANCH].keys() == shared[BRANCH].keys()
    for name, values in results[BRANCH].items():
        expected = shared[BRANCH][name]
        assert values == expected if name == "heads" else torch.equal(values, expected), name


@pytest.mark.release
def test_run_gives_the_same_bits_after_its_worker_is_killed_during_probes(ray_session, data, tmp_path):
    alone = replace(CONFIG, blend=replace(CONFIG.blend, probes="shared"))
    Runner(data=load_run_data(data, alone), config=alone, data_path=data).run(
        RunSpec(method="online", seed=0), str(tmp_path / "alone")
    )
    directory = tmp_path / "run"
    compute = replace(COMPUTE, workers=1)
    plan = make_plan(data, CONFIG, ["online"], [0], compute=compute, directory_of=lambda run: str(directory))
    with killing("ray::online seed 0", when=lambda: any(directory.glob("state/*/whole.json"))) as killed:
        train_on_cluster([plan], compute, storage=str(tmp_path / "ray"))
    assert len(killed) == 1
    assert_same_files(directory, tmp_path / "alone", but=("config.json",))
