"""The fork server: a clean process that has imported PyTorch once, and from which workers and loaders are forked.

A plain fork of the driver would copy its threads, and any lock that one of them holds. A spawned process would import
PyTorch again.
"""

import json
import multiprocessing
import os
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from types import ModuleType
from typing import Any

from gblend.process.fork_server_setup import USER_VARIABLES
from gblend.process.global_state import environment_variables
from gblend.process.import_path import import_path
from gblend.process.system import prepare_child_processes

WORKER_IMPORTS = ("gblend.workers.local_worker", "torch._dynamo", "pandas")
"""The first optimizer of a worker would import the second, and its first Arrow array the third."""


_starting, _hiding_main = threading.Lock(), threading.Lock()


def fork_server(work: str = "training", imports: Sequence[str] = WORKER_IMPORTS) -> Any:
    """Return the context that starts processes for some work.

    The first call in a process starts the server and decides its imports. It does not wait for them, so an early call
    lets the server import PyTorch on another core.
    """
    prepare_child_processes(work)  # It refuses the systems that lack the next module.
    from multiprocessing import forkserver

    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["gblend.process.fork_server_setup", *imports])
    # The server runs as `python -c`, and `multiprocessing` takes no environment for it.
    variables = {"PYTHONPATH": import_path(), "PYTHONSAFEPATH": "1"}
    with _starting:
        variables[USER_VARIABLES] = json.dumps({name: os.environ.get(name) for name in variables})
        with environment_variables(variables):
            forkserver.ensure_running()
    return context


def current_environment() -> dict[str, str]:
    """Return the environment variables, without those that another thread sets while it starts the server."""
    with _starting:
        return dict(os.environ)


@contextmanager
def without_main_module() -> Iterator[None]:
    """Hide the main module from `multiprocessing`, which would run it again in the new process.

    So a user's script needs no ``if __name__ == "__main__"`` to train or to predict.
    """
    with _hiding_main:  # A second thread would take the substitute for the main module, and restore that.
        main = sys.modules["__main__"]
        sys.modules["__main__"] = ModuleType("__main__")
        try:
            yield
        finally:
            sys.modules["__main__"] = main
