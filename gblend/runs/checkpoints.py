"""Checkpoints of a run in progress: saving, pruning, and finding the one to resume from.

    RUN/state/000007/shared.pt       state that all workers share, written by worker 0
                     worker-0.pt     state that only worker 0 has
                     worker-1.pt     state that only worker 1 has
                     whole.json      index, written last: size and SHA-256 of every file, and SHA-256 of the index
    RUN/state/appended/000003.pt     an item of the state's list `APPENDED`, which only grows; written once

A checkpoint can be used if its index exists and all files match it. So the storage need not rename files, which S3
cannot do, nor show them in the order in which they were written. `torch.distributed.checkpoint` is not used, because
its metadata file is a pickle.

The two newest complete checkpoints are kept, because a machine may fail before its disk holds all of the newest. All
workers resume from the same one, or all start from the beginning.
"""

import hashlib
import io
import json
import logging
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Literal

import torch

from gblend.errors import InputError
from gblend.networks import distributed
from gblend.schemas.features import fingerprint_of
from gblend.storage.documents import write_json
from gblend.storage.files import Store, delete, list_directory, make_parent, read_bytes, write_bytes
from gblend.storage.own_files import delete_own
from gblend.storage.uploads import open_for_writing
from gblend.training.train_state import APPENDED, State, merge_per_worker, split_per_worker

logger = logging.getLogger(__name__)


FORMAT = 3
"""Version of the file format."""

READABLE_FORMATS = (2, 3)
"""Format 2 has no `APPENDED`. Checkpoints of other formats are not used."""

CHECKPOINT_NAME = r"\d{6,7}"

INDEX_FILE, SHARED_FILE = "whole.json", "shared.pt"

WRITE_BYTES = 1 << 20
"""Size of the writes to the storage."""

NONE = 0
"""Stands for "no checkpoint" or "no workers" in numbers that workers exchange. Checkpoints are numbered from 1."""


class UnusableError(Exception):
    """A checkpoint cannot be used; the message says why."""


@dataclass(kw_only=True)
class CheckpointManager:
    """Saves, prunes and loads the checkpoints of one run. All workers call every method together."""

    directory: str
    """Path or fsspec URL on storage that all workers share. It is created when needed."""
    settings: Mapping[str, Any]
    """Settings that identify the run, as JSON values. Checkpoints made with other settings are not used."""
    device: torch.device = field(default_factory=lambda: torch.device("cpu"))
    """Device on which workers exchange numbers."""
    other_sizes: Literal["refuse", "allow"] = "refuse"
    """Whether another number of workers may resume the run."""
    number: int = NONE
    """Number of the newest checkpoint, complete or not."""
    usable: list[int] = field(default_factory=list)
    """Numbers of the usable checkpoints, at most two, the newest last; on worker 0 only."""
    obsolete: list[int] = field(default_factory=list)
    """Numbers of the checkpoints to delete after the next save; on worker 0 only."""
    appended: list[dict[str, Any]] = field(default_factory=list)
    """Size and SHA-256 of the items of `APPENDED` that are saved; on worker 0 only."""
    written_bytes: list[int] = field(default_factory=list)
    """Size of each checkpoint that this process has written; on worker 0 only."""

    def newest(self) -> State | None:
        """Load the newest checkpoint that every worker can read; None if there is none.

        If another number of workers saved it and ``other_sizes`` refuses that, it is an `InputError`.
        """
        is_first = distributed.rank() == 0
        numbers = checkpoint_numbers(self.directory) if is_first else []
        # Worker 0 decides for all, so that no worker fails while the others wait for it.
        workers = self._broadcast(saved_by(self.directory, self.settings) or NONE if is_first else NONE)
        if self.other_sizes == "refuse" and workers != NONE:
            require_workers(self.directory, workers, distributed.world_size())
        self.number = self._broadcast(max(numbers, default=NONE))
        self.usable, self.obsolete, self.appended = [], list(numbers), []
        while (number := self._broadcast(numbers.pop() if numbers else NONE)) != NONE:
            path, state, reason = checkpoint_path(self.directory, number), None, ""
            try:
                state = _load(path, self.settings)
            except UnusableError as error:
                reason = str(error)
            failing = distributed.first_rank_without(state is not None, device=self.device)
            if failing is None:
                if is_first:
                    self.obsolete.remove(number)
                    self.usable, self.appended = [number], read_index(path, self.settings).get(APPENDED, [])
                return state
            if failing == distributed.rank():
                logger.info(f"{path} is not used: {reason}")
        if self.number != NONE and is_first:
            logger.info(f"{self.directory} holds no state that can be used: the run starts anew")
        return None

    def start_anew(self) -> None:
        """Give up the checkpoint that `newest` has returned. The next save deletes it."""
        self.usable, self.obsolete, self.appended = [], [*self.obsolete, *self.usable], []

    def write(self, state: State, *, at: str) -> None:
        """Save a checkpoint, then delete the obsolete ones. ``at`` says how far the run is."""
        self.number += 1
        path = checkpoint_path(self.directory, self.number)
        shared, per_worker = split_per_worker(state)
        items = shared.pop(APPENDED, [])
        worker_files = self._gather(save_state(per_worker, f"{path}/{worker_file(distributed.rank())}"))
        if distributed.rank() != 0:
            return
        for number in range(len(self.appended), len(items)):
            size, sha256 = save_state(items[number], f"{self.directory}/{appended_file(number)}")
            self.appended.append({"bytes": size, "sha256": sha256})
        files = {SHARED_FILE: save_state(shared, f"{path}/{SHARED_FILE}")}
        files |= {worker_file(rank): saved for rank, saved in enumerate(worker_files)}
        index = {
            "format": FORMAT,
            "at": at,
            "workers": distributed.world_size(),
            "settings": fingerprint_of(self.settings),
            "files": {name: {"bytes": size, "sha256": sha256} for name, (size, sha256) in files.items()},
            APPENDED: self.appended,
        }
        write_index(path, index)
        self.written_bytes.append(sum(size for size, _ in files.values()))
        self.obsolete += self.usable[:-1]
        self.usable = [*self.usable[-1:], self.number]
        while self.obsolete:
            delete(checkpoint_path(self.directory, self.obsolete.pop()))

    def delete(self) -> None:
        """Delete all checkpoints."""
        if distributed.rank() == 0:
            delete_checkpoints(self.directory)

    def _broadcast(self, number: int) -> int:
        return distributed.broadcast_int(number, device=self.device)

    def _gather(self, saved: tuple[int, str]) -> list[tuple[int, str]]:
        """Return size and SHA-256 of every worker's file. All workers have written their files when this returns."""
        size, sha256 = saved
        rows = torch.zeros(distributed.world_size(), 1 + len(bytes.fromhex(sha256)), dtype=torch.int64)
        rows[distributed.rank()] = torch.tensor([size, *bytes.fromhex(sha256)])
        gathered = distributed.all_reduce_sum(rows.to(self.device)).tolist()
        return [(size, bytes(sha256).hex()) for size, *sha256 in gathered]


