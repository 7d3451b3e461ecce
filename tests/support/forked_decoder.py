"""Decoder processes that are forked, because each new interpreter would import FFmpeg, OpenCV and Arrow again.

They run the same program, and are used in place of `subprocess.Popen`. Jobs on Ray, commands in processes of their own
and tests with the mark `real_decoders` start the real ones.
"""

import multiprocessing
import os
import subprocess
import sys
from multiprocessing.connection import Connection
from types import SimpleNamespace
from typing import Any

from gblend.pipelines.decoding import subprocess_main
from gblend.process.fork_server import fork_server


class ForkedDecoder:
    """A decoder process with the interface of `subprocess.Popen`."""

    def __init__(self, environment: dict[str, str]) -> None:
        (requests, stdin), (stdout, results) = os.pipe(), os.pipe()
        self.stdin, self.stdout = os.fdopen(stdin, "wb", 0), os.fdopen(stdout, "rb", 0)
        # Connections are the objects whose descriptors multiprocessing can send.
        ends = Connection(requests, writable=False), Connection(results, readable=False)
        # A forked process has no threads yet, so it can be forked itself. The server does not know it.
        is_forked = multiprocessing.parent_process() is not None
        context = multiprocessing.get_context("fork") if is_forked else fork_server("decoding")
        # A fork copies the other ends too. With them open, it would not notice that this process was killed.
        copied = (stdin, stdout) if is_forked else ()
        arguments = (*ends, environment, copied)
        self._process = context.Process(target=run, args=arguments, daemon=True)
        self._process.start()
        self.pid = self._process.pid
        for end in ends:
            end.close()

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        if self._process.exitcode is None:
            raise subprocess.TimeoutExpired("decoder", timeout or 0.0)
        return self._process.exitcode

    def kill(self) -> None:
        self._process.kill()


def run(requests: Connection, results: Connection, environment: dict[str, str], copied: tuple[int, ...]) -> None:
    """Run the program of the decoder, in the new process."""
    for descriptor in copied:
        os.close(descriptor)
    os.environ.update(environment)
    os.dup2(requests.fileno(), 0)
    os.dup2(results.fileno(), 1)
    requests.close()
    results.close()
    try:
        subprocess_main.main()
    except BrokenPipeError:
        os._exit(1)


def start(command: list[str], *, env: dict[str, str], **options: Any) -> Any:
    if command[0] != PYTHON:  # A test wants another program.
        return subprocess.Popen(command, env=env, **options)
    return ForkedDecoder(env)


PYTHON = sys.executable

FORKED = SimpleNamespace(Popen=start, PIPE=subprocess.PIPE, TimeoutExpired=subprocess.TimeoutExpired)
"""Replaces the module `subprocess`."""
