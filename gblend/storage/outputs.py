"""Checks of an output before any work: it is permanent, writable, not in use by a live job, and shared by the nodes.

A job claims its output directory with a file of its own, and then looks for the files of others. This needs neither
locks, which object stores and some cluster file systems lack, nor an atomic rename. If two jobs start together, both
withdraw, and try again after a random time.

The file's name says which process it belongs to. On the same machine, the claim of a killed job is therefore void at
once. Jobs on other machines watch the contents, which a live job changes every few seconds. They remove a
claim that stays the same, as that of a suspended job does. A job that finds its claim removed stops without saving.

Workers on other nodes look for the same file (`find_claim`). If they do not see it, their results would be lost.

A worker that Ray has given up may still run, and reach the storage. So each attempt at a task has an owner file beside
the claim, which its writes require. That file is removed before the next attempt begins, and with its claim. No clock
takes part in this.
"""

import atexit
import logging
import os
import random
import re
import socket
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from gblend.errors import InputError, JobError, StoreError
from gblend.process.system import is_running, process_start, process_table_id
from gblend.process.termination import interrupt, stop_on_sigterm
from gblend.storage.files import CLAIM, Store, make_parent
from gblend.storage.store_errors import DISK_FAULTS, DeniedError, ObjectError

logger = logging.getLogger(__name__)

CLAIM_NAME = re.compile(rf"{re.escape(CLAIM)}(?P<table>[0-9a-f]+)-(?P<pid>\d+)-(?P<start>\d+)-[0-9a-f]+")

OWNER = ".owner-"
"""Follows the name of a claim in the names of its owner files."""

HEARTBEAT_S = 5.0
"""Time between two changes of a claim."""

SILENT_S = 30.0
"""A claim of another machine is void if it is not seen to change for this long."""

OLD_S = 600.0
"""A claim is not watched if its last change is this old, by the clock of its job and by that of the store."""

VISIBLE_S = 5.0
"""Time that a network file system may take to show a new file on another node."""

RAY_WORKING_DIRECTORY = "/runtime_resources/working_dir_files/"
"""Part of the path at which Ray unpacks the ``--working-dir`` of a submitted job."""

_held: dict[str, Store] = {}
"""The claims of this process: directories by the name of the file."""


def require_writable_file(path: str) -> None:
    """Raise `InputError` unless a file can be written at this absolute path or URL, and will stay."""
    store = Store(path)
    _require_permanent(store)
    with _explain_unwritable(path):
        if store.is_local:
            existing = next(folder for folder in Path(store.root).parents if os.path.lexists(folder))
            _try_renaming(Store(str(existing)), output=path)
        else:
            _try_deleting(Store(f"{path}.probe-{uuid.uuid4().hex[:8]}"), "", output=path)


def choose_output(named: str, default: str) -> str:
    """Return the file for a result that is also shown: the one that the user has named, else the default.

    The first must be writable. If the default is not, that is a warning, and the result is empty.
    """
    try:
        require_writable_file(named or default)
    except (InputError, StoreError) as error:
        if named:
            raise
        logger.warning(f"note: the result is not saved, unless you name a file with --out: {error}")
        return ""
    return named or default


@contextmanager
def claim_output(directory: str) -> Iterator[None]:
    """Reserve a directory for this process during a ``with`` block, in which SIGTERM ends the work in order.

    Calls within the block may claim it again. Directories that were made for the claim, and stay empty, are removed.

    Raises:
        InputError: The directory is temporary, cannot be written, or a live job writes to it.
        JobError: The claim was removed meanwhile.
    """
    store = Store(directory)
    _require_permanent(store)
    path = Path(store.root)
    made = [folder for folder in (path, *path.parents) if not os.path.lexists(folder)] if store.is_local else []
    with stop_on_sigterm():
        try:
            with _explain_unwritable(store.url):
                if not store.is_local:  # Before the claim, which could not be withdrawn.
                    _try_deleting(store, _new_claim(), output=store.url)
            with _claimed(store):
                with _explain_unwritable(store.url):
                    if store.is_local:
                        _try_renaming(store, output=store.url)
                yield
        finally:
            for folder in made:
                with suppress(OSError):  # It has results.
                    folder.rmdir()


