"""Workers of Ray that are forked, because each new interpreter would import PyTorch again.

Ray's node starts this program in place of Python. It orders the worker from a server that has imported what most
workers need. The server forks itself, and the new process runs the program of Ray's workers with the arguments and the
environment that the node has given. Both processes live equally long, so that the node can end the worker.
"""

import gc
import importlib
import json
import os
import runpy
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

IMPORTED_BY_RAY = ("filelock", "jsonschema", "pandas", "pydantic.main", "requests", "rich.table", "wcwidth", "yaml")
"""What takes most of the time when Ray is imported."""

NODE_LIBRARIES = ("cv2", "pyarrow.dataset", "pyarrow.parquet", "torch")
"""The same for the jobs of gblend that train nothing."""

LIBRARIES = (*NODE_LIBRARIES, "s3fs", "torch._dynamo")
"""The same for all jobs."""

FORKING_NODES = ("-m", "tests.support.ray_worker", "nodes")
"""The ``program`` with which `benchmarks.shared.nodes.simulated_nodes` forks its workers."""

CONTEXT = "--serialized-runtime-env-context="
"""Option with the environment that a task or actor asks for."""


@contextmanager
def forked_workers(folder: Path, modules: Sequence[str]) -> Iterator[None]:
    """Fork the workers of the nodes that this process starts during a ``with`` block.

    Args:
        folder: For the program of each node.
        modules: What the servers import, beside `IMPORTED_BY_RAY`.
    """
    from unittest import mock

    from ray._private import services
    from ray._private.node import Node

    start = services.start_ray_process
    option = "--python_worker_command="

    def start_process(command: list[str], *arguments: Any, **options: Any) -> Any:
        if any(part.startswith(option) for part in command):
            name = f"gblend-tests-{os.urandom(8).hex()}"
            program = folder / name
            program.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, "-IS", __file__, name])} "$@"\n')
            program.chmod(0o700)
            python = subprocess.list2cmdline([sys.executable])  # As Ray quotes it.
            raylet = [part.replace(f"{option}{python} ", f"{option}{program} ") for part in command]
            command = [sys.executable, "-IS", __file__, "raylet", name, " ".join(modules), *raylet]
        return start(command, *arguments, **options)

    with (
        mock.patch.object(services, "start_ray_process", start_process),
        mock.patch.object(Node, "start_log_monitor"),  # It reads all logs ten times a second, for nobody.
    ):
        yield


def become_raylet(name: str, modules: str, *command: str) -> None:
    """Start the server as a child of the raylet. So the workers of a node descend from its raylet, as without forks."""
    with socket.socket(socket.AF_UNIX) as orders:  # Only the server keeps it, so orders fail if the server ends.
        orders.bind(f"\0{name}")  # Linux needs no file for it, whose path could be too long.
        orders.listen(100)
        environment = {k: v for k, v in os.environ.items() if k != "PYTHONPATH"} | {"OMP_NUM_THREADS": "1"}
        line = [sys.executable, __file__, "serve", str(orders.fileno()), str(os.getpid()), *modules.split()]
        subprocess.Popen(line, pass_fds=[orders.fileno()], env=environment)
    os.execv(command[0], command)


def start_simulated_nodes() -> None:
    """Be the program of `benchmarks.shared.nodes`."""
    from benchmarks.shared.nodes import main

    with forked_workers(Path(os.environ["RAY_TMPDIR"]), NODE_LIBRARIES) if can_fork() else nullcontext():
        main()


def start_node(folder: str) -> None:
    """Be the command `ray start`. Its workers import gblend themselves, because a job may upload another one."""
    from ray.scripts.scripts import main

    os.makedirs(folder)
    with forked_workers(Path(folder), LIBRARIES) if can_fork() else nullcontext():
        main()


