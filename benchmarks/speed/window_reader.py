"""Reads training windows of ``paper-r3d50`` with the code of any checkout, for `benchmarks.speed.guide_path`.

    python benchmarks/speed/window_reader.py DATA LOADER_PROCESSES CACHE_DIRECTORY

For every line of its standard input, it reads some shuffled batches and prints the CPU seconds for a window: its own
and those of its loader processes. It imports only names that release 0.6.0 has, too.
"""

import os
import sys
import time
from dataclasses import replace

import cv2
import numpy as np
import torch

from benchmarks.shared.processes import descendants
from gblend.data.batches import training_loader
from gblend.data.run_data import load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.recipes import paper_r3d50
from gblend.storage.shard_cache import ShardCache

BATCH, BATCHES = 24, 8
"""A batch is that of one of eight GPUs."""

CACHE_BYTES = 2**20
"""Room for the indexes, and not for the dataset."""


def cpu_s() -> float:
    """Return the CPU time of this process and of all below it."""
    return time.process_time() + sum(process.cpu_s for process in descendants(os.getpid()))


def main() -> None:
    data, processes, cache = sys.argv[1:]
    cv2.setNumThreads(1)
    torch.set_num_threads(1)
    recipe = paper_r3d50()
    settings = LoaderSettings(
        processes=int(processes), cache=ShardCache(cache, limit_bytes=CACHE_BYTES), memory_bytes=0
    )
    train = load_run_data(data, replace(recipe, blend=replace(recipe.blend, holdout_share=0.0)), settings).train
    pinned: dict[str, torch.Tensor] = {}
    for line in sys.stdin:
        order = np.random.default_rng(int(line)).permutation(len(train))
        batches = np.resize(order, (BATCHES, BATCH)).tolist()
        started_s = cpu_s()
        for batch in training_loader(train, batches, (int(line),), 0):
            for name, values in batch.arrays.items():
                if values.is_shared():  # For a GPU, it would be copied into pinned memory, which PyTorch reuses.
                    pinned.setdefault(name, torch.empty_like(values)).copy_(values)
        print((cpu_s() - started_s) / (BATCH * BATCHES), flush=True)


if __name__ == "__main__":
    main()
