"""Measures how long training waits for batches from shards (the second table of `benchmarks.speed.step`).

Without loader processes, this is the time to read all batches. With them, training waits only if they are too slow,
which depends on the number of cores. The last row of a task has no loader processes either, but finds most images in
memory, as the later runs of a comparison do. The time is elapsed time.
"""

import itertools
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any
from unittest import mock

import torch

from benchmarks.speed.loader import Task
from gblend.data.batches import training_loader
from gblend.data.run_data import load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.networks.make_model import make_model
from gblend.training.loop import EpochRange, train

EPOCHS_BEFORE = 20
"""Epochs that are read before training on images in memory. With 8 of 100 images in a window, they need most images."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Waiting:
    """Time of one training."""

    steps: int
    """Number of measured steps."""
    total_s: float
    """Elapsed time."""
    waited_s: float
    """Part of `total_s` that training waited for batches."""


def measure_waiting(
    data: str, task: Task, *, processes: int, epochs: int, device: torch.device, epochs_before: int = 0
) -> Waiting:
    """Train and measure the time. One more epoch comes first and is not measured, because processes start in it.

    Args:
        data: Dataset directory, as `benchmarks.speed.loader.write_clips` makes it.
        task: Windows to read. The model is that of the recipe small-cpu.
        processes: Number of loader processes.
        epochs: Number of measured epochs.
        device: Device of the model.
        epochs_before: Number of epochs whose windows are read before, and stay in memory. With 0, nothing does.
    """
    config = task.config()
    memory_bytes = None if epochs_before else 0
    loaded = load_run_data(data, config, LoaderSettings(processes=processes, device=device, memory_bytes=memory_bytes))
    for epoch in range(epochs_before):
        for _ in training_loader(loaded.train, [[clip] for clip in range(len(loaded.train))], (epoch,)):
            pass
    model = make_model(loaded.modalities, loaded.classes, config.model, seed=0).to(device)
    weights = dict.fromkeys(model.head_names, 1.0 / len(model.head_names))
    waits_s: list[float] = []

    def timed(*arguments: Any) -> Iterator[Any]:
        batches = iter(training_loader(*arguments))
        while True:
            started_s = time.perf_counter()
            batch = next(batches, None)
            waits_s.append(time.perf_counter() - started_s)
            if batch is None:
                return
            yield batch

    def train_epochs(start: int, count: int) -> None:
        position = EpochRange(start_epoch=start, epochs=count)
        train(model, loaded, config, weights=weights, position=position, seed=0)
        if device.type == "cuda":
            torch.cuda.synchronize(device)

    with mock.patch("gblend.training.loop.training_loader", timed):
        train_epochs(0, 1)
        waits_s.clear()
        started_s = time.perf_counter()
        train_epochs(1, epochs)
        total_s = time.perf_counter() - started_s
    return Waiting(steps=len(waits_s) - epochs, total_s=total_s, waited_s=sum(waits_s))


def waiting_rows(data: str, tasks: Sequence[Task], *, epochs: int, device: torch.device) -> list[list[object]]:
    """Return rows for each task: where images are, loader processes, milliseconds per step, and share of waiting."""
    rows: list[list[object]] = []
    for task, (processes, epochs_before) in itertools.product(tasks, ((0, 0), (1, 0), (2, 0), (0, EPOCHS_BEFORE))):
        result = measure_waiting(
            data, task, processes=processes, epochs=epochs, device=device, epochs_before=epochs_before
        )
        images = "in memory" if epochs_before else "in shards"
        step_ms, waiting = 1000 * result.total_s / result.steps, result.waited_s / result.total_s
        rows.append([task.name, images, processes, step_ms, waiting])
    return rows