def can_fork() -> bool:
    """Tell whether the system has what this module needs. Otherwise, Ray starts its workers as always."""
    try:
        os.close(os.pidfd_open(os.getpid()))
    except (OSError, AttributeError):
        return False
    return " " not in tempfile.gettempdir()  # Ray divides its commands at spaces.


def order(name: str, *arguments: str) -> None:
    """Order a worker, pass signals on to it, and wait for its end. This process has imported next to nothing."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(f"\0{name}")
        text = json.dumps([arguments, dict(os.environ), os.getcwd()]).encode()
        socket.send_fds(connection, [len(text).to_bytes(4, "big")], [1, 2])
        connection.sendall(text)
        worker = int.from_bytes(connection.recv(4), "big")
        signal.signal(signal.SIGTERM, lambda *_: os.kill(worker, signal.SIGTERM))
        with suppress(ProcessLookupError):
            select.select([os.pidfd_open(worker)], [], [])


def serve(descriptor: str, raylet_pid: str, *modules: str) -> None:
    """Fork a worker for each order, and kill it when the process that has ordered it ends."""
    sys.path[0] = str(Path(__file__).parents[2])
    gc.disable()
    for name in (*IMPORTED_BY_RAY, *modules):
        importlib.import_module(name)
    gc.freeze()
    gc.enable()
    assert "ray" not in sys.modules, "when it is imported, it reads the environment, which each worker has for itself"
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    server = socket.socket(fileno=int(descriptor))
    workers: dict[socket.socket, int] = {}
    while os.getppid() == int(raylet_pid):
        for ready in select.select([server, *workers], [], [], 1.0)[0]:
            if ready is server:
                connection, _ = server.accept()
                try:
                    workers[connection] = start(connection, [server, *workers])
                except (ValueError, ConnectionError):  # The process has ended before it could order.
                    connection.close()
            else:
                worker = workers.pop(ready)
                with suppress(ProcessLookupError):
                    signal.pidfd_send_signal(worker, signal.SIGKILL)
                os.close(worker)
                ready.close()


def start(connection: socket.socket, others: Sequence[socket.socket]) -> int:
    """Fork a worker, and return a descriptor of its process."""
    size, outputs, *_ = socket.recv_fds(connection, 4, 2)
    with connection.makefile("rb") as stream:
        ordered = json.loads(stream.read(int.from_bytes(size, "big")))
    worker = os.fork()
    if worker == 0:
        for each in (connection, *others):
            each.close()
        for output, number in zip(outputs, (1, 2), strict=True):
            os.dup2(output, number)
        try:
            work(*ordered)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(1)  # A worker ends by itself.
    for output in outputs:
        os.close(output)
    process = os.pidfd_open(worker)
    with suppress(ConnectionError):  # If nobody waits for the worker, `serve` ends it.
        connection.sendall(worker.to_bytes(4, "big"))
    return process


def work(arguments: list[str], environment: dict[str, str], folder: str) -> None:
    """Be a worker, in a new process."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    for context in [json.loads(a.removeprefix(CONTEXT)) for a in arguments if a.startswith(CONTEXT)]:
        if context["command_prefix"]:  # A submitted job works in its uploaded directory.
            command, uploaded, _ = context["command_prefix"]
            assert command == "cd"
            os.chdir(uploaded)
        os.environ.update({name: os.path.expandvars(value) for name, value in context["env_vars"].items()})
    program = next(number for number, argument in enumerate(arguments) if argument.endswith("default_worker.py"))
    sys.argv = [a for a in arguments[program:] if not a.startswith((CONTEXT, "--language="))]
    paths = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    sys.path[:1] = [os.path.dirname(sys.argv[0]), *paths]  # As Python does when it starts.
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(*sys.argv[2:])
    elif sys.argv[1] == "raylet":
        become_raylet(*sys.argv[2:])
    elif sys.argv[1] == "nodes":
        del sys.argv[1]
        start_simulated_nodes()
    elif sys.argv[1] == "start":
        start_node(sys.argv.pop(2))
    else:
        order(*sys.argv[1:])
