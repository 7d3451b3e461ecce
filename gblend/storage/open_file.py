"""Reads a file at any path or URL piece by piece."""

import io
import os
from typing import Any

from gblend.storage.files import Store
from gblend.storage.store_errors import no_ranges_error

BUFFER_BYTES = 1 << 16


def open_file(url: str, **options: Any) -> io.BufferedReader:
    """Open a file for reading at any position. Remote files are read by byte ranges instead of downloaded.

    ``options`` are those that fsspec has for opening remote files, such as ``block_size``.
    """
    store = Store(url)
    if store.is_local:
        return open(store.root, "rb")
    return io.BufferedReader(_RemoteFile(store, options), BUFFER_BYTES)


class _RemoteFile(io.RawIOBase):
    """A remote file. After an error, it is opened again and read on at the same position."""

    def __init__(self, store: Store, options: dict[str, Any]) -> None:
        self._store, self._options = store, options
        self._file: Any = store.request("", self._open)

    def _open(self, fs: Any, path: str) -> Any:
        return fs.open(path, "rb", **self._options)

    def readable(self) -> bool:
        """Return True."""
        return True

    def seekable(self) -> bool:
        """Return True."""
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Move to another position."""
        return self._file.seek(offset, whence)

    def tell(self) -> int:
        """Return the position."""
        return self._file.tell()

    def readinto(self, buffer: Any) -> int:
        """Fill the buffer with the next bytes."""
        position, attempts = self._file.tell(), 0

        def read(fs: Any, path: str) -> bytes:
            nonlocal attempts
            attempts += 1
            if attempts > 1:
                self._file = self._open(fs, path)
            self._file.seek(position)
            try:
                return self._file.read(len(buffer))
            except ValueError as error:
                if "support range requests" in str(error):  # fsspec has no class for it.
                    raise no_ranges_error(self._store.url) from error
                raise

        data = self._store.request("", read)
        buffer[: len(data)] = data
        return len(data)

    def close(self) -> None:
        """Close the file."""
        if not self.closed:
            self._file.close()
        super().close()
