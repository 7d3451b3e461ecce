"""Files and directories at any local path or fsspec URL: read, write, list and delete them.

- A file is either complete or absent. On a local disk, files are written under temporary names and then renamed. An
  object store publishes an object only when all of it has arrived.
- A request to a remote store that fails is repeated a few times (`gblend.storage.store_errors.retry`). When that does
  not help, the error is a `StoreError`: one line with the URL and a hint, whatever exception the client of the store
  has raised. `gblend.storage.clients` chooses the credentials. Errors of local files are raised as they are.
- Listings never come from a cache, because other processes write to the same directories.
- A worker of a cluster changes files only while its attempt is their owner (`writing_as`).

`Store` is for many files of one directory. It keeps its file system open, so that threads share the connections.
"""

import errno
import hashlib
import os
import posixpath
import tempfile
import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote, unquote

from fsspec.implementations.local import LocalFileSystem

from gblend.errors import InputError, StoreError
from gblend.process.system import sync
from gblend.process.threads import THREADS, map_in_threads
from gblend.storage.clients import REQUESTS_IN_FLIGHT as REQUESTS_IN_FLIGHT, Client, open_fs
from gblend.storage.scratch import process_scratch
from gblend.storage.store_errors import AZURE, DeniedError, error_text, is_object_store, retry
from gblend.storage.urls import WEB, SignedUrl, hide_signature, whole_link

Response = TypeVar("Response")

WEB_LISTINGS = 4
"""Python's ``http.server`` queues five connections. A further one is tried again only after a second."""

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


class ReplacedError(StoreError):
    """This process may no longer write, because another process has taken over its work, or its job has ended."""


_owners: list["Store"] = []
"""The file that must exist for this process to write, if any. It holds for all threads."""


@contextmanager
def writing_as(owner: str | None) -> Iterator[None]:
    """Let every write and deletion in a ``with`` block require an owner file (`gblend.storage.outputs.new_owner`)."""
    _owners[:] = [] if owner is None else [Store(owner)]
    try:
        yield
    finally:
        _owners.clear()


def require_ownership() -> None:
    """Raise `ReplacedError` if the owner file of this process is gone. `Store` calls this before every change."""
    for owner in _owners:
        if owner.read("") is None:  # NFS asks its server when a file is opened, but not for every `stat`.
            raise ReplacedError(
                f"this worker may no longer write to {owner.url.rpartition('/')[0]}: it was replaced, or the files "
                f"{CLAIM}* were deleted; when no other job writes there, run the same command again"
            )


