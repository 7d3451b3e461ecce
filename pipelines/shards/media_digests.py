"""Notices media files that were replaced by others with the same name and an old time, as in another folder.

``media.parquet`` has a digest of every local file that the clips of a dataset come from: ``SAMPLES`` or
``SAMPLES+WHOLE``. The first part covers the size and three samples of the bytes. That is enough for large files with a
variable bit rate, whose size changes with an edit, and which take as long to read as to decode. All other files are
also hashed whole. Stored digests may lack the second part, so two digests are compared by the parts that both have.

The digest of a remote file has the size and the ETag or checksum that the store lists.

A folder of frames counts as one file: its samples are the numbers and sizes of all frames, and the bytes of three
frames.
"""

import logging
import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from hashlib import blake2b, file_digest
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import InputError, StoreError
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.decoding.frame_names import find_frames, is_frame_folder
from gblend.pipelines.decoding.local_media import local_frames, remote_files, resolve
from gblend.pipelines.settings import is_table
from gblend.storage.files import Store, sha256_of
from gblend.storage.store_errors import ObjectError, is_refused

logger = logging.getLogger(__name__)

MEDIA_FILE = "media.parquet"

TIME_STAMPS = ("mtime", "created")

STAMPS = ("ETag", "crc32c", "etag", "CRC", *TIME_STAMPS)
"""Keys of an fsspec listing that tell the versions of a file apart, the best first.
The ETag of Google Cloud also changes with the metadata."""

COLD_CLASSES = ("GLACIER", "DEEP_ARCHIVE")
"""Storage classes of S3 whose objects must be restored before they are read."""

MAX_LISTED_FOLDERS = 1000
"""For more folders, the whole root is listed, which takes fewer requests."""

SAMPLE_BYTES, THREADS, FILES_PER_TASK = 16 << 10, 16, 256

SMALL_BYTES = 1 << 20
"""Files up to this size are hashed whole, which takes about as long as seeking to the samples."""

VARIABLE_RATE = (
    *(".mp4", ".m4v", ".mov", ".mkv", ".webm", ".m4a", ".flac", ".ogg", ".opus"),
    *(".jpg", ".jpeg", ".png", ".webp", ".heic", ".heif", ".hif", ".avif"),
)

UNCOMPRESSED_TRACK = re.compile(rb"A_PCM/|V_UNCOMPRESSED|(?:sowt|twos|[lif]pcm|in24|in32|fl32|raw |2vuy|v210)\0{6}")
"""Matches the names of uncompressed codecs in the headers of Matroska and MP4."""

WHOLE_PART = re.compile(r"(?<=^[0-9a-f]{16})\+[0-9a-f]+")


@dataclass(frozen=True, kw_only=True, slots=True)
class ListedFile:
    """The metadata of a file in a store's listing."""

    size: int
    stamp_name: str
    """The first of `STAMPS` that the store has; empty if it has none."""
    stamp: str
    is_cold: bool

    @classmethod
    def of(cls, entry: Mapping[str, Any]) -> "ListedFile":
        """Read an entry of a listing of fsspec."""
        name, is_cold = next(filter(entry.get, STAMPS), ""), entry.get("StorageClass") in COLD_CLASSES
        return cls(size=entry["size"], stamp_name=name, stamp=str(entry.get(name, "")), is_cold=is_cold)

    @classmethod
    def of_frames(cls, frames: Sequence[tuple[int, "ListedFile"]]) -> "ListedFile":
        """Merge the listing entries of a folder's frames, given with their frame numbers, into one entry."""
        stamps = " ".join(f"{number} {frame.digest}" for number, frame in frames)
        return cls(
            size=sum(frame.size for _, frame in frames),
            stamp_name=frames[0][1].stamp_name,
            stamp=blake2b(stamps.encode(), digest_size=16).hexdigest(),
            is_cold=any(frame.is_cold for _, frame in frames),
        )

    @property
    def digest(self) -> str:
        """The file's digest in ``media.parquet``.

        Unlike the digest of a local file, it has spaces.
        """
        return f"{self.size} {self.stamp_name} {self.stamp}"


