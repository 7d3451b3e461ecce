"""Find a media file below the video root, and open it as a local file.

Paths come from manifests, which may be wrong or malicious. They are checked before anything opens them: the real path
must be a regular file, and below the root unless the user lets links be followed. A remote
file is downloaded for as long as it is used. The same holds for every frame of a folder of frames.
"""

import errno
import os
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from urllib.parse import unquote

from gblend.errors import StoreError
from gblend.pipelines.decoding.download_space import DOWNLOAD_PREFIX, HINT, NoSpaceError, reserve
from gblend.pipelines.decoding.errors import (
    MissingFileError,
    NotAFileError,
    OutsideRootError,
    TooLargeError,
    UnavailableError,
    UnreadableError,
)
from gblend.pipelines.decoding.frame_names import find_frames, is_frame_folder
from gblend.storage.files import NO_SPACE, REQUESTS_IN_FLIGHT, Store
from gblend.storage.open_file import RemoteFile
from gblend.storage.scratch import process_scratch
from gblend.storage.store_errors import ObjectError, is_missing, is_object_store, lacks_cause

NO_SUCH_PATH = frozenset({errno.ENAMETOOLONG, errno.ENOTDIR, errno.ELOOP})
"""Errors of paths at which no file can exist, now or later."""


def no_root_text(root: Store) -> str:
    """Return the message for a missing video root, with a hint if the root is an archive or on a web server."""
    hint = ""
    if root.is_web:
        hint = "; the server must list its directories"
    elif root.url.lower().endswith((".zip", ".tar", ".gz", ".tgz")) and root.size("") is not None:
        hint = "; it is an archive: unpack it"
    return f"there is no video root at {root.url}{hint}"


def resolve(root: str, uri: str, *, follow_links: bool = False) -> str:
    """Return the real path of a manifest's ``uri``: a regular file, below ``root`` unless links are followed.

    The path of a folder of frames ends with a slash, and each of its frames passes the same checks.
    """
    _require_plain_path(uri)
    base = os.path.realpath(root)
    path = os.path.realpath(os.path.join(base, uri))
    if not follow_links and os.path.commonpath([base, path]) != base:
        raise OutsideRootError(f"{uri!r} leads out of the video root through a link; --follow-links allows that")
    try:
        mode = os.stat(path).st_mode
    except FileNotFoundError:
        if "/annex/objects/" in path:
            raise MissingFileError(f"{uri!r} is a git-annex link without its content; run `git annex get`") from None
        raise MissingFileError(f"{uri!r} does not exist below the video root") from None
    except OSError as error:
        if error.errno in NO_SUCH_PATH:
            raise MissingFileError(f"{uri!r} cannot be the path of a file: {error.strerror}") from None
        raise UnavailableError(f"{uri!r} cannot be read: {error.strerror}") from None
    if is_frame_folder(uri) and stat.S_ISDIR(mode):
        frames = {name for _, name in local_frames(path)}
        with os.scandir(path) as entries:
            for entry in sorted(entries, key=lambda entry: entry.name):
                if entry.name in frames and not entry.is_file(follow_symlinks=False):
                    resolve(root, uri + entry.name, follow_links=follow_links)
        return os.path.join(path, "")
    if not stat.S_ISREG(mode):
        # Opening a pipe would block for ever.
        raise NotAFileError(f"{uri!r} is not a regular file")
    return path


def local_frames(path: str) -> Sequence[tuple[int, str]]:
    """Return number and name of the frames in a local folder, or raise a `DecodeError`."""
    try:
        with os.scandir(path) as entries:
            return _require_frames(entry.name for entry in entries if not entry.is_dir())
    except OSError as error:
        raise UnavailableError(f"the folder cannot be listed: {error.strerror}") from None


def _require_frames(names: Iterable[str]) -> Sequence[tuple[int, str]]:
    found = find_frames(names)
    if not found.frames:
        raise UnreadableError(f"the folder {found.problem}")
    return found.frames


def remote_files(root: Store, folder: str) -> dict[str, dict[str, Any]]:
    """Return the fsspec listing entry of each file in a remote folder, by file name."""
    entries = root.request(folder.rstrip("/") + "/" * root.is_web, lambda fs, path: fs.ls(path, detail=True))
    files = {entry["name"].rpartition("/")[2]: entry for entry in entries if entry["type"] != "directory"}
    return {unquote(name) if root.is_web else name: entry for name, entry in files.items() if name}


def _require_plain_path(uri: str) -> None:
    if "\0" in uri or os.path.isabs(uri) or ".." in uri.replace("\\", "/").split("/"):
        raise OutsideRootError(f"{uri!r} is not a plain path below the video root")


MAX_KEY_BYTES = 1024
"""Longest name of an object."""

READ_BYTES = 16 << 20
"""Bytes of a download that are held in memory at a time."""


