"""The event files of TensorBoard. They are rewritten when a run resumes, because no other program writes them."""

import io
import os
import time
from collections.abc import Mapping
from typing import Any

from gblend.storage.files import Store, require_ownership
from gblend.storage.own_files import delete_own

FILE_BYTES = 1 << 18
"""A file of this size is followed by a new one. Object stores cannot append, so each upload has a whole file."""


class TensorBoard:
    """The curves of a run in a directory at any path or URL. TensorBoard only encodes them."""

    def __init__(self, directory: str) -> None:
        self._store = Store(directory)
        delete_own(directory, r"events\.out\.tfevents\..*")
        self.records = self.step = self._files = 0
        self._started_s = int(time.time())
        self._start_file()

    def write(self, number: int, epoch: int, values: Mapping[str, float]) -> None:
        """Add the values of one record."""
        self.write_step(epoch, values)

    def write_step(self, step: int, values: Mapping[str, float]) -> None:
        """Add values at a position of their curves."""
        self._add(step=step, summary={"value": [{"tag": tag, "simple_value": value} for tag, value in values.items()]})

    def flush(self) -> None:
        """Store what has been added. After an error, the next call stores it."""
        data = self._events.getvalue()
        if len(data) == self._stored_bytes:
            return
        if self._store.is_local:  # In place, because a running TensorBoard keeps the file open.
            require_ownership()
            os.makedirs(self._store.root, exist_ok=True)
            with open(self._store.path(self._name), "ab") as file:
                file.write(data[file.tell() :])
        else:
            self._store.put(self._name, data)
        self._stored_bytes = len(data)
        if len(data) >= FILE_BYTES:
            self._start_file()

    def close(self) -> None:
        """Store the rest."""
        self.flush()

    def _start_file(self) -> None:
        self._name = f"events.out.tfevents.{self._started_s}.gblend.{self._files:06d}"  # They are read in this order.
        self._events, self._stored_bytes = io.BytesIO(), 0
        self._files += 1
        self._add(file_version="brain.Event:2")

    def _add(self, **fields: Any) -> None:
        from tensorboard.compat.proto.event_pb2 import Event  # pyright: ignore[reportAttributeAccessIssue]
        from tensorboard.summary.writer.record_writer import RecordWriter

        RecordWriter(self._events).write(Event(wall_time=time.time(), **fields).SerializeToString())
