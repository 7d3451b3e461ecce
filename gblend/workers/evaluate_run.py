"""The evaluation of a finished run as a task, for this process or for the workers of a Ray cluster."""

import logging
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Literal

from gblend.config import ComputeConfig
from gblend.data.choose_window import Views
from gblend.data.shared_loader import LoaderSettings
from gblend.errors import InputError, JobError
from gblend.process.global_state import compute_threads
from gblend.process.logs import log_engine
from gblend.process.machine_limits import is_on_cluster
from gblend.process.progress import progress
from gblend.runs.evaluation import Findings, SplitData, evaluate, open_evaluation
from gblend.runs.evaluation_files import SplitScores
from gblend.runs.hidden_modalities import require_remaining
from gblend.runs.trained_network import TrainedNetwork, load_trained
from gblend.storage.dataset_files import read_dataset_info
from gblend.training.mixed_precision import Precision
from gblend.workers.placement import require_accelerator
from gblend.workers.session import connect
from gblend.workers.task_inputs import TaskInputs
from gblend.workers.train_runs import ray_engine
from gblend.workers.worker import Worker, WorkerProcess

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class EvaluationTask:
    """The task to score a finished run on a split. Every worker must be able to read both directories."""

    run: str
    data: str
    split: str
    views: Views
    missing: Literal["auto", "drop", "zero"] = "auto"
    """What to do with clips that lack a modality (`gblend.runs.evaluation.open_evaluation`)."""
    without: tuple[str, ...] = ()
    """Modalities to hide from the model."""
    precision: Precision = "fp32"
    clips_out: str = ""
    """File for the scores of every clip; empty if they are not saved."""
    annotations_file: str = ""
    """The dataset's table of labels and splits; empty for its present one."""
    findings: Findings | None = None
    """Those of the driver, once it has opened the split."""
    predict_by: str | None = None
    """The main predictor; None for that of the run."""

    @property
    def title(self) -> str:
        """Name in messages."""
        return f"evaluation of {self.run}"

    @property
    def inputs(self) -> TaskInputs:
        """The data, run and custom code that the task reads."""
        trained = load_trained(self.run, info=read_dataset_info(self.data))
        code, modalities = tuple(trained.config.custom_code().values()), trained.model.modalities
        return TaskInputs(data=self.data, run=self.run, method=trained.result.method, code=code, modalities=modalities)

    def work(self, process: WorkerProcess) -> SplitScores:
        """Score the run, on all processes of a worker together."""
        trained, data = self.open(process.loader_settings)
        trained.to(process.device)
        return evaluate(trained, data, without=self.without, clips_out=self.clips_out, report=process.report)

    def open(self, loader: LoaderSettings | None) -> tuple[TrainedNetwork, SplitData]:
        """Load the run and open the split (`gblend.runs.evaluation.open_evaluation`)."""
        return open_evaluation(
            self.run,
            self.data,
            self.split,
            self.views,
            loader,
            self.missing,
            self.precision,
            annotations_file=self.annotations_file,
            without=self.without,
            findings=self.findings,
            predict_by=self.predict_by,
        )


class Evaluator:
    """Scores finished runs one after another. Close it at the end.

    The workers of a cluster stay until a run needs other resources, because they take longer to start than a small
    split takes to score.
    """

    def __init__(self) -> None:
        self._connection = ExitStack()
        self._started = ExitStack()
        self._worker: Worker | None = None
        self._compute: ComputeConfig | None = None
        self._logged: set[str] = set()

    def evaluate(self, task: EvaluationTask, compute: ComputeConfig, *, storage: str) -> SplitScores:
        """Score a run in this process or, with a cluster or several workers, on ``compute.world_size`` of those.

        Ray Train keeps its own state below ``storage``, a directory shared by the nodes, until its workers end.
        """
        is_alone = compute.in_process or (compute.world_size == 1 and not is_on_cluster())
        if is_alone:
            require_accelerator([], compute)
        if compute.world_size > 1 and not storage:
            raise InputError("several --workers need a directory that they can write to; name a file in one with --out")
        process = WorkerProcess.alone(compute, sharers=1) if is_alone else None
        # Workers open the run and its data again, but wrong data are rejected before they start.
        trained, opened = task.open(None if process is None else process.loader_settings)
        require_remaining(trained, task.without)
        for note in opened.notes:
            self.log_once(logging.WARNING, note)
        log_engine("evaluate", "this process" if is_alone else ray_engine(compute))
        with progress("evaluate", "clips", total=len(opened.clips.index)) as bar:
            try:
                if process is None:
                    worker = self._worker_with(replace(compute, parallel_runs=1), storage=storage)
                    # The findings are about these clips, also if the labels are corrected meanwhile.
                    pinned = replace(task, findings=opened.findings, annotations_file=opened.annotations_file)
                    return worker.run(pinned, bar.report)
                threads = max(1, int(compute.cpus_per_worker))
                with compute_threads(torch_threads=threads, opencv_threads=threads):
                    trained.to(process.device)
                    return evaluate(trained, opened, without=task.without, clips_out=task.clips_out, report=bar.report)
            except RuntimeError as error:
                raise JobError(f"evaluation failed: {error}") from error

    def log_once(self, level: int, line: str) -> None:
        """Log a line unless an earlier run had it too, as most runs of a comparison do."""
        if line not in self._logged:
            self._logged.add(line)
            logger.log(level, line)

    def _worker_with(self, compute: ComputeConfig, *, storage: str) -> Worker:
        """Return a started worker of the cluster with these resources."""
        from gblend.workers.ray_group import make_ray_worker  # Only here, because importing Ray takes a second.
        from gblend.workers.resources import require_room
        from gblend.workers.worker_log import listen_to_workers

        if self._worker is None:
            self._connection.enter_context(connect())
        elif compute == self._compute:
            return self._worker
        self._started.close()
        require_room(compute, spread=False)
        listener = self._started.enter_context(listen_to_workers(compute))
        self._worker = make_ray_worker("", compute=compute, listener=listener, storage=storage)
        self._compute = compute
        self._started.callback(self._worker.stop)
        self._worker.start()
        return self._worker

    def close(self) -> None:
        """End the workers, and the connection to the cluster."""
        self._worker = None
        with self._connection:
            self._started.close()
