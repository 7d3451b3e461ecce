"""Workers: processes that train runs and probes, or evaluate a run.

`Worker` is the driver's handle of a worker. There is one class for this machine and one for each size on a Ray cluster:

    LocalWorker   a process of this machine                                     `gblend.workers.local_worker`
    RayWorker     a process on any node of a cluster                            `gblend.workers.ray_worker`
    RayGroup      a group of Ray Train, whose processes share every batch       `gblend.workers.ray_group`

So a `Worker` trains whole runs, and ``--workers`` is the number of processes in it.

The handle owns the processes: it alone starts them, replaces lost ones and ends them. They stay for many tasks, because
importing PyTorch and opening clips takes longer than a small run. A task contains all inputs that its result depends
on. So when a process is lost, the task is given out again, and a run continues from its last save.
`gblend.workers.run_queue` decides which worker gets which task, also in a search. Workers send log lines, and their
progress as a fraction and a note; only the terminal estimates the time left.

No process outlives a task that has failed in it. After an illegal memory access, for example, every call of CUDA fails
until the process ends, so the worker would take one task after another from the queue, and fail them all.
"""

import ctypes
import logging
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Protocol, runtime_checkable

import cv2
import torch

from gblend.config import ComputeConfig
from gblend.config.custom_code import is_user_file
from gblend.config.versions import VERSION
from gblend.data.run_data import RunData, load_run_data, without_test
from gblend.data.shared_loader import LoaderSettings, describe_reading
from gblend.errors import GblendError
from gblend.estimation.probes import SubmitProbes
from gblend.methods.own_settings import with_own_settings
from gblend.networks import distributed
from gblend.networks.gpu_support import usable_gpus
from gblend.process.durations import Report
from gblend.runs.plan import Plan, PlannedRun
from gblend.runs.progress import with_label
from gblend.runs.runner import Runner
from gblend.runs.trainer import Trainer
from gblend.schemas.run import RunResult
from gblend.workers.restarts import KIND_ATTRIBUTE, failure_kind
from gblend.workers.task_inputs import TaskInputs

logger = logging.getLogger(__name__)


@dataclass(kw_only=True)
class WorkerProcess:
    """The settings, device and open clips that a process provides to its tasks."""

    compute: ComputeConfig
    device: torch.device
    sharers: int
    """Number of processes that share the cache of this node."""
    report: Report
    epoch_callbacks: list[Callable[[Trainer], object]] = field(default_factory=list)
    """Called after each epoch of every run, before the callback of its task, which may end the run."""
    _opened: tuple[Plan, RunData] | None = field(default=None, init=False)

    @classmethod
    def alone(cls, compute: ComputeConfig, *, sharers: int, report: Report = lambda *_: None) -> "WorkerProcess":
        """Return this process as a worker without a process group."""
        device = torch.device("cuda", 0) if compute.gpus_per_worker > 0 else torch.device("cpu")
        return cls(compute=compute, device=device, sharers=sharers, report=report)

    @property
    def loader_settings(self) -> LoaderSettings:
        """How this process loads its batches."""
        return LoaderSettings.of(self.compute, device=self.device, workers_here=self.sharers)

    def count_loaders(self) -> int:
        """Return how many processes read batches for this one at the same time."""
        if self.compute.ingest != "ray":
            return max(1, self.compute.loader_processes)
        from gblend.workers.placement import readers_each
        from gblend.workers.resources import cluster_nodes

        return readers_each(cluster_nodes(), self.compute)

    def runner(
        self,
        plan: Plan,
        *,
        submit_probes: SubmitProbes | None = None,
        after_epoch: Callable[[Trainer], object] | None = None,
        objectives: Mapping[int, float] | None = None,
        reports_progress: bool = True,
    ) -> Runner:
        """Return a `Runner` for the runs of a plan. Its clips stay open for the next run."""
        if self._opened is None or self._opened[0] != plan:
            is_new_dataset = self._opened is None or self._opened[0].data != plan.data
            self._opened = None  # Before the next clips are opened, those of the last plan are closed.
            self._opened = plan, self._open_clips(plan)
            if is_new_dataset and distributed.rank() == 0 and (line := describe_reading(self._opened[1].train)):
                logger.info(line)
        callbacks = [*self.epoch_callbacks, *filter(None, [after_epoch])]
        return Runner(
            data=self._opened[1],
            config=plan.config,
            data_path=plan.data,
            device=self.device,
            compute=self.compute,
            elsewhere=submit_probes,
            step=self.report if reports_progress else None,
            after_epoch=(lambda trainer: [call(trainer) for call in callbacks]) if callbacks else None,
            label=plan.label,
            method_names=plan.method_names,
            logs_scores=True,
            group=plan.group,
            objectives=objectives,
            settings_version=VERSION,  # The plan has the rules of begun work as settings.
        )

    def _open_clips(self, plan: Plan) -> RunData:
        data = load_run_data(plan.data, plan.config, self.loader_settings, basis=plan.basis)
        # The plan's notes count test clips too, so runs without that split make their own.
        data = replace(data, audio_notes=plan.audio_notes) if plan.test == "scored" else without_test(data, plan.data)
        if self.compute.ingest == "ray":
            from gblend.workers.ray_loader import feed_from_ray  # Only here, because importing Ray takes a second.

            feed_from_ray(data, readers=self.count_loaders(), device=self.device)
        return data


