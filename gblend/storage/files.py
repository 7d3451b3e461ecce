"""Files and directories at any local path or fsspec URL: read, write, list and delete them.

- A file is either complete or absent. On a local disk, files are written under temporary names and then renamed. An
  object store publishes an object only when all of it has arrived.
- A request to a remote store that fails is repeated a few times (`gblend.storage.store_errors.retry`). When that does
  not help, the error is a `StoreError`: one line with the URL and a hint, whatever exception the client of the store
  has raised. Credentials that a store refuses are read again. Errors of local files are raised as they are.
- Listings never come from a cache, because other processes write to the same directories.

`Store` is for many files of one directory. It keeps its file system open, so that threads share the connections.
"""

import errno
import hashlib
import os
import posixpath
import tarfile
import tempfile
import threading
import uuid
import zipfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote, unquote

import fsspec
import fsspec.config
from fsspec.implementations.local import LocalFileSystem

from gblend.errors import InputError, StoreError
from gblend.process.system import sync
from gblend.storage.scratch import process_scratch
from gblend.storage.store_errors import (
    error_text,
    is_about_credentials,
    is_object_store,
    missing_client_text,
    refuse_credentials,
    retry,
)

Response = TypeVar("Response")

REQUESTS_IN_FLIGHT = 32
"""Requests of a process to a store at a time. With a latency of 50 ms, that allows 640 a second."""

TEMPORARY = ".tmp-"
"""Start of the names of unfinished files."""

UNFINISHED = "gblend-export.unfinished"
"""File in a new directory that is not complete."""

CLAIM = ".gblend-job-"
"""Start of the names of the files with which running jobs reserve a directory (`gblend.storage.outputs`)."""

DELETE_ATTEMPTS = 3
"""How often a deletion starts again when another process deletes in the same directory. An object store may still list
the marker of an empty directory afterwards, which does no harm."""

