"""Run a function on each rank of a process group, in forked processes and without Ray."""

import multiprocessing
import tempfile
from collections.abc import Callable

import torch


def _work(rank: int, workers: int, rendezvous: str, function: Callable[..., object], arguments: tuple) -> None:
    torch.set_num_threads(1)
    torch.distributed.init_process_group("gloo", f"file://{rendezvous}", rank=rank, world_size=workers)
    function(*arguments)
    torch.distributed.destroy_process_group()


def run_on_workers(workers: int, function: Callable[..., object], *arguments: object) -> set[int | None]:
    """Return the exit codes of the workers."""
    start = multiprocessing.get_context("forkserver").Process
    with tempfile.TemporaryDirectory() as folder:
        group = [
            start(target=_work, args=(rank, workers, f"{folder}/group", function, arguments)) for rank in range(workers)
        ]
        for process in group:
            process.start()
        for process in group:
            process.join()
    return {process.exitcode for process in group}
