"""Loader processes for clips that arrive one by one, and that no shard holds.

Batches are cut and handed over as in `gblend.data.shared_loader`. But a ``DataLoader`` gives its processes their
dataset when they start, and returns a batch only after it has been asked for later ones. Here, each request brings its
own clips, and gets its batch at once.
"""

import logging
import multiprocessing
import signal
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from multiprocessing.connection import Connection
from queue import Empty, SimpleQueue
from typing import Any

import cv2

from gblend.data.batch_slots import BatchSlots
from gblend.data.batches import Batch, read_batch
from gblend.data.shared_loader import Failure, read_into_slot
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.process.durations import bytes_text
from gblend.process.fork_server import fork_server, without_main_module
from gblend.process.system import expect_large_tensors
from gblend.storage.shared_memory import room_for_batches

logger = logging.getLogger(__name__)


class StreamLoader:
    """Cuts up to ``size`` batches at a time. Its processes start when needed, and end when it is collected.

    Where there can be no such process, threads cut the batches. ``sharers`` loaders share this machine's ``/dev/shm``.
    """

    def __init__(self, size: int, *, batch_bytes: int, pinned: bool, sharers: int = 1) -> None:
        room_bytes = room_for_batches() / sharers
        fitting = int(min(size, room_bytes / batch_bytes))
        if fitting < size:
            logger.warning(
                f"warning: {fitting} of {size} loader processes are used, because a batch takes "
                f"{bytes_text(batch_bytes)}, and /dev/shm has {bytes_text(room_bytes)} for them; enlarge it, as with "
                "`docker run --shm-size`"
            )
        # `multiprocessing` allows no children to the workers of its pools.
        self._has_processes = fitting > 0 and not multiprocessing.current_process().daemon
        self._pinned, self._idle = pinned, SimpleQueue[_LoaderProcess]()
        self._threads = ThreadPoolExecutor(fitting or size, thread_name_prefix="gblend-loader")
        if self._has_processes:
            _context()  # The server imports PyTorch while the first clips are decoded.

    def submit(self, clips: StoredClipDataset, positions: Sequence[int]) -> Future[Batch]:
        """Start to cut a batch. The clips must be in memory. An error, or the death of a process, fails only it."""
        return self._threads.submit(self._cut_elsewhere if self._has_processes else self._cut_here, clips, positions)

    def _cut_here(self, clips: StoredClipDataset, positions: Sequence[int]) -> Batch:
        batch = read_batch(clips, (positions, None))
        return batch.pin_memory() if self._pinned else batch

    def _cut_elsewhere(self, clips: StoredClipDataset, positions: Sequence[int]) -> Batch:
        try:
            process = self._idle.get_nowait()
        except Empty:
            process = _LoaderProcess(pinned=self._pinned)
        try:
            batch = process.cut(clips, positions)
        except (EOFError, OSError) as error:
            raise RuntimeError("a loader process was killed: probably for lack of memory") from error
        self._idle.put(process)
        if isinstance(batch, Failure):
            raise batch.as_error()
        return batch


class _LoaderProcess:
    """A process that cuts one batch at a time, and so needs one slot. It ends with its connection."""

    def __init__(self, *, pinned: bool) -> None:
        context, self._slots = _context(), BatchSlots(pinned=pinned)
        self._connection, other_end = context.Pipe()
        process = context.Process(target=_serve, args=(other_end, self._slots), name="gblend-loader", daemon=True)
        with other_end, without_main_module():
            process.start()

    def cut(self, clips: StoredClipDataset, positions: Sequence[int]) -> Batch | Failure:
        self._connection.send((clips, positions))
        return self._connection.recv()


def _context() -> Any:
    return fork_server("prediction on a GPU", [__name__, "gblend.storage.h264"])


def _serve(connection: Connection, slots: BatchSlots) -> None:
    """Answer requests until the parent closes the connection, or is killed."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches all processes of a terminal. The parent reports it.
    cv2.setNumThreads(1)
    expect_large_tensors()
    with suppress(EOFError, ConnectionError):
        while True:
            clips, positions = connection.recv()
            connection.send(read_into_slot(slots, clips, (positions, None)))