NO_SPACE = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""Error numbers of a full disk, a used-up quota and a limit on file size."""


def open_fs(url: str) -> tuple[Any, str]:
    """Return the file system of a path or URL, and the path within that file system. Refuse a URL with credentials."""
    refuse_credentials(url)
    try:
        return fsspec.core.url_to_fs(url, use_listings_cache=False, **_fs_options(url.partition("://")[0]))
    except ImportError as error:
        raise StoreError(missing_client_text(url, error)) from error
    except ValueError as error:
        raise InputError(f"{url} cannot be used ({error}); give a path, or a URL such as s3://bucket/folder") from error
    except (tarfile.TarError, zipfile.BadZipFile) as error:
        raise StoreError(f"{url} cannot be read as an archive ({error}); unpack it") from error


def _fs_options(scheme: str) -> dict[str, Any]:
    """Return the arguments for a file system.

    By default, s3fs transfers ten parts of 50 MiB at once, and every worker of a node would need that memory. It would
    also ask for the size of every object before reading it, and have only ten connections.
    """
    if scheme not in ("s3", "s3a"):
        return {}
    of_user = fsspec.config.conf.get("s3", {}).get("config_kwargs", {})
    return {"max_concurrency": 1, "config_kwargs": {"max_pool_connections": REQUESTS_IN_FLIGHT, **of_user}}


@cache
def _replacing_client(process: int) -> AbstractContextManager[Any]:
    """Return the lock of a process. A forked one must not inherit it, because another thread may hold it."""
    return threading.Lock()


@dataclass(slots=True)
class Store:
    """A directory, addressed by path or URL. Names of files are relative to it; an empty name is the directory."""

    url: str
    """Local path or fsspec URL."""
    fs: Any = field(init=False)
    root: str = field(init=False)
    """The path of the directory in its file system."""

    def __post_init__(self) -> None:
        self.fs, root = open_fs(self.url)
        if is_object_store(self.fs) and not root.strip("/"):
            scheme = self.url.split("://")[0]
            raise InputError(f"{self.url} names no bucket; give {scheme}://BUCKET or {scheme}://BUCKET/DIRECTORY")
        self.root = root.rstrip("/") or "/"
        if self.fs.protocol == "tar" and not root and all(name.partition("/")[0] == "." for name in self.fs.index):
            self.root = "."  # As `tar -C FOLDER .` writes it.

    @property
    def is_local(self) -> bool:
        """Whether the directory is on a file system of this machine."""
        return isinstance(self.fs, LocalFileSystem)

    @property
    def is_web(self) -> bool:
        """Whether the directory is on a web server, whose paths are URLs and whose directories look like files."""
        return self.root.startswith(("http://", "https://"))

    def path(self, name: str) -> str:
        """Return the path of a file in the file system."""
        if name and self.root == "/" and self.fs.root_marker == "":  # The top of an archive.
            return name
        name = quote(name) if self.is_web else name
        return posixpath.join(self.root, name) if name else self.root

    def request(self, name: str, request: Callable[[Any, str], Response]) -> Response:
        """Call ``request(file_system, path)`` for a file and return its result; repeat it if a remote store fails."""
        path = self.path(name)
        return request(self.fs, path) if self.is_local else retry(lambda: self._authorized(request, path), url=self.url)

    def _authorized(self, request: Callable[[Any, str], Response], path: str) -> Response:
        """Make a request. If the credentials are refused, try once more with those that the user has now.

        A client reads its keys once, and fsspec keeps the client for as long as the process lives.
        """
        fs = self.fs
        try:
            return request(fs, path)
        except Exception as error:  # Clients raise errors of their own, which share no class.
            if not (is_object_store(fs) and is_about_credentials(error)):
                raise
        with _replacing_client(os.getpid()):
            if open_fs(self.url)[0] is fs:  # Otherwise, another thread or `Store` has made a new one.
                fs.clear_instance_cache()
            self.fs = open_fs(self.url)[0]
        return request(self.fs, path)

    def read(self, name: str) -> bytes | None:
        """Return the contents of a file; None if it does not exist."""
        try:
            return self.request(name, lambda fs, path: fs.cat_file(path))
        except (FileNotFoundError, NotADirectoryError):
            return None

    def info(self, name: str = "") -> dict[str, Any] | None:
        """Return the ``type`` and the ``size`` of a file or directory; None if it does not exist."""
        try:
            # `fs.exists` would not do: for most file systems it is False after any error.
            return self.request(name, lambda fs, path: fs.info(path))
        except (FileNotFoundError, NotADirectoryError):
            return None

    def size(self, name: str) -> int | None:
        """Return the size of a file in bytes; None if it does not exist."""
        info = self.info(name)
        return info["size"] if info is not None and info["type"] == "file" else None

    def is_directory(self) -> bool:
        """Whether the directory exists. In an object store: whether the bucket, or a file below the path, exists."""
        info = self.info()
        return info is not None and info["type"] == "directory"

    def entries(self, name: str = "") -> dict[str, str]:
        """Return the sorted names in a directory with their types ("file" or "directory"); empty if there is none."""
        try:
            entries = self.request(name, lambda fs, path: fs.ls(path, detail=True))
        except (FileNotFoundError, NotADirectoryError):
            return {}
        types = {entry["name"].rstrip("/"): _type(entry) for entry in entries}
        types.pop(self.path(name), None)  # The listing of a file is the file itself.
        return {posixpath.basename(path): kind for path, kind in sorted(types.items())}

    def find_files(self) -> list[str]:
        """Return the names of all files below the directory."""
        paths = self.request("", lambda fs, root: fs.find(root))
        names = [path.lstrip("/").removeprefix(self.root.strip("/")).lstrip("/") for path in paths]
        # The pages of a web server also link to themselves in other orders.
        return [unquote(name) for name in names if name and "?" not in name] if self.is_web else names

    def directories(self, name: str = "") -> list[str]:
        """Return the sorted names of the directories in a directory."""
        return [entry for entry, kind in self.entries(name).items() if kind == "directory"]

    def write(self, name: str, data: bytes) -> None:
        """Write a small file atomically. A file that has these contents already is left untouched."""
        if self.read(name) == data:
            return
        with self.publish([name]) as paths:
            Path(paths[name]).write_bytes(data)

    @contextmanager
    def publish(self, names: list[str]) -> Iterator[dict[str, str]]:
        """Yield a local path for every file to be written. The files appear, in order, when the block has succeeded."""
        if self.is_local:
            with self._renamed(names) as paths:
                yield paths
            for directory in {os.path.dirname(self.path(name)) for name in names}:
                sync(directory)
            return
        with tempfile.TemporaryDirectory(dir=process_scratch()) as scratch:
            paths = {name: os.path.join(scratch, f"{i}-{posixpath.basename(name)}") for i, name in enumerate(names)}
            with one_line_no_space(scratch, "make room or set TMPDIR to where there is some, and run again"):
                yield paths
            for name in names:
                self._send(name, lambda fs, path, local=paths[name]: fs.put_file(local, path))

    def put(self, name: str, data: bytes) -> None:
        """Write a small file atomically, without waiting until the disk has its new name (4 ms a file).

        After a crash, the file may be the former one.
        """
        if self.is_local:
            with self._renamed([name]) as paths:
                Path(paths[name]).write_bytes(data)
        else:
            self._send(name, lambda fs, path: fs.pipe_file(path, data))

    def remove(self, name: str = "") -> None:
        """Remove a file, or a directory with its contents, if it exists."""
        for _ in range(DELETE_ATTEMPTS):
            if self.info(name) is None:
                return
            with suppress(FileNotFoundError):  # Another process, or an earlier attempt, has removed some of it.
                self.request(name, _remove)

    def move(self, name: str, target: str) -> None:
        """Rename a file or a directory. In a remote store, all files are copied before any is removed."""
        if self.is_local:
            os.rename(self.path(name), self.path(target))
            return
        source = Store(f"{self.url}/{name}")
        for suffix in [f"/{each}" for each in source.find_files()] if source.is_directory() else [""]:
            self.write(target + suffix, self.read(name + suffix) or b"")
        self.remove(name)

    def clear_unfinished(self, directory: str) -> None:
        """Remove unfinished files that a killed process has left. Only the process that writes there may call this."""
        if self.is_local:
            for name in self.entries(directory):
                if name.startswith(TEMPORARY):
                    os.unlink(os.path.join(self.path(directory), name))

    @contextmanager
    def _renamed(self, names: list[str]) -> Iterator[dict[str, str]]:
        """Yield temporary paths beside the final local ones, and rename the files when the block has succeeded.

        If it fails, the temporary files are deleted, so that they do not fill a disk that is full already.
        """
        prefix = f"{TEMPORARY}{uuid.uuid4().hex[:12]}-"
        temporary = {}
        for name in names:
            directory, file = os.path.split(self.path(name))
            os.makedirs(directory, exist_ok=True)
            temporary[name] = os.path.join(directory, prefix + file)
        try:
            with one_line_no_space(self.root, "make room and run again"):
                yield temporary
                for path in temporary.values():
                    sync(path)  # After a crash, a renamed file could otherwise lack its contents.
            for name, path in temporary.items():
                os.replace(path, self.path(name))
        except BaseException:
            for path in temporary.values():
                Path(path).unlink(missing_ok=True)
            raise

    def _send(self, name: str, put: Callable[[Any, str], None]) -> None:
        """Have ``put(file_system, path)`` write a remote file, which appears only when all of it has arrived."""

        def send(fs: Any, path: str) -> None:
            if is_object_store(fs):
                put(fs, path)
                return
            partial = f"{path}.partial-{os.getpid()}"
            make_parent(fs, path)
            put(fs, partial)
            fs.mv(partial, path)

        try:
            self.request(name, send)
        except FileNotFoundError as error:  # An object needs no directory, so only the bucket can be missing.
            raise StoreError(f"{self.url} cannot be used: {error_text(error)}") from error


def is_local(url: str) -> bool:
    """Whether a path or URL is on a file system of this machine."""
    return isinstance(open_fs(url)[0], LocalFileSystem)


def with_retries(url: str, request: Callable[[Any, str], Response]) -> Response:
    """Call ``request(file_system, path)`` and return its result; repeat it if a remote store fails."""
    return Store(url).request("", request)


def exists(url: str) -> bool:
    """Whether there is a file or directory."""
    return Store(url).info() is not None


def is_directory(url: str) -> bool:
    """Whether there is a directory. In an object store: whether there is a file below this path."""
    return Store(url).is_directory()


def list_directory(url: str) -> dict[str, str]:
    """Return the sorted names in a directory with their types ("file" or "directory"); empty if it does not exist."""
    return Store(url).entries()


def read_bytes(url: str) -> bytes:
    """Read a whole file into memory."""
    return with_retries(url, lambda fs, path: fs.cat_file(path))


def write_bytes(url: str, data: bytes) -> None:
    """Write a file atomically. Its directory is created if needed."""
    Store(url).put("", data)


def delete(url: str) -> None:
    """Delete a file, or a directory with its contents, if it exists."""
    Store(url).remove()


@contextmanager
def new_directory(directory: str) -> Iterator[Store]:
    """Yield a directory to fill. Until the block succeeds, it is marked as unfinished.

    What an interrupted job has left there is deleted first. Anything else is an `InputError`.
    """
    store = Store(directory)
    names = [name for name in store.entries() if not name.startswith(CLAIM)]
    if (names and UNFINISHED not in names) or store.size("") is not None:
        raise InputError(f"{directory} exists already; choose another --out, or delete it")
    for name in names:
        if name != UNFINISHED:
            store.remove(name)
    store.put(UNFINISHED, b"")
    yield store
    store.remove(UNFINISHED)


def make_parent(fs: Any, path: str) -> None:
    """Create the directory of a file. Object stores have none, and creating one there would create a bucket."""
    if not is_object_store(fs):
        fs.makedirs(path.rpartition("/")[0], exist_ok=True)


def sha256_of(path: str) -> str:
    """Return the SHA-256 checksum of a local file."""
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


@contextmanager
def one_line_no_space(directory: str, hint: str) -> Iterator[None]:
    """Raise a `StoreError` with a hint when the disk of a directory is full."""
    try:
        yield
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
        raise StoreError(f"there is no space left at {directory}; {hint}: what is finished is kept") from error


def _type(entry: dict[str, Any]) -> str:
    """Return the type of an entry of a listing. A link has that of what it leads to, which fsspec does not say."""
    if not entry.get("islink"):
        return entry["type"]
    return "directory" if os.path.isdir(entry["name"]) else "file"


def _remove(fs: Any, path: str) -> None:
    """Remove an existing file, or a directory with its contents."""
    if isinstance(fs, LocalFileSystem) and os.path.islink(path):
        os.unlink(path)  # What it leads to may have other users.
        return
    if not is_object_store(fs):
        fs.rm(path, recursive=True)
        return
    for name in fs.find(path):  # One by one: s3fs does not report which objects of a bulk deletion were refused.
        fs.rm_file(name)
