"""What gblend adds to Ray Train: tasks one after another, stopping, restarts, and
deleting its directories.
"""

import os
import signal
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
import ray.train
from ray.train.torch import TorchTrainer

from gblend.config import ComputeConfig
from gblend.networks import distributed
from gblend.ray_internals.train import GroupTrainer
from gblend.runs.identity.run_files import delete_ray_directories
from gblend.workers.local_worker import LocalWorker
from gblend.workers.ray_group import RayGroup
from gblend.workers.ray_worker import RayWorker
from gblend.workers.worker import Worker, WorkerProcess
from gblend.workers.worker_log import listen_to_workers


@dataclass(frozen=True, kw_only=True)
class WaitForFile:
    """A task that ends when the driver has got its progress and has made a file."""

    file: str
    title: str = "wait"

    def work(self, process: WorkerProcess) -> int:
        if distributed.world_size() > 1:
            of_torchrun = [os.environ[name] for name in ("LOCAL_WORLD_SIZE", "NODE_RANK", "ACCELERATE_TORCH_DEVICE")]
            assert of_torchrun == ["2", "0", "cpu"]
        process.report(0.5, self.file)
        while not Path(self.file).exists():
            time.sleep(0.01)
        return distributed.world_size()


@pytest.mark.release
def test_a_group_works_on_one_task_after_another_until_it_is_stopped_which_frees_its_resources(tmp_path, ray_session):
    compute = ComputeConfig(workers=2)
    with listen_to_workers(compute) as listener:
        group = RayGroup("", compute=compute, listener=listener, storage=str(tmp_path / "ray"))
        group.start()
        for number in range(2):
            assert group.run(WaitForFile(file=f"{tmp_path}/{number}"), lambda _, file: Path(file).touch()) == 2
        stopping = threading.Thread(target=group.stop)
        with pytest.raises(RuntimeError, match="it was stopped"):
            group.run(WaitForFile(file=f"{tmp_path}/never"), lambda *_: stopping.start())
        stopping.join(60.0)
    deadline = time.monotonic() + 30.0
    while ray.available_resources().get("CPU", 0.0) < 2.0:
        assert time.monotonic() < deadline
        time.sleep(0.1)
    assert not list((tmp_path / "ray").glob("*"))


@dataclass(frozen=True, kw_only=True)
class Exit:
    """A task that ends its process."""

    title: str = "exit"

    def work(self, process: WorkerProcess) -> None:
        os.kill(os.getpid(), signal.SIGKILL)


@dataclass(frozen=True, kw_only=True)
class Fail:
    """A task with a mistake."""

    title: str = "fail"

    def work(self, process: WorkerProcess) -> None:
        raise ValueError("no such clip")


@pytest.mark.release
def test_a_worker_whose_task_failed_or_that_was_lost_too_often_works_on_the_next_task(tmp_path, ray_session):
    compute = ComputeConfig(restarts=0)
    with listen_to_workers(compute) as listener:
        worker = RayWorker("", compute=compute, listener=listener)
        worker.start()
        with pytest.raises(
            RuntimeError, match=r"^ValueError: no such clip \(raised in .*test_ray_group.py, line \d+\)$"
        ):
            worker.run(Fail(), print)
        with pytest.raises(RuntimeError, match="its process was lost"):
            worker.run(Exit(), print)
        assert worker.run(WaitForFile(file=str(tmp_path)), print) == 1
        worker.stop()


def test_the_trainer_lacks_only_the_process_that_would_hand_out_datasets():
    def callbacks(trainer: type[TorchTrainer]) -> list[str]:
        made = trainer(lambda _: None, scaling_config=ray.train.ScalingConfig(num_workers=1))
        return [type(callback).__name__ for callback in made._create_default_callbacks()]

    default = callbacks(TorchTrainer)
    default.remove("DatasetsCallback")
    assert callbacks(GroupTrainer) == default


def test_directories_of_ray_train_are_deleted_and_no_others(tmp_path):
    for name in ("ray-1795664565133199962", "ray-notes", "runs"):
        (tmp_path / name / "below").mkdir(parents=True)
    delete_ray_directories(str(tmp_path))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["ray-notes", "runs"]
    delete_ray_directories(str(tmp_path / "nothing"))


@dataclass(frozen=True, kw_only=True)
class UseDevice:
    """A task on a device that, like CUDA, stays broken in a process after one illegal access."""

    is_illegal: bool
    title: str = "use the device"

    def work(self, process: WorkerProcess) -> str:
        if self.is_illegal:
            os.environ["DEVICE_IS_BROKEN"] = "1"
        if "DEVICE_IS_BROKEN" in os.environ:
            raise RuntimeError("CUDA error: an illegal memory access was encountered")
        return "done"


def require_recovery(worker: Worker) -> None:
    worker.start()
    try:
        with pytest.raises(RuntimeError, match="illegal memory access"):
            worker.run(UseDevice(is_illegal=True), print)
        assert worker.run(UseDevice(is_illegal=False), print) == "done"
    finally:
        worker.stop()


@pytest.mark.slow
def test_a_task_that_breaks_the_device_does_not_fail_the_next_one_of_a_local_worker():
    require_recovery(LocalWorker(0, sharers=1, compute=ComputeConfig(restarts=0)))


@pytest.mark.release
def test_a_task_that_breaks_the_device_does_not_fail_the_next_one_of_an_actor(ray_session):
    compute = ComputeConfig(restarts=0)
    with listen_to_workers(compute) as listener:
        require_recovery(RayWorker("", compute=compute, listener=listener))
