"""An attempt at a task on a cluster: its node must have the driver's inputs, and it writes until it is given up."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import ray

from gblend.config import ComputeConfig
from gblend.pipelines.node_expectations import expect_job, expect_packages
from gblend.process.durations import Report
from gblend.process.node_check import Expectation, find_mismatch
from gblend.storage.files import writing_as
from gblend.storage.outputs import claim_of, find_claim, new_owner
from gblend.workers.task_expectations import expect_inputs
from gblend.workers.worker import WorkerProcess, WorkerTask, run_task
from gblend.workers.worker_log import Listener, WorkerLog


@dataclass(frozen=True, kw_only=True, slots=True)
class Attempt:
    """What the driver sends to a worker."""

    task: WorkerTask
    number: int
    """By which the driver knows its progress (`Listener.expect`)."""
    expectations: Sequence[Expectation]
    owner: str | None
    """Its owner file (`gblend.storage.outputs`); None if it writes to no claimed directory."""
    working_directory: str = ""
    """The driver's directory, in which the relative paths of models and weights begin."""

    def prepare_node(self) -> str | None:
        """Enter the driver's working directory if this node has it, and return the first expectation that is not met.

        A worker stays in an uploaded ``working_dir``, because its node may have other files at the driver's path.
        """
        if not ray.get_runtime_context().runtime_env.get("working_dir"):
            with suppress(OSError):  # Without it, the expectations name the files that are missing.
                os.chdir(self.working_directory)
        return find_mismatch(self.expectations)

    def work(self, process: WorkerProcess, log: WorkerLog) -> Any:
        """Return the result of the task, on a node that meets the expectations."""
        if self.owner is not None:
            find_claim(self.owner)  # A network file system may show a new file late. Writes notice if it is gone.
        with log.forward(), writing_as(self.owner):
            return run_task(self.task, process)


@contextmanager
def new_attempt(task: WorkerTask, listener: Listener, report: Report) -> Iterator[Attempt]:
    """Yield an attempt, in the driver. After the ``with`` block, its worker writes no more, even if it still runs."""
    expectations = expect_inputs(getattr(task, "inputs", None), listener.datasets)
    with listener.expect(report) as number, new_owner(claim_of(getattr(task, "directory", ""))) as owner:
        yield Attempt(task=task, number=number, expectations=expectations, owner=owner, working_directory=os.getcwd())


def expect_worker(compute: ComputeConfig) -> list[Expectation]:
    """Return what is expected of the node of a new worker, whatever its tasks are."""
    return expect_job() + expect_packages(compute.log, in_any_version=True)
