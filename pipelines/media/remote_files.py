"""Find entries below a root in a store: what its listing tells of them, and a download for as long as one is used."""

import logging
import os
import re
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from hashlib import blake2b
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
)
from gblend.pipelines.media.digests import TIME_STAMPS, Digest
from gblend.pipelines.media.frame_names import find_frames
from gblend.pipelines.media.local_files import require_frames, require_plain_path, resolve
from gblend.pipelines.media.names import is_frame_folder
from gblend.storage.files import NO_SPACE, REQUESTS_IN_FLIGHT, Store
from gblend.storage.open_file import RemoteFile
from gblend.storage.scratch import process_scratch
from gblend.storage.store_errors import ObjectError, is_missing, is_object_store, is_refused, lacks_cause

logger = logging.getLogger(__name__)

STAMPS = ("ETag", "crc32c", "etag", "CRC", *TIME_STAMPS)
"""Keys of an fsspec listing that tell the versions of a file apart, the best first.
The ETag of Google Cloud also changes with the metadata."""

COLD_CLASSES = ("GLACIER", "DEEP_ARCHIVE")
"""Storage classes of S3 whose objects must be restored before they are read."""

MAX_LISTED_FOLDERS = 1000
"""For more folders, the whole root is listed, which takes fewer requests."""

MD5_ETAG = re.compile(r'"?[0-9a-f]{32}(-[0-9]+)?"?')
"""Matches an ETag of S3 that follows from the contents. Other servers may put a time there."""

LISTING_THREADS = 16

MAX_KEY_BYTES = 1024
"""Longest name of an object."""

READ_BYTES = 16 << 20
"""Bytes of a download that are held in memory at a time."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ListedFile:
    """What the listing of a store tells of a file, or of all frames of a folder."""

    digest: Digest
    checksum: str
    """Equal for copies, whatever their frames are called. Empty if the store lists none, or there are no bytes."""
    is_cold: bool

    @classmethod
    def of(cls, entry: Mapping[str, Any]) -> "ListedFile":
        """Read an entry of a listing of fsspec.

        >>> [ListedFile.of({"size": 5, "ETag": tag}).checksum for tag in ("0f" * 16, "1767225600")]
        ['5 0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f', '']
        """
        stamp_name = next((name for name in STAMPS if entry.get(name)), "")
        checksum = entry.get("md5Hash") or ""  # Google Cloud.
        if MD5_ETAG.fullmatch(entry.get("ETag") or ""):
            checksum = entry["ETag"]
        return cls(
            digest=Digest(store=stamp_name, size=entry["size"], value=str(entry.get(stamp_name, ""))),
            checksum=f"{entry['size']} {checksum}" if checksum and entry["size"] else "",
            is_cold=entry.get("StorageClass") in COLD_CLASSES,
        )

    @classmethod
    def of_frames(cls, frames: Sequence[tuple[int, "ListedFile"]]) -> "ListedFile":
        """Merge the frames of a folder, given with their numbers."""
        files = [file for _, file in frames]
        size = sum(file.digest.size or 0 for file in files)
        value = _hash(f"{number} {file.digest}" for number, file in frames)
        has_checksums = size > 0 and all(file.checksum or not file.digest.size for file in files)
        return cls(
            digest=Digest(store=files[0].digest.store, size=size, value=value),
            checksum=_hash(file.checksum for file in files) if has_checksums else "",
            is_cold=any(file.is_cold for file in files),
        )


def _hash(texts: Iterable[str]) -> str:
    return blake2b(" ".join(texts).encode(), digest_size=16).hexdigest()


def list_remote(store: Store, uris: Iterable[str]) -> dict[str, ListedFile]:
    """Return what a store lists of the existing entries among ``uris``."""
    plain = [uri for uri in dict.fromkeys(uris) if ".." not in uri.split("/") and not uri.startswith("/")]
    wanted = {store.path(uri).lstrip("/"): uri for uri in plain if not is_frame_folder(uri)}
    parents = {uri.rpartition("/")[0] for uri in wanted.values()}
    at_once = len(parents) > MAX_LISTED_FOLDERS
    refusals: list[StoreError] = []

    def request(fs: Any, path: str) -> Iterable[dict[str, Any]]:
        return fs.find(path, detail=True).values() if at_once else fs.ls(path, detail=True)

    def list_folder(folder: str) -> dict[str, ListedFile]:
        try:
            if is_frame_folder(folder):
                return _list_frames(store, folder)
            listed = store.request(folder, request)
        except (FileNotFoundError, NotADirectoryError):
            return {}
        except StoreError as error:
            if not (is_refused(error) or isinstance(error, ObjectError)):
                raise
            refusals.append(error)
            return {}
        return {uri: ListedFile.of(entry) for entry in listed if (uri := wanted.get(entry["name"].lstrip("/")))}

    folders = [""] if at_once else list(parents)
    folders += filter(is_frame_folder, plain)
    with ThreadPoolExecutor(LISTING_THREADS) as pool:
        found = {uri: file for part in pool.map(list_folder, folders) for uri, file in part.items()}
    if refusals:
        logger.warning(f"note: replaced files are not noticed, because their folder cannot be listed: {refusals[0]}")
    return found


def _list_frames(store: Store, folder: str) -> dict[str, ListedFile]:
    listed = _merge_frames(files_in(store, folder))
    return {} if listed is None else {folder: listed}


def _merge_frames(files: Mapping[str, Mapping[str, Any]]) -> ListedFile | None:
    frames = [(number, ListedFile.of(files[name])) for number, name in find_frames(files).frames]
    return ListedFile.of_frames(frames) if frames else None


def checksums_in(details: Mapping[str, Mapping[str, Any]], uris: Iterable[str]) -> dict[str, str]:
    """Return `ListedFile.checksum` of some entries, given `Store.find_details` of their root."""
    folders: dict[str, dict[str, Mapping[str, Any]]] = {}
    checksums = {}
    for uri in uris:
        if is_frame_folder(uri):
            folders[uri] = {}
        else:
            checksums[uri] = ListedFile.of(details[uri]).checksum
    for path, detail in details.items():
        folder, slash, name = path.rpartition("/")
        if folder + slash in folders:
            folders[folder + slash][name] = detail
    return checksums | {uri: listed.checksum for uri, files in folders.items() if (listed := _merge_frames(files))}


def files_in(root: Store, folder: str) -> dict[str, dict[str, Any]]:
    """Return the fsspec listing entry of each file in a remote folder, by file name."""
    entries = root.request(folder.rstrip("/") + "/" * root.is_web, lambda fs, path: fs.ls(path, detail=True))
    files = {entry["name"].rpartition("/")[2]: entry for entry in entries if entry["type"] != "directory"}
    return {unquote(name) if root.is_web else name: entry for name, entry in files.items() if name}


@contextmanager
def download(
    root: Store,
    uri: str,
    *,
    max_bytes: int | None,
    on_chunk: Callable[[], object],
    on_wait: Callable[[], object] | None,
) -> Iterator[str]:
    """Yield the path of a temporary copy of an entry, as `gblend.pipelines.media.root.MediaEntry.on_disk` describes."""
    require_plain_path(uri)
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
        copy = _download_frames if is_frame_folder(uri) else _download
        try:
            copy(root, uri, path, max_bytes=max_bytes, on_chunk=on_chunk, on_wait=on_wait)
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
        name = os.path.basename(path)
        yield resolve(folder, f"{name}/" if is_frame_folder(uri) else name)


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
    files = files_in(root, uri)
    if not files:
        raise FileNotFoundError(uri)
    frames = require_frames(files)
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