def saved_by(directory: str, settings: Mapping[str, Any]) -> int | None:
    """Return the number of workers that saved the newest checkpoint with a valid index; None if there is none."""
    for number in reversed(checkpoint_numbers(directory)):
        with suppress(UnusableError):  # `CheckpointManager.newest` reports it.
            return read_index(checkpoint_path(directory, number), settings)["workers"]
    return None


def saved_position(directory: str) -> str:
    """Return how far the run of the newest checkpoint is, as a value to compare with others; empty if there is none.

    The number of the checkpoint would not do: a run that resumes may save again before it has made a step.
    """
    for number in reversed(checkpoint_numbers(directory)):
        with suppress(UnusableError):
            return read_index(checkpoint_path(directory, number), None)["at"]
    return ""


def require_workers(directory: str, saved_by: int, workers: int) -> None:
    """Raise `InputError` if another number of workers than ``workers`` saved the checkpoints in a directory."""
    if saved_by != workers:
        raise InputError(
            f"{directory} was saved by {saved_by} workers, and this run has {workers}; BatchNorm and dropout depend on "
            f"their number: use --workers {saved_by}, allow another number with --min-workers, or delete the directory "
            "to train from the start"
        )


def copy_checkpoint(directory: str, settings: Mapping[str, Any], *, of: str, their_settings: Mapping[str, Any]) -> None:
    """Replace the checkpoints of a run by the newest one of another run, to resume from it with other settings.

    The caller makes sure that both settings mean the same training up to that point.
    """
    delete_checkpoints(directory)
    for number in reversed(checkpoint_numbers(of)):
        source, target = checkpoint_path(of, number), checkpoint_path(directory, number)
        try:
            index = read_index(source, their_settings)
            files = {f"{target}/{name}": read_checked(source, name, saved) for name, saved in index["files"].items()}
            files |= {f"{directory}/{name}": stored for name, stored in _read_appended(of, index)}
        except UnusableError:
            continue
        for path, stored in files.items():
            write_bytes(path, stored)
        write_index(target, {**index, "settings": fingerprint_of(settings)})
        return
    raise InputError(f"{of} holds no state that can be used, so no other run can resume from it")


def _load(path: str, settings: Mapping[str, Any]) -> State:
    """Load the state from which this worker resumes."""
    index = read_index(path, settings)
    shared, workers = load_state(path, index, SHARED_FILE), index["workers"]
    if items := [_parse(stored) for _, stored in _read_appended(path.rpartition("/")[0], index)]:
        shared[APPENDED] = items
    if workers == distributed.world_size():
        return shared | load_state(path, index, worker_file(distributed.rank()))
    return shared | merge_per_worker([load_state(path, index, worker_file(rank)) for rank in range(workers)])


