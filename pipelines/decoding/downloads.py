"""Downloads of source videos, shared by the threads of a worker.

The worker downloads, not its decoder process. So the transfer does not count towards ``limits.max_decode_s``, and a
decoder that crashes does not lose the file. A download is deleted when its last holder leaves; after a kill,
the next download of the machine removes it. A process that waits for room on the disk first deletes the downloads that
it only keeps for later, so that no two processes wait for each other.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from gblend.errors import StoreError
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.media.root import MediaEntry
from gblend.storage.urls import whole_link


class Download:
    """A source video that is fetched when it is first needed."""

    def __init__(self, entry: MediaEntry) -> None:
        self.holders = 0
        self.readers = 0
        """The holders that need the file now."""
        self._entry = entry
        self._paths: dict[str, str] = {}
        self._files, self._fetching = ExitStack(), threading.Lock()
        self._fault: StoreError | None = None

    def fetch(self, limits: DecodeLimits, *, audio_uri: str = "", on_chunk: Callable[[], object] = lambda: None) -> str:
        """Return the local path, or raise a `DecodeError`. Other threads wait, and share a fault of disk or store.

        With ``audio_uri``, it is that of the video's audio file, which is kept as long as the video.
        """

        def on_wait() -> None:
            on_chunk()
            _delete_unread()

        uri = audio_uri or self._entry.uri
        with self._fetching:
            if self._fault is not None:
                raise self._fault
            if uri not in self._paths:
                # An audio file must not wait, because its video holds room that others may wait for.
                waiting = None if audio_uri else on_wait
                entry = self._entry.root.entry(uri)
                media = entry.on_disk(max_bytes=limits.max_file_bytes, on_chunk=on_chunk, on_wait=waiting)
                try:
                    self._paths[uri] = self._files.enter_context(media)
                except StoreError as error:
                    self._fault = error
                    raise
            return self._paths[uri]

    def delete(self) -> None:
        """Delete the local copy, if there is one."""
        self._paths.clear()
        self._files.close()


_held: dict[tuple[str, str], Download] = {}
_held_lock = threading.Lock()


@contextmanager
def keep_download(entry: MediaEntry) -> Iterator[Download]:
    """Keep the download of a file for later during a ``with`` block, unless the disk is needed. It fetches nothing."""
    key = whole_link(entry.root.url), entry.uri
    with _held_lock:
        download = _held.setdefault(key, Download(entry))
        download.holders += 1
    try:
        yield download
    finally:
        with _held_lock:
            download.holders -= 1
            if not download.holders:
                _held.pop(key).delete()


@contextmanager
def hold_download(entry: MediaEntry) -> Iterator[Download]:
    """Hold the download of a file during a ``with`` block, in which this thread may fetch and read it."""
    with keep_download(entry) as download:
        with _held_lock:
            download.readers += 1
        try:
            yield download
        finally:
            with _held_lock:
                download.readers -= 1


def _delete_unread() -> None:
    with _held_lock:
        for download in _held.values():
            if not download.readers:
                download.delete()