def require_no_live_comparison(run: str) -> None:
    """Raise `InputError` if a directory has the name of a run of another job, which has claimed the one above."""
    if job := re.fullmatch(r"(.+)/(runs|probes)/[^/]+-s\d+", run):
        store = Store(job[1])
        for other in _other_claims(store):
            _require_void(store, other)
        _remove_orphans(store)


def held_claims() -> tuple[str, ...]:
    """Return the paths or URLs of this process's claims."""
    return tuple(f"{_location(store)}/{name}" for name, store in list(_held.items()))


def claim_of(directory: str) -> str | None:
    """Return the innermost claim of this process that covers a directory; None if there is none."""
    path = f"{_location(Store(directory))}/" if directory else ""
    covering = (claim for claim in held_claims() if path.startswith(f"{claim.rpartition('/')[0]}/"))
    return max(covering, key=len, default=None)


def _location(store: Store) -> str:
    return store.root if store.is_local else store.url.rstrip("/")


def find_claim(claim: str) -> str | None:
    """Return the claim of a driver if this node sees it."""
    store, deadline_s = Store(claim), time.monotonic() + VISIBLE_S
    while store.read("") is None:
        if not store.is_local or time.monotonic() > deadline_s:
            return None
        time.sleep(0.5)
        for folder in reversed(Path(claim).parents):  # Opening a directory makes NFS refresh it.
            with suppress(OSError):
                os.scandir(folder).close()
    return claim


@contextmanager
def new_owner(claim: str | None) -> Iterator[str | None]:
    """Yield the file of an attempt that may write during a ``with`` block (`gblend.storage.files.writing_as`).

    Without a claim, there is none. If the claim is gone, that is a `JobError`.
    """
    if claim is None:
        yield None
        return
    owner = f"{claim}{OWNER}{uuid.uuid4().hex[:12]}"
    _write(Store(owner), "")
    try:
        if Store(claim).read("") is None:  # Only now, so that whoever removes the claim later finds the new file.
            raise _lost_error(Store(claim.rpartition("/")[0]))
        yield owner
    finally:
        revoke(owner)


def revoke(owner: str) -> None:
    """Let an attempt write no more."""
    _remove(Store(owner), "")


def _remove_orphans(store: Store) -> None:
    """Remove the owner files whose claim is gone."""
    names = store.entries()
    for name in names:
        if name.startswith(CLAIM) and name.partition(OWNER)[0] not in names:
            _remove(store, name)


def _try_renaming(store: Store, *, output: str) -> None:
    """Replace a local file by another and delete it, as jobs do. Named as claims, leftovers get removed."""
    first, second = _new_claim(), _new_claim()
    try:
        for name in (first, second):
            _write(store, name)
        try:
            with suppress(FileNotFoundError):  # Another thread has taken them for leftovers.
                os.replace(store.path(first), store.path(second))
                os.unlink(store.path(second))
        except OSError as error:
            if error.errno in DISK_FAULTS:
                raise
            raise InputError(
                f"{output} cannot be written, because its file system cannot rename or delete files "
                f"({error.strerror}); for a mounted bucket, give its URL instead, such as s3://bucket/directory"
            ) from error
    finally:
        for name in (first, second):
            with suppress(OSError):  # The error above says why.
                os.unlink(store.path(name))


def _try_deleting(store: Store, name: str, *, output: str) -> None:
    """Write a remote file and delete it."""
    _write(store, name)
    try:
        _remove(store, name)
    except ObjectError as error:
        raise DeniedError(
            f"{output} cannot be used: files can be written there but not deleted, which jobs need; allow "
            "s3:DeleteObject, storage.objects.delete or the deletion of blobs, in a bucket without a retention lock"
        ) from error