def _read_appended(directory: str, index: Mapping[str, Any]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the contents of each appended file of a checkpoint, or raise `UnusableError`."""
    for number, saved in enumerate(index.get(APPENDED, [])):
        yield appended_file(number), read_checked(directory, appended_file(number), saved)


def appended_file(number: int) -> str:
    """Return the name of the file with an item of `APPENDED`, relative to the directory of all checkpoints."""
    return f"{APPENDED}/{number:06d}.pt"


def checkpoint_numbers(directory: str) -> list[int]:
    """Return the numbers of all checkpoints in a directory in ascending order, including incomplete ones."""
    return sorted(int(name) for name in list_directory(directory) if re.fullmatch(CHECKPOINT_NAME, name))


def delete_checkpoints(directory: str) -> None:
    """Delete all checkpoints in a directory."""
    delete_own(f"{directory}/{APPENDED}", rf"{CHECKPOINT_NAME}\.pt")
    delete_own(directory, CHECKPOINT_NAME)


def checkpoint_path(directory: str, number: int) -> str:
    """Return the path of the checkpoint with this number."""
    return f"{directory}/{number:06d}"


def worker_file(rank: int) -> str:
    """Return the name of the file with the state that only one worker has."""
    return f"worker-{rank}.pt"


def save_state(state: State, path: str) -> tuple[int, str]:
    """Write a state to a file. Return the size in bytes and the SHA-256 of the file."""

    def save(fs: Any, name: str) -> tuple[int, str]:
        make_parent(fs, name)
        with open_for_writing(fs, name) as file:
            hashing_file = _HashingFile(file)
            with io.BufferedWriter(hashing_file, WRITE_BYTES) as buffer:  # PyTorch writes a few bytes at a time.
                try:
                    torch.save(state, buffer)
                except RuntimeError as error:  # After a failed write, PyTorch fails again when it closes its archive.
                    raise error.__context__ or error from None
        return hashing_file.size, hashing_file.digest.hexdigest()

    return Store(path).change("", save)


def load_state(path: str, index: Mapping[str, Any], name: str) -> State:
    """Read the state in one file of a checkpoint, or raise `UnusableError`."""
    return _parse(read_checked(path, name, index["files"][name]))


def _parse(stored: bytes) -> State:
    return torch.load(io.BytesIO(stored), weights_only=True, map_location="cpu")


def read_checked(path: str, name: str, expected: Mapping[str, Any]) -> bytes:
    """Read one file of a checkpoint, or raise `UnusableError` if it does not match its entry in the index."""
    stored = _read(path, name)
    if len(stored) != expected["bytes"]:
        raise UnusableError(f"{name} has {len(stored)} bytes instead of {expected['bytes']}")
    if hashlib.sha256(stored).hexdigest() != expected["sha256"]:
        raise UnusableError(f"the contents of {name} are not those that were written")
    return stored


def write_index(path: str, index: Mapping[str, Any]) -> None:
    """Write the index of a checkpoint, which makes the checkpoint usable."""
    write_json(f"{path}/{INDEX_FILE}", {**index, "sha256": fingerprint_of(index)})


def read_index(path: str, settings: Mapping[str, Any] | None) -> dict[str, Any]:
    """Read the index of a checkpoint, or raise `UnusableError`. Without settings, any are accepted."""
    stored = _read(path, INDEX_FILE)
    try:
        index = json.loads(stored)
        written = index.pop("sha256")
    except (ValueError, KeyError, TypeError, AttributeError):  # The file is not JSON, or another document.
        raise UnusableError(f"{INDEX_FILE} is not as it was written") from None
    if written != fingerprint_of(index):
        raise UnusableError(f"the contents of {INDEX_FILE} are not those that were written")
    if index["format"] not in READABLE_FORMATS:
        raise UnusableError(f"it has format {index['format']}, and this version reads format {FORMAT}")
    if settings is not None and index["settings"] != fingerprint_of(settings):
        raise UnusableError("it was made with other settings")
    return index


def _read(path: str, name: str) -> bytes:
    try:
        return read_bytes(f"{path}/{name}")
    except FileNotFoundError:
        raise UnusableError(f"it has no {name}" + (", so it is not finished" if name == INDEX_FILE else "")) from None


class _HashingFile(io.RawIOBase):
    """Passes writes on to a file, and computes the size and SHA-256 of what is written."""

    def __init__(self, file: Any) -> None:
        self.file = file
        self.size = 0
        self.digest = hashlib.sha256()

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        size = memoryview(data).nbytes
        self.size += size
        self.digest.update(data)
        self.file.write(data)
        return size
