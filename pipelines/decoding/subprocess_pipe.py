"""Start the child process that decodes clips, and exchange messages with it.

    child, at its start    {ready: true, versions}
    worker, request        {request, features, limits, window_s}
    child, clip            {index, presence, notes, batches: [[modality, bytes], ...]}, then the bytes of the batches
    child, failed clip     {index, failure}
    child, end of request  {end: true}

    worker, length         {measure: entry}
    child, length          {length_s, frames_per_s, ...}; {} if the file cannot be opened

Every message is JSON text behind its length in 4 bytes; the batches are Arrow record batches. Neither side unpickles
anything, because a malicious file may control the child process. It can also crash the process, hang it or damage its
memory. Every read and write therefore has a time limit.
"""

import json
import os
import select
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from threading import Lock
from typing import Any

from gblend.pipelines.decoding.clip_types import AudioFile, ClipRequest, SourceRequest
from gblend.pipelines.decoding.errors import DecoderStartError
from gblend.pipelines.media.root import MediaEntry, MediaRoot
from gblend.process.fork_server import current_environment
from gblend.process.import_path import import_path
from gblend.process.system import grow_pipe, require_unix

LENGTH = struct.Struct("<I")

GRACE_S = 10.0
"""How much longer than ``DecodeLimits.max_decode_s`` a clip may take before the worker kills the child process."""


def pack_json(values: dict[str, Any]) -> bytes:
    """Return JSON text behind its length.

    >>> len(pack_json({"end": True}))
    17
    """
    text = json.dumps(values).encode()
    return LENGTH.pack(len(text)) + text


def request_from_json(values: dict[str, Any]) -> SourceRequest:
    """Read a request that was written with ``dataclasses.asdict``.

    >>> from dataclasses import asdict
    >>> entry, clip = MediaRoot(url="videos").entry("a.mp4"), ClipRequest(clip_id="a", start_s=None, end_s=2.0)
    >>> request = SourceRequest(entry=entry, clips=(clip,), modalities=())
    >>> request_from_json(json.loads(json.dumps(asdict(request)))) == request
    True
    """
    clips = tuple(ClipRequest(**clip) for clip in values["clips"])
    audio = values["audio"] and AudioFile(**values["audio"])
    entry, modalities = entry_from_json(values["entry"]), tuple(values["modalities"])
    return SourceRequest(**{**values, "entry": entry, "clips": clips, "audio": audio, "modalities": modalities})


def entry_from_json(values: dict[str, Any]) -> MediaEntry:
    """Read an entry that was written with ``dataclasses.asdict``."""
    return MediaEntry(**{**values, "root": MediaRoot(**values["root"])})


START_S = 120.0
"""Time that a child process may take to start and to import its modules on a busy machine."""

MAX_JSON_BYTES = 1 << 24
"""A longer message comes from a child process with damaged memory, and is not read."""

PIPE_BYTES = 1 << 20
"""Size of the pipe for results. A usual clip fits, so the child decodes the next clip while the worker writes files."""

SETTINGS = {"OMP_NUM_THREADS": "1", "MALLOC_MMAP_THRESHOLD_": str(64 << 20), "MALLOC_TRIM_THRESHOLD_": str(128 << 20)}
"""Environment variables of the process. By default, the C library returns the memory of every larger array to the
system, which takes a twentieth of the time of a clip."""


class ChildDiedError(Exception):
    """The child process ended during a request or sent something that is no result."""


class ChildHungError(Exception):
    """The child process did not respond in time."""


def _waiter(descriptor: int, event: int, timeout_s: float) -> Callable[[], None]:
    """Return a function that waits until a pipe is ready. All calls together may take ``timeout_s``."""
    deadline_s, poll = time.monotonic() + timeout_s, select.poll()
    poll.register(descriptor, event)

    def wait() -> None:
        left_s = deadline_s - time.monotonic()
        if left_s <= 0 or not poll.poll(left_s * 1000):
            raise ChildHungError(f"no response in {timeout_s:.0f} s")

    return wait