@contextmanager
def local_media(
    videos: str,
    uri: str,
    *,
    max_bytes: int | None = None,
    follow_links: bool = False,
    on_chunk: Callable[[], object] = lambda: None,
    on_wait: Callable[[], object] | None = None,
) -> Iterator[str]:
    """Yield the local path of a media file, or raise a `DecodeError`.

    The size of a download is checked against the store's stated size and again while downloading, because the stated
    size may be wrong. ``on_chunk`` can end a download by raising `DecoderStartError`. With ``on_wait``, a download
    waits for disk space (`reserve`). A download that finds no space raises `NoSpaceError`. An outage that outlasts the
    retries, or credentials that are no longer valid, are a `StoreError` too: they are not the fault of a clip, and stop
    the job.
    """
    root = Store(videos)
    if root.is_local:
        yield resolve(root.root, uri, follow_links=follow_links)
        return
    _require_plain_path(uri)
    if "?versionId=" in uri and is_object_store(root.fs):
        raise OutsideRootError(f"{uri!r} asks for a version of an object; give the path alone")
    if not uri:
        raise NotAFileError(f"{uri!r} is not a file")
    if is_object_store(root.fs) and len(root.path(uri).partition("/")[2].encode(errors="replace")) > MAX_KEY_BYTES:
        raise MissingFileError(f"{uri!r} cannot be the path of a file: it is too long")
    with tempfile.TemporaryDirectory(prefix=DOWNLOAD_PREFIX, dir=process_scratch()) as folder:
        # Only the file name extension is kept, because FFmpeg recognizes some containers by it.
        extension = os.path.splitext(uri)[1]
        path = os.path.join(folder, "media" + (extension if extension.isascii() and extension[1:].isalnum() else ""))
        download = _download_frames if is_frame_folder(uri) else _download
        try:
            download(root, uri, path, max_bytes=max_bytes, on_chunk=on_chunk, on_wait=on_wait)
        except ObjectError as error:
            raise UnavailableError(f"{uri!r} cannot be fetched: {error}") from None
        except NoSpaceError:
            raise
        except StoreError as error:
            raise type(error)(f"{uri!r} cannot be fetched: {error}") from error
        except OSError as error:
            if error.errno in NO_SPACE:
                raise NoSpaceError(
                    f"there is no space left in TMPDIR ({tempfile.gettempdir()}) to download {uri!r}: "
                    f"{error.strerror}; {HINT}: what is finished is kept"
                ) from error
            if is_missing(error):
                raise MissingFileError(f"{uri!r} does not exist below the video root") from None
            raise
        yield resolve(folder, os.path.basename(path) + "/" * is_frame_folder(uri))


def _download_frames(
    root: Store,
    uri: str,
    target: str,
    *,
    max_bytes: int | None,
    on_chunk: Callable[[], object],
    on_wait: Callable[[], object] | None,
) -> None:
    """Copy the frames of a remote folder into the new folder ``target``, each named by its number."""
    files = remote_files(root, uri)
    if not files:
        raise FileNotFoundError(uri)
    frames = _require_frames(files)
    stated, copied = sum(files[name].get("size") or 0 for _, name in frames), 0
    if max_bytes is not None and stated > max_bytes:
        raise TooLargeError(f"{uri!r} has {stated:,} bytes, allowed are {max_bytes:,}")
    os.mkdir(target)

    def copy(frame: tuple[int, str]) -> int:
        path = os.path.join(target, f"{frame[0]}{os.path.splitext(frame[1])[1]}")
        _download(root, uri + frame[1], path, max_bytes=max_bytes, on_chunk=on_chunk, on_wait=None, is_reserved=True)
        return os.path.getsize(path)

    # Other downloads see from the size of this empty file how much is still to come.
    with open(f"{target}.reserved", "wb") as reserved, ThreadPoolExecutor(REQUESTS_IN_FLIGHT) as pool:
        reserve(reserved, stated, on_wait=on_wait if stated else None)
        try:
            for size in pool.map(copy, frames):
                copied += size
                reserved.truncate(max(0, stated - copied))
                if max_bytes is not None and copied > max_bytes:
                    raise TooLargeError(f"{uri!r} has more than the {max_bytes:,} bytes that are allowed")
        finally:
            pool.shutdown(cancel_futures=True)


def _download(
    root: Store,
    uri: str,
    target: str,
    *,
    max_bytes: int | None,
    on_chunk: Callable[[], object],
    on_wait: Callable[[], object] | None,
    is_reserved: bool = False,
) -> None:
    """Copy a remote file to the local path ``target``; fail if it does not arrive whole."""
    with _open(root, uri) as source, open(target, "wb") as file:
        info = source.info
        if info["type"] != "file":
            raise NotAFileError(f"{uri!r} is not a file")
        size: int | None = info.get("size")
        if max_bytes is not None and size is not None and size > max_bytes:
            raise TooLargeError(f"{uri!r} has {size:,} bytes, allowed are {max_bytes:,}")
        if not is_reserved:
            reserve(file, size or 0, on_wait=on_wait if size else None)
        copied = 0
        while chunk := source.read_chunk(READ_BYTES):
            on_chunk()
            copied += len(chunk)
            if max_bytes is not None and copied > max_bytes:
                raise TooLargeError(f"{uri!r} has more than the {max_bytes:,} bytes that are allowed")
            file.write(chunk)
    if size is not None and copied != size:
        raise UnavailableError(f"{uri!r} ended after {copied:,} of {size:,} bytes")


def _open(root: Store, uri: str) -> RemoteFile:
    """Open a remote file. This transfers nothing yet."""
    # Web servers may lack byte ranges. Elsewhere, the cache of fsspec would read up to 50 MB ahead.
    options = {"block_size": 0} if root.is_web else {"cache_type": "none"}
    try:
        return RemoteFile(root, uri, **options)
    except StoreError as error:
        if lacks_cause(error):  # The refusal of a read tells bad keys from a file that is denied.
            root.request(uri, lambda fs, path: fs.cat_file(path, start=0, end=1))
        raise