@dataclass(frozen=True, kw_only=True, slots=True)
class Digest:
    """The parts of a digest in ``media.parquet``. Only digests of the same ``store`` can be compared."""

    store: str
    """``local``, or the name of a remote store's stamp (`STAMPS`). Empty for a file without a digest or a stamp."""
    size: int | None
    """The bytes of a remote file."""
    value: str

    @classmethod
    def parse(cls, text: str) -> "Digest":
        """Read a stored digest.

        >>> Digest.parse("5 ETag a"), Digest.parse("0f3a").store, Digest.parse("").store
        (Digest(store='ETag', size=5, value='a'), 'local', '')
        """
        if " " not in text:
            return cls(store="local" if text else "", size=None, value=text)
        size, store, value = text.split(" ", 2)
        return cls(store=store, size=int(size), value=value)

    @property
    def is_of_contents(self) -> bool:
        """Whether a copy of the file has the same digest. Some stores list only a time."""
        return self.store not in ("", *TIME_STAMPS)

    @property
    def is_of_whole_file(self) -> bool:
        """Whether it is known to cover more than samples of the bytes."""
        return self.store != "local" or of_samples(self.value) != self.value


def of_samples(digest: str) -> str:
    """Return a digest, or a result of `media_versions`, without the part that covers the whole file."""
    return WHOLE_PART.sub("", digest)


def is_replaced(before: str, now: str) -> bool | None:
    """Whether two digests are of different files. None if that is unknown, because they are of different stores.

    >>> [is_replaced("5 ETag a", now) for now in ("5 ETag a", "5 ETag b", "6 crc32c b", "5 crc32c b", "0f3a")]
    [False, True, True, None, None]
    """
    old, new = Digest.parse(before), Digest.parse(now)
    if old.store == new.store:
        return before != now and before != of_samples(now) and of_samples(before) != now
    if old.size is not None and new.size is not None and old.size != new.size:
        return True
    return None


def digest_files(videos: str, uris: Sequence[str], *, follow_links: bool) -> dict[str, str]:
    """Return the digests of the existing files among ``uris``, on a disk or in a store."""
    digests = digest_media(videos, uris, follow_links=follow_links)
    return digests | {uri: file.digest for uri, file in list_remote_media(videos, uris).items()}


