"""Stop runs at chosen moments and resume them until they are finished.

A moment is just before a run calls one of the functions below, or just after it has saved a checkpoint. Between two
moments a process does nothing that another process could see. So an exception at a moment stands for the end of the
process.
"""

import importlib
import os
import signal
import threading
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook
from torch.utils.hooks import RemovableHandle

from benchmarks.shared.processes import descendants
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.trainer import Trainer
from gblend.schemas.steps import STEPS_FILE
from gblend.storage.documents import read_json

WATCHED = {
    "gblend.training.loop.train_step": "step",
    "gblend.runs.history.take_snapshot": "measure the run",
    "gblend.estimation.probes.take_snapshot": "measure a probe",
    "gblend.estimation.weight_estimator.estimate": "estimate",
    "gblend.runs.run_scores.measure_outputs": "score",
    "gblend.runs.checkpoints.save_state": "save a file of a checkpoint",
    "gblend.runs.checkpoints.write_index": "complete a checkpoint",
    "gblend.runs.checkpoints.delete": "delete checkpoints",
    "gblend.runs.checkpoints.delete_checkpoints": "delete checkpoints",
    "gblend.runs.run_output.save_outputs": "write predictions",
    "gblend.runs.recorder.write_lines": "write records",
    "gblend.runs.run_output.save_snapshots": "write losses",
    "gblend.runs.run_output.write_json": "write a document",
    "gblend.runs.run_output.save_checkpoint": "write parameters",
    "gblend.runs.runner.write_json": "write a document",
}
"""Functions, named where they are called, and what they do."""

SAVED = "have saved a checkpoint"

ON_WORKER_0 = tuple(a for a in WATCHED.values() if a.split()[0] in ("save", "complete", "delete", "write"))
"""Actions that worker 0 does alone, or more often than the others."""


class StoppedError(Exception):
    """Stands for the end of the process."""


@contextmanager
def stop_when(due: Callable[[list[str]], object], *, ignore: Container[str] = ()) -> Iterator[list[str]]:
    """Stop runs at the first moment at which ``due`` returns true.

    Args:
        due: Called with all moments so far, named ``<stage>: <action>``.
        ignore: Actions that are no moments.
    """
    moments: list[str] = []
    trainers: list[Trainer] = []

    def add_moment(action: str) -> None:
        moments.append(f"{trainers[-1].stage}: {action}" if trainers else action)
        if due(moments):
            raise StoppedError(moments[-1])

    def watch(function: Callable, action: str) -> Callable:
        def call(*args: Any, **options: Any) -> Any:
            add_moment(action)
            return function(*args, **options)

        return call

    train, write = Trainer.train, CheckpointManager.write

    def watched_train(self: Trainer) -> None:
        trainers.append(self)
        train(self)

    def watched_write(self: CheckpointManager, state: Any, *, at: str) -> None:
        write(self, state, at=at)
        add_moment(SAVED)

    with pytest.MonkeyPatch.context() as patch:
        for name, action in WATCHED.items():
            if action not in ignore:
                module, _, function = name.rpartition(".")
                patch.setattr(name, watch(getattr(importlib.import_module(module), function), action))
        patch.setattr(Trainer, "train", watched_train)
        patch.setattr(CheckpointManager, "write", watched_write)
        yield moments


def stop_repeatedly(run: Callable[[], object], *, ignore: Container[str] = (), others: bool = True) -> list[str]:
    """Start a run again and again until it finishes, stopped once at every kind of moment and at some others.

    Each stop is at a new kind of moment or after a new checkpoint, so the run makes progress every time.

    Args:
        run: Starts the run.
        ignore: Actions that are no moments.
        others: Whether to stop also where the run has been stopped at the same kind of moment before.

    Returns:
        The moments at which the run was stopped.
    """
    stops: list[str] = []

    def due(moments: list[str]) -> bool:
        saves = [at for at, moment in enumerate(moments) if moment.endswith(SAVED)]
        return moments[-1] not in stops or bool(others and saves and len(moments) - 1 == saves[0] + len(stops) % 9)

    while True:
        try:
            with stop_when(due, ignore=ignore):
                run()
            return stops
        except StoppedError as stop:
            stops.append(str(stop))


def stop_before(run: Callable[[], object], moment: str, *, times: int = 1) -> None:
    """Stop a run when it reaches a moment for the ``times``-th time."""
    with pytest.raises(StoppedError), stop_when(lambda moments: moments.count(moment) == times):
        run()


def after_update(number: int, action: Callable[[torch.optim.Optimizer], object]) -> tuple[RemovableHandle, list[int]]:
    """Call ``action`` after so many updates of any optimizer. Return the hook, and a list with an item per update."""
    updates: list[int] = []

    def count(optimizer: torch.optim.Optimizer, *_: object) -> None:
        updates.append(1)
        if len(updates) == number:
            action(optimizer)

    return register_optimizer_step_post_hook(count), updates


def files_below(directory: Path) -> dict[str, Path]:
    """Return all files in a directory by their relative paths."""
    return {str(path.relative_to(directory)): path for path in sorted(directory.rglob("*")) if path.is_file()}


def assert_same_run(actual: Path, expected: Path) -> None:
    """Check that two run directories are equal to the bit, except for times: in ``result.json``, and of steps."""
    assert_same_files(actual, expected)


def assert_same_files(actual: Path, expected: Path, *, but: Container[str] = ()) -> None:
    """Check the same, without the files in ``but``."""
    files, expected_files = (
        {name: path for name, path in files_below(directory).items() if name not in but and path.name != STEPS_FILE}
        for directory in (actual, expected)
    )
    assert list(files) == list(expected_files)
    assert "result.json" in files
    for name, path in files.items():
        pair = (path, expected_files[name])
        if name == "result.json":
            documents = [read_json(str(file)) for file in pair]
            assert all(document.pop("seconds") > 0 for document in documents)
            assert documents[0] == documents[1]
        elif name.endswith(".pt"):
            tensors, expected_tensors = (torch.load(file, weights_only=True) for file in pair)
            assert tensors.keys() == expected_tensors.keys()
            for key, tensor in tensors.items():
                assert torch.equal(tensor, expected_tensors[key]), f"{name}: {key}"
        elif name.endswith(".npz"):  # Equal arrays have other bytes if a file was written without seeking.
            arrays, expected_arrays = (dict(np.load(file)) for file in pair)
            assert arrays.keys() == expected_arrays.keys()
            for key, values in arrays.items():
                assert values.dtype == expected_arrays[key].dtype, f"{name}: {key}"
                assert values.shape == expected_arrays[key].shape, f"{name}: {key}"
                assert values.tobytes() == expected_arrays[key].tobytes(), f"{name}: {key}"
        else:
            assert path.read_bytes() == expected_files[name].read_bytes(), name


@contextmanager
def killing(command: str, *, when: Callable[[], bool] = lambda: True) -> Iterator[list[int]]:
    """Kill one process of this test's cluster whose command line starts with ``command``, once ``when`` is true."""
    killed: list[int] = []
    done = threading.Event()

    def watch() -> None:
        while not killed and not done.wait(0.02):
            if when():
                for process in descendants(os.getpid()):
                    if not killed and process.command.startswith(command):
                        os.kill(process.pid, signal.SIGKILL)
                        killed.append(process.pid)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield killed
    finally:
        done.set()
        thread.join()
