"""Decoder processes that several threads share."""

import os
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from gblend.pipelines.decoding.subprocess_client import DecoderClient


class DecoderPool:
    """Up to ``size`` decoders, each started when it is first needed. They end when the pool is closed or collected.

    A forked process starts decoders of its own, because it must not write to the pipes of its parent's.
    """

    def __init__(self, size: int) -> None:
        self.size = size
        self._idle: list[DecoderClient] = []
        self._is_closed = False
        self._reset()
        weakref.finalize(self, _close_all, self._idle)
        _pools.add(self)

    @contextmanager
    def borrow(self, *, wait: bool = True) -> Iterator[DecoderClient]:
        """Lend a decoder for a ``with`` block, as soon as one is free.

        A generator must not ``wait``: its caller may pause it for ever, or need a second decoder meanwhile. It gets an
        additional one instead.
        """
        with self._places if wait else nullcontext():
            with self._lock:
                decoder = self._idle.pop() if self._idle else DecoderClient()
            try:
                yield decoder
            finally:
                with self._lock:
                    is_kept = not self._is_closed and len(self._idle) < self.size
                    self._idle += [decoder] * is_kept
                if not is_kept:
                    decoder.close()

    def start(self) -> None:
        """Start a decoder, so that the first file need not wait for it."""
        with self.borrow() as decoder:
            decoder.start()

    def close(self) -> None:
        """End the decoders. Those that are in use end when they are given back."""
        with self._lock:
            self._is_closed = True
            _close_all(self._idle)

    def _reset(self) -> None:
        # Reentrant, because the garbage collector may end a paused generator at any moment.
        self._lock, self._places = threading.RLock(), threading.Semaphore(self.size)
        _close_all(self._idle)  # `subprocess` signals only children of this process.


_pools: weakref.WeakSet[DecoderPool] = weakref.WeakSet()


def _close_all(decoders: list[DecoderClient]) -> None:
    while decoders:
        decoders.pop().close()


def _reset_pools() -> None:
    for pool in _pools:
        pool._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_pools)
