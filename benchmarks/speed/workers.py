"""Compares the results and CPU time of the same run on 1, 2 and 4 workers.

    python -m benchmarks.workers [--workers 1 2 4] [--clips 160] [--epochs 3] [--check]       (about four minutes)

Workers are processes with one thread each that communicate with gloo, as those of Ray Train do. All runs have the same
batches, which the workers share. Before training, the losses must be identical to the last bit.

With BatchNorm over all workers (``sync``), the results differ only by rounding. So the losses after training must agree
in float64, and the row for float32 shows the effect of rounding. With BatchNorm over the clips of each worker
(``local``), the results depend on the number of workers. The optimizer is SGD, because AdamW divides by small numbers,
which increases rounding errors.

The cost is the CPU time of all workers together, relative to one worker. Elapsed time would be misleading with more
workers than cores.
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import numpy as np
import torch
import torch.distributed as dist
from torch import Tensor
from torch.multiprocessing.spawn import spawn

from benchmarks.shared.table import table
from benchmarks.speed.blend_cost import write_clips
from gblend.config import OptimConfig, TrainConfig
from gblend.data.run_data import load_run_data
from gblend.methods import RunSpec
from gblend.recipes import small_cpu
from gblend.runs import source_run
from gblend.runs.finished_runs import read_run
from gblend.runs.runner import Runner
from gblend.training import forward_pass, loop, precise_bn

Norm = Literal["local", "sync"]

MAX_DIFFERENCE_NATS = 1e-6
"""Limit for the difference of holdout losses, in nats, after training in float64 with BatchNorm over all workers."""

CASES: tuple[tuple[Norm, torch.dtype], ...] = (
    ("local", torch.float32),
    ("sync", torch.float32),
    ("sync", torch.float64),
)


@dataclass(frozen=True, kw_only=True, slots=True)
class RunSummary:
    """Losses and CPU time of one run."""

    losses: np.ndarray
    """Holdout losses in nats, (epochs + 1, heads)."""
    cpu_s: float
    """CPU time of all workers for the whole run, including reading, measuring and scoring."""


def settings(norm: Norm, epochs: int) -> TrainConfig:
    """Return the recipe small-cpu, which has no dropout, with SGD."""
    base = small_cpu()
    optim = OptimConfig(name="sgd", learning_rate=0.02, momentum=0.9, weight_decay=0.0)
    blend = replace(base.blend, refit_epochs=0)
    return replace(base, modalities=("rgb", "logmel"), epochs=epochs, batch_norm=norm, optim=optim, blend=blend)


def set_precision(dtype: torch.dtype) -> None:
    """Make this process train in another precision. gblend has no setting for float64, so this replaces functions."""

    def cast(inputs: Callable[..., dict[str, Tensor]]) -> Callable[..., dict[str, Tensor]]:
        return lambda *args, **options: {name: values.to(dtype) for name, values in inputs(*args, **options).items()}

    make_model = source_run.make_model
    source_run.make_model = lambda *args, **options: make_model(*args, **options).to(dtype)
    loop.to_inputs = cast(loop.to_inputs)
    forward_pass.to_inputs = cast(forward_pass.to_inputs)
    precise_bn.to_inputs = cast(precise_bn.to_inputs)


def run_worker(rank: int, world: int, data: str, config: TrainConfig, dtype: torch.dtype, folder: str) -> None:
    """Run one worker."""
    torch.set_num_threads(1)
    set_precision(dtype)
    dist.init_process_group("gloo", init_method=f"file://{folder}/rendezvous", rank=rank, world_size=world)
    try:
        run_data = load_run_data(data, config)
        started_s = time.process_time()
        Runner(data=run_data, config=config, data_path=data).run(RunSpec(method="equal", seed=0), f"{folder}/run")
        Path(folder, f"{rank}.txt").write_text(str(time.process_time() - started_s))
    finally:
        dist.destroy_process_group()


def run_on_workers(world: int, data: str, config: TrainConfig, dtype: torch.dtype) -> RunSummary:
    """Run the training on ``world`` workers."""
    with tempfile.TemporaryDirectory() as folder:
        spawn(run_worker, args=(world, data, config, dtype, folder), nprocs=world)
        history = read_run(f"{folder}/run").history
        cpu_s = sum(float(path.read_text()) for path in Path(folder).glob("*.txt"))
    return RunSummary(
        losses=np.array([[score.loss_nats for score in record.heldout.values()] for record in history]), cpu_s=cpu_s
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--workers", type=int, nargs="+", default=[1, 2, 4])
    parser.add_argument("--clips", type=int, default=160, help="number of training clips, including the holdout set")
    parser.add_argument("--epochs", type=int, default=3)
    parser.add_argument("--check", action="store_true", help="exit with 1 if losses differ by more than rounding")
    args = parser.parse_args()
    rows: list[list[object]] = []
    largest = {"before": 0.0, "after": 0.0}
    with tempfile.TemporaryDirectory() as folder:
        data = write_clips(Path(folder), args.clips)
        for norm, dtype in CASES:
            first: RunSummary | None = None
            for world in args.workers:
                summary = run_on_workers(world, data, settings(norm, args.epochs), dtype)
                first = first or summary
                differences_nats = np.abs(summary.losses - first.losses).max(axis=1)
                differences = [f"{differences_nats[at]:.1e}" for at in (0, -1)]
                precision = str(dtype).removeprefix("torch.")
                rows.append([norm, precision, world, summary.cpu_s, summary.cpu_s / first.cpu_s, *differences])
                largest["before"] = max(largest["before"], float(differences_nats[0]))
                if dtype == torch.float64:
                    largest["after"] = max(largest["after"], float(differences_nats[-1]))
    headers = [
        "BatchNorm",
        "precision",
        "workers",
        "CPU s",
        "relative to the first",
        "loss difference before training",
        "after training",
    ]
    print(table(headers, rows))
    print(
        f"losses on {', '.join(map(str, args.workers))} workers differ by {largest['before']:.1e} before training "
        f"(limit 0), and by {largest['after']:.1e} after it in float64 with BatchNorm over all workers "
        f"(limit {MAX_DIFFERENCE_NATS:g})"
    )
    return int(args.check and (largest["before"] > 0.0 or largest["after"] > MAX_DIFFERENCE_NATS))


if __name__ == "__main__":
    sys.exit(main())