def _require_permanent(store: Store) -> None:
    if store.is_web:
        raise InputError(
            f"{store.url} cannot be written (a web server is read-only, also with a signed link); use a path, or a URL "
            "such as s3://bucket/directory"
        )
    if store.is_local and RAY_WORKING_DIRECTORY in f"{os.path.realpath(store.root)}/":
        raise InputError(
            f"{store.url} is in Ray's temporary copy of the working directory, and would be deleted with it; give a "
            "submitted job an absolute path on shared storage, or a URL"
        )


@contextmanager
def _explain_unwritable(path: str) -> Iterator[None]:
    try:
        yield
    except StoreError:
        raise
    except (OSError, NotImplementedError) as error:
        is_file = isinstance(error, FileExistsError | NotADirectoryError)
        reason = getattr(error, "strerror", None) or "this kind of store is read-only"
        reason = "a file is in the place of a directory" if is_file else reason
        raise InputError(f"{path} cannot be written ({reason}); use a location that you can write to") from error


@contextmanager
def _claimed(store: Store) -> Iterator[None]:
    """Hold a claim, keep it changing, and stop the work if it is lost."""
    name, worker = _acquire(store), threading.current_thread()
    done, lost = threading.Event(), threading.Event()

    def beat() -> None:
        renewed_s = time.time()  # Unlike the monotonic clock, this one runs while the machine sleeps.
        while not done.wait(HEARTBEAT_S):
            began_s = time.time()
            try:
                # After a long silence, another job may have removed the claim just while it was renewed.
                if not _renew(store, name) or (time.time() - renewed_s > SILENT_S and _other_claims(store)):
                    lost.set()
                    interrupt(worker)
                    return
                renewed_s = began_s
            except OSError as error:  # The work has the same problem, and reports it.
                logger.debug(f"the claim of {store.url} was not renewed: {error}")

    thread = threading.Thread(target=beat, daemon=True)
    try:
        try:
            thread.start()
            yield
        finally:
            done.set()
            thread.join()
    except BaseException as error:  # Ray wraps the interrupt, and the other job may cause any error.
        if lost.is_set():
            raise _lost_error(store) from error
        raise
    else:
        if lost.is_set() or store.info(name) is None:
            raise _lost_error(store)
    finally:
        _withdraw(store, name)


def _lost_error(store: Store) -> JobError:
    return JobError(
        f"this job has lost its claim of {store.url}: another job has taken the directory over while this one was "
        "suspended or cut off, or it was deleted; when no other job writes there, run the same command again"
    )


def _new_claim() -> str:
    return f"{CLAIM}{process_table_id()}-{os.getpid()}-{process_start(os.getpid())}-{uuid.uuid4().hex[:8]}"


def _acquire(store: Store) -> str:
    """Write a claim beside which there is no other live one, and return its name."""
    while True:
        name = _new_claim()
        with _explain_unwritable(store.url):
            if store.is_local:
                os.makedirs(store.root, exist_ok=True)
            try:
                _write(store, name)
            except FileNotFoundError:
                if store.is_local and not os.path.lexists(store.root):
                    continue  # A job that has just ended had made the directory, and removed it.
                raise
        _held[name] = store
        try:
            others = _other_claims(store)
            _remove_orphans(store)
        except BaseException:
            _withdraw(store, name)
            raise
        if not others:
            return name
        _withdraw(store, name)
        time.sleep(random.SystemRandom().uniform(0.05, 0.5))
        for other in others:
            _require_void(store, other)


def _other_claims(store: Store) -> list[str]:
    """Return the claims of other processes. Those of processes that are known to have ended are removed."""
    others = []
    for name in store.entries():
        owner = CLAIM_NAME.fullmatch(name)
        if owner is None or name in _held:
            continue
        if _is_alive(owner) is False:
            _remove(store, name)
        else:
            others.append(name)
    return others


