"""The fork server: a clean process that has imported PyTorch once, and from which workers and loaders are forked.

A plain fork of the driver would copy its threads, and any lock that one of them holds. A spawned process would import
PyTorch again.
"""

import multiprocessing
from collections.abc import Sequence
from typing import Any

from gblend.process.system import prepare_child_processes

WORKER_IMPORTS = ("gblend.workers.local_worker", "torch._dynamo", "pandas")
"""The first optimizer of a worker would import the second, and its first Arrow array the third."""


def fork_server(work: str = "training", imports: Sequence[str] = WORKER_IMPORTS) -> Any:
    """Return the context that starts processes for some work. The first use in a process decides the imports."""
    prepare_child_processes(work)
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["gblend.process.fork_server_setup", *imports])
    return context


def start_fork_server() -> None:
    """Let the fork server import PyTorch on another core, before the first worker needs it."""
    fork_server()  # It refuses the systems that lack the module.
    from multiprocessing import forkserver

    forkserver.ensure_running()