M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3
"""Options of the memory allocator of glibc (``mallopt(3)``): how much free memory it keeps, and from which size on a
request gets memory of its own, which is returned at once. The latter can be 32 MiB at most."""


def process_here(compute: ComputeConfig, *, sharers: int, report: Report = lambda *_: None) -> WorkerProcess:
    """Return this process as a worker without a process group, after `set_up_process`."""
    set_up_process(compute)
    return WorkerProcess.alone(compute, sharers=sharers, report=report)


def set_up_process(compute: ComputeConfig) -> None:
    """Let this process compute with the threads of a worker, and keep the memory that it frees.

    A step needs the same memory as the one before it. By default, the C library returns most of it to the system after
    each step, and getting it back takes 7 % of the time of a small model.
    """
    if compute.gpus_per_worker:
        usable_gpus("--gpus")  # The driver of a run that resumes on a cluster has not seen this node.
    threads = max(1, int(compute.cpus_per_worker))
    torch.set_num_threads(threads)
    cv2.setNumThreads(threads)
    set_option = getattr(ctypes.CDLL(None), "mallopt", None)  # Other C libraries than glibc have no such function.
    if set_option is not None:
        set_option(M_MMAP_THRESHOLD, 32 * 2**20)
        set_option(M_TRIM_THRESHOLD, 2**30)


USER_FRAME = "gblend_user_frame"
"""Attribute of an exception that names the user's file and line, after its other notes."""


def run_task(task: "WorkerTask", process: WorkerProcess) -> Any:
    """Return the result of a task.

    An exception carries its failure kind and a note on the user's code to the driver.
    """
    try:
        return task.work(process)
    except Exception as error:
        vars(error)[KIND_ATTRIBUTE] = failure_kind(error)
        frames = [frame for frame in traceback.extract_tb(error.__traceback__) if is_user_file(frame.filename)]
        if frames:
            error.add_note(f"raised in {frames[-1].filename}, line {frames[-1].lineno}")
            vars(error)[USER_FRAME] = " ".join("; ".join(error.__notes__).split())
        raise


def error_text(error: BaseException) -> str:
    """Return an error of a task as one line. Only messages for users are clear without their type.

    >>> error_text(GblendError("no such clip")), error_text(ValueError("shapes differ"))
    ('no such clip', 'ValueError: shapes differ')
    """
    text, is_clear = " ".join(str(error).split()), isinstance(error, GblendError | OSError | RuntimeError)
    where = f" ({getattr(error, USER_FRAME)})" if hasattr(error, USER_FRAME) else ""
    return f"{text}{where}" if text and is_clear else f"{type(error).__name__}: {text}{where}"


@runtime_checkable
class WorkerTask(Protocol):
    """Work for a worker. It is sent to the process, so it consists of plain values.

    A task that reads files names them in the attribute ``inputs``, and one that writes has a ``directory``.
    """

    @property
    def title(self) -> str:
        """Name in messages."""
        ...

    def work(self, process: WorkerProcess) -> Any:
        """Do the work. In a group, all processes call this together, and the result of the first one counts."""
        ...


@runtime_checkable
class Worker(Protocol):
    """The driver's handle of a worker."""

    def start(self) -> None:
        """Start the worker, and wait for its resources.

        Raises ``RuntimeError`` if the worker was stopped or lost.
        """
        ...

    def run(self, task: WorkerTask, report: Report) -> Any:
        """Return the result of a task. Raises ``RuntimeError`` if it fails for good (`gblend.workers.restarts`)."""
        ...

    def request_stop(self) -> None:
        """Ask the worker to save its run after the current step. `run` then raises ``RuntimeError``."""
        ...

    def stop(self) -> None:
        """End the worker, from any thread.

        A running `start` or `run` then raises ``RuntimeError``.
        """
        ...


@dataclass(frozen=True, kw_only=True, slots=True)
class TrainRun:
    """The task to train a run. A stopped run continues from its last save, and a finished one is read back."""

    plan: Plan
    run: PlannedRun
    submit_probes: SubmitProbes | None = None
    """Starts ``spread`` probes on other workers."""

    @property
    def title(self) -> str:
        """Name in messages."""
        return with_label(self.plan.label, f"{self.plan.shown_method(self.run.spec.method)} seed {self.run.spec.seed}")

    @property
    def directory(self) -> str:
        """Run directory."""
        return self.run.directory

    @property
    def needed(self) -> dict[str, str]:
        """Directories of the runs that this run builds on, by branch."""
        return self.run.needed

    @property
    def epochs(self) -> float:
        """Expected time, in model epochs."""
        return self.run.network_epochs

    @property
    def inputs(self) -> TaskInputs:
        """The data, configuration and method that the task reads."""
        method = self.run.spec.method
        return TaskInputs(data=self.plan.data, config=with_own_settings(method, self.plan.config), method=method)

    def work(self, process: WorkerProcess) -> RunResult:
        """Train the run."""
        process.report(0.0, self.title)
        runner = process.runner(self.plan, submit_probes=self.submit_probes)
        return runner.run(self.run.spec, self.directory, self.needed, is_probe=self.run.is_probe)