def digest_media(videos: str, uris: Iterable[str], *, follow_links: bool, only_samples: bool = False) -> dict[str, str]:
    """Return the digests of the readable files among ``uris`` below a local root."""
    media = Store(videos)
    if not media.is_local or is_table(videos):
        return {}
    root, names = os.path.realpath(media.path("")), list(dict.fromkeys(uris))

    def digest(uri: str) -> str:
        try:
            if is_frame_folder(uri):
                return _digest_frames(resolve(root, uri, follow_links=follow_links), only_samples=only_samples)
            path = os.path.realpath(os.path.join(root, uri))
            if not os.path.isfile(path) or not (follow_links or os.path.commonpath([root, path]) == root):
                return ""
            return _digest_file(path, uri, only_samples=only_samples)
        except (OSError, ValueError, DecodeError):  # Decoding reports why. A path with a null byte is a ValueError.
            return ""

    count = min(FILES_PER_TASK, 1 + len(names) // THREADS)
    parts = [names[start : start + count] for start in range(0, len(names), count)]
    with ThreadPoolExecutor(THREADS) as pool:
        digests = [each for part in pool.map(lambda part: [*map(digest, part)], parts) for each in part]
    return {uri: each for uri, each in zip(names, digests, strict=True) if each}


def _digest_file(path: str, uri: str, *, only_samples: bool) -> str:
    with open(path, "rb") as file:
        size, samples = os.fstat(file.fileno()).st_size, b""
        for start in sorted({0, size // 2, max(0, size - SAMPLE_BYTES)}):
            file.seek(start)
            samples += file.read(SAMPLE_BYTES)
        digest = blake2b(size.to_bytes(8) + samples, digest_size=8).hexdigest()
        is_enough = (
            size > SMALL_BYTES and uri.lower().endswith(VARIABLE_RATE) and not UNCOMPRESSED_TRACK.search(samples)
        )
        if only_samples or is_enough or size <= 2 * SAMPLE_BYTES:  # The samples cover such a tiny file.
            return digest
        file.seek(0)
        return f"{digest}+{file_digest(file, 'sha256').hexdigest()[:16]}"


def _digest_frames(folder: str, *, only_samples: bool) -> str:
    numbers, names = zip(*local_frames(folder), strict=True)
    paths = [os.path.join(folder, name) for name in names]
    sizes = [*map(os.path.getsize, paths)]
    samples = [_digest_file(paths[at], "", only_samples=True) for at in (0, len(paths) // 2, -1)]
    digest = blake2b(repr((numbers, sizes, samples)).encode(), digest_size=8).hexdigest()
    if only_samples or (sum(sizes) > SMALL_BYTES and all(name.lower().endswith(VARIABLE_RATE) for name in names)):
        return digest
    return f"{digest}+{blake2b(''.join(map(sha256_of, paths)).encode(), digest_size=8).hexdigest()}"


def local_files(root: Store, uri: str) -> list[str]:
    """Return the path of a file below a local root, or the paths of the frames of a folder."""
    if not is_frame_folder(uri):
        return [root.path(uri)]
    try:
        return [root.path(uri + name) for _, name in local_frames(root.path(uri))]
    except (DecodeError, ValueError):  # Decoding reports why.
        return []


def media_versions(videos: str, uris: Iterable[str], *, follow_links: bool) -> dict[str, str]:
    """Return a version string for each existing file below a root.

    Files on web servers have none. The string changes with the file. For a local file, it is the digest and the
    modification time. For a remote file, it comes from the store's listing, without a download.
    """
    media = Store(videos)
    if media.is_local:
        digests = digest_media(videos, uris, follow_links=follow_links)
        return {
            uri: f"{digest} {max((os.stat(path).st_mtime_ns for path in local_files(media, uri)), default=0)}"
            for uri, digest in digests.items()
        }
    return {uri: f"{file.size} {file.stamp}" for uri, file in list_remote_media(videos, uris).items()}


def list_remote_media(videos: str, uris: Iterable[str]) -> dict[str, ListedFile]:
    """Return the store's listing entry of each file; empty for a local root or a web server."""
    media = Store(videos)
    if media.is_local or media.is_web:
        return {}
    plain = [uri for uri in dict.fromkeys(uris) if ".." not in uri.split("/") and uri[:1] != "/"]
    wanted = {media.path(uri).lstrip("/"): uri for uri in plain if not is_frame_folder(uri)}
    folders, refusals = {uri.rpartition("/")[0] for uri in wanted.values()}, list[StoreError]()
    at_once = len(folders) > MAX_LISTED_FOLDERS

    def entries(fs: Any, path: str) -> Iterable[dict[str, Any]]:
        return fs.find(path, detail=True).values() if at_once else fs.ls(path, detail=True)

    def frames(folder: str) -> dict[str, ListedFile]:
        listed = remote_files(media, folder)
        numbered = [(number, ListedFile.of(listed[name])) for number, name in find_frames(listed).frames]
        return {folder: ListedFile.of_frames(numbered)} if numbered else {}

    def files(folder: str) -> dict[str, ListedFile]:
        try:
            if is_frame_folder(folder):
                return frames(folder)
            listed = media.request(folder, entries)
        except (FileNotFoundError, NotADirectoryError):
            return {}
        except StoreError as error:
            if not (is_refused(error) or isinstance(error, ObjectError)):
                raise
            refusals.append(error)
            return {}
        return {uri: ListedFile.of(entry) for entry in listed if (uri := wanted.get(entry["name"].lstrip("/")))}

    to_list = [*([""] if at_once else folders), *filter(is_frame_folder, plain)]
    with ThreadPoolExecutor(THREADS) as pool:
        found = {uri: file for part in pool.map(files, to_list) for uri, file in part.items()}
    if refusals:
        logger.warning(f"note: replaced files are not noticed, because their folder cannot be listed: {refusals[0]}")
    return found


def read_digests(store: Store) -> dict[str, str]:
    """Return the stored digests by file. Datasets of earlier releases may have none."""
    stored = store.read(MEDIA_FILE)
    if stored is None:
        return {}
    try:
        table = pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False)
    except (pa.ArrowInvalid, OSError) as error:
        raise InputError(f"{store.url}/{MEDIA_FILE} is damaged ({error}); delete it and rerun") from None
    return dict(zip(table["uri"].to_pylist(), table["digest"].to_pylist(), strict=True))


def write_digests(store: Store, now: Mapping[str, str], *, kept: Collection[str] = ()) -> None:
    """Store the current digests.

    Files in ``kept`` keep their stored digest, until their clips are made again.
    """
    stored = read_digests(store) if now else {}
    digests = {**stored, **{uri: digest for uri, digest in now.items() if uri not in kept or uri not in stored}}
    if digests != stored:
        uris, file = sorted(digests), pa.BufferOutputStream()
        pq.write_table(pa.table({"uri": uris, "digest": [digests[uri] for uri in uris]}), file)
        store.write(MEDIA_FILE, file.getvalue().to_pybytes())