class ChildProcess:
    """A child process that is started when it is needed, and again after it ended."""

    def __init__(self) -> None:
        self._versions: dict[str, str] = {}  # Known after its start.
        self._gpus: list[int | str] | None = None  # Those that it may use. None: those of this process.
        self._process: subprocess.Popen[bytes] | None = None
        self._stopped = False
        self._start_or_stop = Lock()

    def start(self) -> int:
        """Start the process unless it runs, and return its id. If it ends twice, it is a `DecoderStartError`."""
        try:
            return self._start()
        except DecoderStartError:
            return self._start()  # The first may have been killed from outside.

    def _start(self) -> int:
        if self._process is not None and self._process.poll() is None:
            return self._process.pid
        require_unix("decoding media files")
        self.close()
        gpus = {} if self._gpus is None else {"CUDA_VISIBLE_DEVICES": ",".join(map(str, self._gpus))}
        with self._start_or_stop:
            self._require_not_stopped()
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", "gblend.pipelines.decoding.subprocess_main"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env={**current_environment(), **SETTINGS, **gpus, "PYTHONPATH": import_path()},
                bufsize=0,
                process_group=0,  # Ctrl-C reaches the whole group of a terminal, and the child would print a traceback.
            )
        assert self._process.stdout is not None
        grow_pipe(self._process.stdout.fileno(), PIPE_BYTES)
        try:
            self._versions = self.read_json(START_S)["versions"]
        except (ChildDiedError, ChildHungError) as error:
            self.close()
            raise DecoderStartError(f"the decoder process does not start: {error}; see the worker's log") from None
        return self._process.pid

    def versions(self) -> dict[str, str]:
        """Return the versions of the libraries that affect the stored values."""
        if not self._versions:
            self.start()
        return self._versions

    def use_gpus(self, gpus: Sequence[int | str]) -> None:
        """Let the process see these GPUs and no others. Without a call, it sees those of this process."""
        if self._gpus != list(gpus):
            self.close()  # The next one starts with these GPUs.
            self._gpus = list(gpus)

    def stop(self) -> None:
        """End the process for good, from any thread. The thread that uses it gets a `DecoderStartError`."""
        with self._start_or_stop:
            self._stopped = True
            if self._process is not None:
                self._process.kill()

    def _require_not_stopped(self) -> None:
        if self._stopped:
            raise DecoderStartError("the job has ended")

    def write(self, data: bytes, timeout_s: float) -> None:
        """Send bytes. They may exceed the size of the pipe, and the child process may no longer read."""
        assert self._process is not None
        assert self._process.stdin is not None
        descriptor = self._process.stdin.fileno()
        os.set_blocking(descriptor, False)
        wait = _waiter(descriptor, select.POLLOUT, timeout_s)
        view = memoryview(data)
        while view:
            wait()
            try:
                view = view[os.write(descriptor, view) :]
            except BlockingIOError:
                pass
            except BrokenPipeError:
                raise ChildDiedError(self._exit_text()) from None

    def read(self, size: int, timeout_s: float) -> bytearray:
        """Receive exactly ``size`` bytes."""
        assert self._process is not None
        assert self._process.stdout is not None
        descriptor = self._process.stdout.fileno()
        wait = _waiter(descriptor, select.POLLIN, timeout_s)
        data = bytearray(size)
        view, received = memoryview(data), 0
        while received < size:
            wait()
            count = os.readv(descriptor, [view[received:]])
            if count == 0:
                raise ChildDiedError(self._exit_text())
            received += count
        return data

    def read_json(self, timeout_s: float) -> dict[str, Any]:
        """Receive a JSON object."""
        (length,) = LENGTH.unpack(self.read(LENGTH.size, timeout_s))
        if length > MAX_JSON_BYTES:
            raise ChildDiedError("its response made no sense")
        try:
            values = json.loads(self.read(length, timeout_s))
        except (RecursionError, ValueError) as error:
            raise ChildDiedError(f"its response made no sense: {error}") from None
        if not isinstance(values, dict):
            raise ChildDiedError("its response made no sense")
        return values

    def _exit_text(self) -> str:
        assert self._process is not None
        try:
            status = self._process.wait(GRACE_S)
        except subprocess.TimeoutExpired:
            return "it closed its output"
        if status >= 0:
            return f"it exited with status {status}"
        return f"it was ended by {signal.Signals(-status).name}"

    def close(self) -> None:
        """Kill the process."""
        if self._process is not None:
            for pipe in (self._process.stdin, self._process.stdout):
                if pipe is not None:
                    pipe.close()
            self._process.kill()
            self._process.wait()
            self._process = None
