"""Reads a file at any path or URL piece by piece."""

import io
import os
from typing import Any

from gblend.errors import StoreError
from gblend.storage.files import Store
from gblend.storage.store_errors import no_ranges_error

BUFFER_BYTES = 1 << 16


def open_file(url: str, **options: Any) -> io.BufferedReader:
    """Open a file for reading at any position. Remote files are read by byte ranges instead of downloaded.

    ``options`` are those that fsspec has for opening remote files, such as ``block_size``. On the web, a size of 0
    reads one stream, which needs no byte ranges.
    """
    store = Store(url)
    if store.is_local:
        return open(store.root, "rb")
    return io.BufferedReader(RemoteFile(store, "", **options), BUFFER_BYTES)


_inherited: list[Any] = []
"""Files of a parent process. They are never closed, because that may wait for a thread which a fork does not copy."""


class RemoteFile(io.RawIOBase):
    """A remote file. After an error or a fork, it is opened again and read on at the same position."""

    def __init__(self, store: Store, name: str, **options: Any) -> None:
        self._store, self._name, self._options, self._position = store, name, options, 0
        self._file: Any = None
        self._opened_by: Any = None
        self._process = os.getpid()
        self.info: dict[str, Any] = store.request(name, self._open)
        """What the store says about the file, such as its ``type`` and ``size``."""

    def _open(self, fs: Any, path: str) -> dict[str, Any]:
        self._release()
        if self._store.is_web:
            info = fs.info(path)
            self._is_stream = self._options.get("block_size") == 0 or not (info["size"] and info.get("partial", True))
            self._file = None if self._is_stream else fs.open(path, "rb", size=info["size"], **self._options)
        else:
            self._is_stream, self._file = False, fs.open(path, "rb", **self._options)
            info = getattr(self._file, "details", None) or fs.info(path)
        self._opened_by, self._process = fs, os.getpid()
        return info

    def _release(self) -> None:
        file, self._file, self._opened_by = self._file, None, None
        if self._process != os.getpid():
            _inherited.append(file)
        elif file is not None:
            file.close()

    def readable(self) -> bool:
        """Return True."""
        return True

    def seekable(self) -> bool:
        """Return True."""
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Move to another position."""
        if whence == os.SEEK_END and self.info["size"] is None:
            raise no_ranges_error(self._store.url)
        self._position = offset + (0, self._position, self.info["size"])[whence]
        return self._position

    def tell(self) -> int:
        """Return the position."""
        return self._position

    def readinto(self, buffer: Any) -> int:
        """Fill the buffer with the next bytes."""
        data = self.read_chunk(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def read_chunk(self, most_bytes: int) -> bytes:
        """Return the next bytes; none at the end of the file."""

        def read(fs: Any, path: str) -> bytes:
            if fs is not self._opened_by and _version(self._open(fs, path)) != _version(self.info):
                raise StoreError(f"{self._store.path(self._name)} was replaced while it was read; run again")
            self._opened_by = None  # Until this has succeeded.
            data = self._read_stream(fs, path, most_bytes) if self._is_stream else self._read_range(most_bytes)
            if most_bytes and not data and self._position < (self.info["size"] or 0):
                raise EOFError("the file has ended early")
            self._opened_by = fs
            return data

        data = self._store.request(self._name, read)
        self._position += len(data)
        return data

    def _read_range(self, most_bytes: int) -> bytes:
        self._file.seek(self._position)
        return self._file.read(most_bytes)

    def _read_stream(self, fs: Any, path: str, most_bytes: int) -> bytes:
        if self._file is None:  # Only now, because a server would end the stream while a download waits for room.
            self._file = fs.open(path, "rb", block_size=0, size=self.info["size"])
        if self._file.tell() > self._position:
            raise no_ranges_error(self._store.url)
        while (behind := self._position - self._file.tell()) > 0:
            if not self._file.read(min(behind, BUFFER_BYTES)):
                raise EOFError("the file has ended early")
        return self._file.read(most_bytes)

    def close(self) -> None:
        """Close the file."""
        self._release()
        super().close()


def _version(info: dict[str, Any]) -> tuple[Any, ...]:
    return info["size"], info.get("ETag"), info.get("etag")
