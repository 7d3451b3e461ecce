"""Downloads of source videos, shared by the threads of a worker.

The worker downloads, not its decoder process. So the transfer does not count towards ``limits.max_decode_s``, and a
decoder that crashes does not lose the file. A download is deleted when its last holder leaves; after a kill,
`gblend.storage.scratch` removes it.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.local_media import local_media


class Download:
    """A source video that is fetched when it is first needed."""

    def __init__(self, videos: str, uri: str) -> None:
        self.holders = 0
        self._videos, self._uri = videos, uri
        self._paths: dict[str, str] = {}
        self._files, self._fetching = ExitStack(), threading.Lock()

    def fetch(self, limits: DecodeLimits, *, audio_uri: str = "", on_chunk: Callable[[], object] = lambda: None) -> str:
        """Return the local path, or raise a `DecodeError`. Other threads wait, and try again if this one fails.

        With ``audio_uri``, it is that of the video's audio file, which is kept as long as the video.
        """
        uri = audio_uri or self._uri
        with self._fetching:
            if uri not in self._paths:
                media = local_media(self._videos, uri, max_bytes=limits.max_file_bytes, on_chunk=on_chunk)
                self._paths[uri] = self._files.enter_context(media)
            return self._paths[uri]

    def delete(self) -> None:
        """Delete the local copy, if there is one."""
        self._files.close()


_held: dict[tuple[str, str], Download] = {}
_held_lock = threading.Lock()


@contextmanager
def hold_download(videos: str, uri: str) -> Iterator[Download]:
    """Keep the download of a file during a ``with`` block, whichever thread fetches it. This transfers nothing."""
    with _held_lock:
        download = _held.setdefault((videos, uri), Download(videos, uri))
        download.holders += 1
    try:
        yield download
    finally:
        with _held_lock:
            download.holders -= 1
            if not download.holders:
                _held.pop((videos, uri)).delete()