@dataclass(slots=True)
class Store:
    """A directory, addressed by path or URL. Names of files are relative to it; an empty name is the directory."""

    url: str
    """Local path or fsspec URL."""
    _client: Client = field(init=False, repr=False, compare=False)
    root: str = field(init=False)
    """The path of the directory in its file system."""

    def __post_init__(self) -> None:
        self.url = hide_signature(self.url)
        self._client = Client(self.url)
        root = self._client.path
        if is_object_store(self.fs) and not root.strip("/"):
            scheme = self.url.split("://")[0]
            raise InputError(f"{self.url} names no bucket; give {scheme}://BUCKET or {scheme}://BUCKET/DIRECTORY")
        self.root = root.rstrip("/") or "/"
        if self.fs.protocol == "tar" and not root and all(name.partition("/")[0] == "." for name in self.fs.index):
            self.root = "."  # As `tar -C FOLDER .` writes it.

    @property
    def fs(self) -> Any:
        """The file system, to tell its kind. Requests go through `request` and `change`."""
        return self._client.fs

    @property
    def is_local(self) -> bool:
        """Whether the directory is on a file system of this machine."""
        return isinstance(self.fs, LocalFileSystem)

    @property
    def is_web(self) -> bool:
        """Whether the directory is on a web server, whose paths are URLs and whose directories look like files."""
        return self.root.startswith(WEB)

    @property
    def listing_threads(self) -> int:
        """How many threads may ask about files at once. A client that is not async, as of FTP, has one connection."""
        if self.is_web:
            return WEB_LISTINGS
        return THREADS if self.is_local or getattr(self.fs, "async_impl", False) else 1

    def path(self, name: str) -> str:
        """Return the path of a file in the file system."""
        if name and self.root == "/" and self.fs.root_marker == "":  # The top of an archive.
            return name
        name = quote(name) if self.is_web else name
        return posixpath.join(self.root, name) if name else self.root

    def request(self, name: str, request: Callable[[Any, str], Response]) -> Response:
        """Call ``request(file_system, path)`` to read a file or list a directory; repeat it if a remote store fails."""
        return self._repeat(self._client.read, name, request)

    def change(self, name: str, request: Callable[[Any, str], Response]) -> Response:
        """Like `request`, to write or delete. This is never tried without credentials."""

        def as_owner(fs: Any, path: str) -> Response:
            require_ownership()  # For each repetition, because an outage can outlast the ownership.
            return request(fs, path)

        return self._repeat(self._client.authorized, name, as_owner)

    def _repeat(self, attempt: Callable[..., Any], name: str, request: Callable[[Any, str], Response]) -> Response:
        path = self.path(name)
        if self.is_local:
            return request(self.fs, path)
        if self.is_web and (query := whole_link(self.url).partition("?")[2]):
            path = f"{path}?{query}"
        return retry(lambda: attempt(lambda fs: request(fs, path)), url=self.url)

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
        except DeniedError:
            if not self.is_web or (isinstance(self.url, SignedUrl) and not name):
                raise
            return None  # A bucket on the web that may not be listed denies access to missing files.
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
        if self.is_web:
            return self._find_on_web()
        return [name for name, _ in self._named(self.request("", lambda fs, root: fs.find(root)))]

    def find_details(self) -> dict[str, dict[str, Any]]:
        """Return the fsspec listing entry of each of `find_files`, by its name. Not for web servers."""
        details = self.request("", lambda fs, root: fs.find(root, detail=True))
        return {name: details[path] for name, path in self._named(details)}

    def _named(self, paths: Iterable[str]) -> Iterator[tuple[str, str]]:
        """Yield name and path of the files among some paths below the directory."""
        # The S3 console, s3fs-fuse and Hadoop write an empty object NAME/ for each folder.
        for path in paths:
            if not path.endswith("/"):
                yield path.lstrip("/").removeprefix(self.root.strip("/")).lstrip("/"), path

    def _find_on_web(self) -> list[str]:
        """List page by page, because fsspec leaves out a directory whose connection fails."""
        found, folders = set[str](), [""]
        while folders:
            pages = map_in_threads(
                self._links_below, folders, title="listing", unit="folders", threads=self.listing_threads
            )
            names = {name for page in pages for name in page} - found
            found |= names
            folders = sorted(name for name in names if name.endswith("/"))
        return sorted(name for name in found if not name.endswith("/"))

    def _links_below(self, folder: str) -> list[str]:
        try:
            entries = self.request(folder, lambda fs, path: fs.ls(path, detail=True))
        except FileNotFoundError:
            return []
        # The pages of a web server also link to themselves in other orders.
        links = {entry["name"] for entry in entries if "?" not in entry["name"]}
        names = {unquote(link.removeprefix(self.root)).lstrip("/") for link in links}
        return [name for name in names if name.startswith(folder) and name.strip("/") != folder.strip("/")]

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

        After a crash, the file may have its former contents.
        """
        if self.is_local:
            with self._renamed([name]) as paths:
                Path(paths[name]).write_bytes(data)
        else:
            self._send(name, lambda fs, path: fs.pipe_file(path, data))

    def append(self, name: str, data: bytes) -> None:
        """Add bytes to a small file, which may be new.

        A local file grows in place, so that ``tail -f`` follows it.
        """
        if not self.is_local:
            self.put(name, (self.read(name) or b"") + data)
            return
        require_ownership()
        with open(self.path(name), "ab") as file:
            file.write(data)

    def remove(self, name: str = "") -> None:
        """Remove a file, or a directory with its contents, if it exists."""
        for _ in range(DELETE_ATTEMPTS):
            if self.info(name) is None:
                return
            with suppress(FileNotFoundError):  # Another process, or an earlier attempt, has removed some of it.
                self.change(name, _remove)

    def move(self, name: str, target: str) -> None:
        """Rename a file or a directory. In a remote store, all files are copied before any is removed."""
        if self.is_local:
            self.change(name, lambda _, path: os.rename(path, self.path(target)))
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
                    self.remove(posixpath.join(directory, name))

    @contextmanager
    def _renamed(self, names: list[str]) -> Iterator[dict[str, str]]:
        """Yield temporary paths beside the final local ones, and rename the files when the block has succeeded.

        If it fails, the temporary files are deleted, so that they do not fill a disk that is full already.

        A process that freezes between the last check of its owner and the rename replaces nothing either, if its
        successor has called `clear_unfinished`.
        """
        require_ownership()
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
            require_ownership()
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
            self.change(name, send)
        except FileNotFoundError as error:  # An object needs no directory, so only the bucket can be missing.
            raise StoreError(f"{self.url} cannot be used: {error_text(error)}") from error


def is_local(url: str) -> bool:
    """Whether a path or URL is on a file system of this machine."""
    return isinstance(open_fs(url)[0], LocalFileSystem)


def with_retries(url: str, request: Callable[[Any, str], Response]) -> Response:
    """Call ``request(file_system, path)`` to read, and return its result; repeat it if a remote store fails."""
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

    The files of an interrupted job are deleted first. Any other contents raise `InputError`.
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
    """Return the type of an entry of a listing.

    A link has the type of its target, which fsspec does not report.
    """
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
    files = fs.find(path)
    for name in files:  # One by one: s3fs does not report which objects of a bulk deletion were refused.
        fs.rm_file(name)
    if files != [path] and not AZURE.isdisjoint(fs.protocol):
        # With a hierarchical namespace, a folder outlives its files, and must be empty when it is deleted.
        folders = {name.rstrip("/") for name in (path, *fs.find(path, withdirs=True))}
        for name in sorted((name for name in folders if "/" in name), reverse=True):  # The container stays.
            with suppress(FileNotFoundError):
                fs.rm_file(name)
