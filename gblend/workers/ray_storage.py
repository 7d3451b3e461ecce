"""The directory in which Ray Train and Ray Tune keep their own state, at any path or URL."""

import io
from typing import Any

import pyarrow as pa
from pyarrow.fs import FileInfo, FileSelector, FileSystem, FileType, FSSpecHandler, PyFileSystem

from gblend.storage.files import Store


class StoreHandler(FSSpecHandler):
    """A remote directory for Arrow, with the retries, renewed keys and errors of `Store`.

    It overrides the requests that Ray makes. Ray's files are small, so each is transferred in one piece.
    """

    def __init__(self, url: str) -> None:
        self._store = Store(url)
        super().__init__(self._store.fs)

    def __reduce__(self) -> tuple[Any, ...]:
        # Tune stores this in its state, and a pickled client would contain the keys of fsspec's settings.
        return StoreHandler, (self._store.url,)

    def _name(self, path: str) -> str:
        return path.removeprefix(self._store.root).strip("/")

    def get_file_info(self, paths: list[str]) -> list[FileInfo]:
        """Return the type and size of each path."""
        infos = ((path, self._store.info(self._name(path))) for path in paths)
        return [
            self._create_file_info(path, info) if info else FileInfo(path, FileType.NotFound) for path, info in infos
        ]

    def get_file_info_selector(self, selector: FileSelector) -> list[FileInfo]:
        """List a directory."""
        return self._store.request("", lambda fs, _: FSSpecHandler(fs).get_file_info_selector(selector))

    def create_dir(self, path: str, recursive: bool) -> None:
        """Do nothing, because `Store` makes a directory with its first file.

        s3fs would look for the bucket. Under a policy that is limited to a prefix, it may not, takes the bucket for
        missing, and tries to create it.
        """

    def delete_file(self, path: str) -> None:
        """Delete a file or a directory."""
        self._store.remove(self._name(path))

    delete_dir = delete_file

    def open_input_file(self, path: str) -> pa.NativeFile:
        """Download a file."""
        return pa.BufferReader(self._store.request(self._name(path), lambda fs, file: fs.cat_file(file)))

    open_input_stream = open_input_file

    def open_output_stream(self, path: str, metadata: Any) -> pa.NativeFile:
        """Return a file that is uploaded when it is closed."""
        return pa.PythonFile(_Upload(self._store, self._name(path)), mode="w")


class _Upload(io.BytesIO):
    def __init__(self, store: Store, name: str) -> None:
        super().__init__()
        self._store, self._name = store, name

    def close(self) -> None:
        if not self.closed:
            data = self.getvalue()
            super().close()
            self._store.put(self._name, data)


def ray_storage(url: str) -> tuple[FileSystem, str]:
    """Return ``storage_filesystem`` and ``storage_path`` of Ray's ``RunConfig`` for a path or URL."""
    store = Store(url)
    return PyFileSystem(FSSpecHandler(store.fs) if store.is_local else StoreHandler(url)), store.root
