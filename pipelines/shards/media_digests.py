"""Notices media files that were replaced by others with the same name and an old time, as in another folder.

``media.parquet`` has a digest of every local file that the clips of a dataset come from: of its size, and of three
samples of its bytes. Reading whole files would take as long as decoding them.
"""

import logging
import os
from collections.abc import Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from hashlib import blake2b

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import InputError, StoreError
from gblend.pipelines.settings import is_table
from gblend.storage.files import Store
from gblend.storage.store_errors import is_refused

logger = logging.getLogger(__name__)

MEDIA_FILE = "media.parquet"

STAMPS = ("ETag", "etag", "CRC", "mtime", "created")
"""What file systems of fsspec list of a file that tells its versions apart, the best first."""

SAMPLE_BYTES, THREADS, FILES_PER_TASK = 16 << 10, 16, 256


def digest_media(videos: str, uris: Iterable[str], *, follow_links: bool) -> dict[str, str]:
    """Return the digests of those files below a local root that can be read."""
    media = Store(videos)
    if not media.is_local or is_table(videos):
        return {}
    root, names = os.path.realpath(media.path("")), list(dict.fromkeys(uris))

    def digest(uri: str) -> str:
        try:
            path = os.path.realpath(os.path.join(root, uri))
            if not os.path.isfile(path) or not (follow_links or os.path.commonpath([root, path]) == root):
                return ""
            with open(path, "rb") as file:
                size = os.fstat(file.fileno()).st_size
                samples = b""
                for start in sorted({0, size // 2, max(0, size - SAMPLE_BYTES)}):
                    file.seek(start)
                    samples += file.read(SAMPLE_BYTES)
        except (OSError, ValueError):  # Decoding reports why. A path with a null byte is a ValueError.
            return ""
        return blake2b(size.to_bytes(8) + samples, digest_size=8).hexdigest()

    parts = [names[start : start + FILES_PER_TASK] for start in range(0, len(names), FILES_PER_TASK)]
    with ThreadPoolExecutor(THREADS) as pool:
        digests = [each for part in pool.map(lambda part: [*map(digest, part)], parts) for each in part]
    return {uri: each for uri, each in zip(names, digests, strict=True) if each}


def media_versions(videos: str, uris: Iterable[str], *, follow_links: bool) -> dict[str, str]:
    """Return a text for each existing file below a root that changes with the file. Web servers give none.

    That of a local file is its digest and its time. That of a remote one comes from the store, without a download.
    """
    media = Store(videos)
    if media.is_local:
        digests = digest_media(videos, uris, follow_links=follow_links)
        return {uri: f"{digest} {os.stat(media.path(uri)).st_mtime_ns}" for uri, digest in digests.items()}
    by_folder: dict[str, list[str]] = {}
    for uri in () if media.is_web else dict.fromkeys(uris):
        if ".." not in uri.split("/") and not uri.startswith("/"):
            by_folder.setdefault(uri.rpartition("/")[0], []).append(uri)

    def versions(folder: str) -> dict[str, str]:
        try:
            listed = media.request(folder, lambda fs, path: fs.ls(path, detail=True))
        except (FileNotFoundError, NotADirectoryError):
            return {}
        except StoreError as error:
            if not is_refused(error):
                raise
            logger.warning(f"note: replaced files are not noticed, because their folder cannot be listed: {error}")
            return {}
        by_name = {entry["name"].rpartition("/")[2]: entry for entry in listed}
        entries = {uri: by_name[name] for uri in by_folder[folder] if (name := uri.rpartition("/")[2]) in by_name}
        return {uri: f"{each['size']} {next(filter(None, map(each.get, STAMPS)), '')}" for uri, each in entries.items()}

    with ThreadPoolExecutor(THREADS) as pool:
        return {uri: version for of_folder in pool.map(versions, by_folder) for uri, version in of_folder.items()}


def read_digests(store: Store) -> dict[str, str]:
    """Return the stored digests by file. Datasets of earlier releases and of remote media have none."""
    stored = store.read(MEDIA_FILE)
    if stored is None:
        return {}
    try:
        table = pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False)
    except (pa.ArrowInvalid, OSError) as error:
        raise InputError(f"{store.url}/{MEDIA_FILE} is damaged ({error}); delete it and rerun") from None
    return dict(zip(table["uri"].to_pylist(), table["digest"].to_pylist(), strict=True))


def write_digests(store: Store, now: Mapping[str, str], *, kept: Collection[str] = ()) -> None:
    """Store today's digests. Files in ``kept`` keep their stored one, until their clips are made again."""
    stored = read_digests(store) if now else {}
    digests = {**stored, **{uri: digest for uri, digest in now.items() if uri not in kept or uri not in stored}}
    if digests != stored:
        uris, file = sorted(digests), pa.BufferOutputStream()
        pq.write_table(pa.table({"uri": uris, "digest": [digests[uri] for uri in uris]}), file)
        store.write(MEDIA_FILE, file.getvalue().to_pybytes())
