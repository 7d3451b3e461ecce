"""Compares how fast two checkouts read a dataset with Ray Data, for `benchmarks.speed.loader --beside`.

    python benchmarks/speed/ray_passes.py DATA

With this command, and the code of either checkout, a process reads all training clips once for every line of its
standard input, and prints the seconds. So it imports only names that earlier releases have, too.
"""

import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace

import torch

from benchmarks.shared.job import environment
from benchmarks.shared.table import table

BATCH_SIZE = 16
"""As in the recipe small-cpu."""

ENTROPY = (0, 0, 0)


def compare_passes(data: str, roots: Sequence[str], *, rounds: int) -> str:
    """Let two checkouts read a dataset in turns, after one pass that does not count. Return a table and their ratio."""
    with ExitStack() as stack:
        readers = [
            stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-P", __file__, data],
                    env={**environment(), "PYTHONPATH": root},
                    cwd=root,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
            for root in roots
        ]
        turns = [[_read_once(reader) for reader in readers] for _ in range(rounds + 1)][1:]
    rows = [[root, statistics.median(passes)] for root, passes in zip(roots, zip(*turns, strict=True), strict=True)]
    ratio = statistics.median(first / second for first, second in turns)
    return f"{table(['checkout', 's per pass'], rows)}\n\ntime of a pass, first over second, median: {ratio:.2f}"


def _read_once(reader: subprocess.Popen[str]) -> float:
    assert reader.stdin is not None
    assert reader.stdout is not None
    print(file=reader.stdin, flush=True)
    return float(reader.stdout.readline())


def main() -> None:
    from gblend.data.batches import training_batches, training_loader
    from gblend.data.run_data import load_run_data
    from gblend.recipes import small_cpu
    from gblend.workers.ray_loader import feed_from_ray
    from gblend.workers.session import connect

    torch.set_num_threads(1)
    run = load_run_data(sys.argv[1], replace(small_cpu(), modalities=("rgb", "logmel")))
    batches = training_batches(len(run.train), batch_size=BATCH_SIZE, entropy=ENTROPY, rank=0, world=1)
    with connect(num_cpus=2):
        feed_from_ray(run, readers=1, device=torch.device("cpu"))
        for _ in sys.stdin:
            started_s = time.perf_counter()
            for _ in training_loader(run.train, batches, ENTROPY):
                pass
            print(time.perf_counter() - started_s, flush=True)


if __name__ == "__main__":
    main()