def _is_alive(owner: re.Match[str]) -> bool | None:
    """Whether the process of a claim runs; None if only its heartbeat can tell."""
    if owner["table"] != process_table_id():
        return None
    # A claim of this process that it does not hold was copied with its directory, or could not be removed.
    return int(owner["pid"]) != os.getpid() and is_running(int(owner["pid"]), start=int(owner["start"]))


def _require_void(store: Store, name: str) -> None:
    """Raise `InputError` if a claim is that of a live job, and otherwise remove it."""
    owner, first = CLAIM_NAME.fullmatch(name), store.read(name)
    assert owner is not None
    if first is None:
        return
    changed_s, _, host = first.decode(errors="replace").strip().partition(" ")
    job = f"process {owner['pid']}{f' on {host}' if host else ''}"
    is_alive = _is_alive(owner)
    if is_alive is None and not _is_old(store, name, changed_s):
        logger.warning(f"{store.url} was in use by {job}; waiting up to {SILENT_S:.0f} s to see whether that has ended")
        deadline_s, now = time.monotonic() + SILENT_S, first
        while now == first and time.monotonic() < deadline_s:
            time.sleep(HEARTBEAT_S / 5)
            now = store.read(name)
        is_alive = now not in (first, None)
    if is_alive:
        raise InputError(
            f"{store.url} is in use by another job ({job}), and only one may write there at a time; wait for that job "
            "or stop it. Under Slurm, start gblend once, not once per task"
        )
    _remove(store, name)


def _is_old(store: Store, name: str, changed_s: str) -> bool:
    """Whether a claim has not changed for `OLD_S`. The time in it is not enough, because a clock can be behind."""
    if not changed_s.isdecimal() or time.time() - int(changed_s) <= OLD_S:
        return False
    try:
        return time.time() - store.request(name, lambda fs, path: fs.modified(path)).timestamp() > OLD_S
    except (FileNotFoundError, NotImplementedError):  # It is gone, or the store has no clock.
        return True


def _renew(store: Store, name: str) -> bool:
    """Change a claim, unless it has been removed. Return whether it exists."""
    if not store.is_local and store.info(name) is None:
        return False
    try:
        _write(store, name, create=False)
    except FileNotFoundError:
        return False
    return True


def _write(store: Store, name: str, *, create: bool = True) -> None:
    """Write a claim in place, because jobs delete the temporary files in their directory."""
    text = f"{time.time():.0f} {socket.gethostname()}\n".encode()
    if store.is_local:
        flags = os.O_WRONLY | (os.O_CREAT if create else 0)
        with open(os.open(store.path(name), flags, 0o644), "wb", buffering=0) as file:
            file.write(text)
        return
    try:
        store.change(name, lambda fs, path: (make_parent(fs, path), fs.pipe_file(path, text)))
    except FileNotFoundError:
        store.put(name, text)  # It explains that the bucket is missing.


def _withdraw(store: Store, name: str) -> None:
    try:
        _remove(store, name)
        _remove_orphans(store)
    except OSError as error:  # It must not hide why the job ends. The claim is void when this process has ended.
        logger.warning(f"{name} could not be removed from {store.url}: {error}")
    finally:
        del _held[name]


@atexit.register
def _remove_own_claims() -> None:
    """Remove the claims of daemon threads. Ray Tune ends a stopped trial without waiting for its thread."""
    for name, store in list(_held.items()):
        if (owner := CLAIM_NAME.fullmatch(name)) and int(owner["pid"]) == os.getpid():  # Not those of a fork's parent.
            _remove(store, name)


def _remove(store: Store, name: str) -> None:
    with suppress(FileNotFoundError):
        store.change(name, lambda fs, path: fs.rm_file(path))
