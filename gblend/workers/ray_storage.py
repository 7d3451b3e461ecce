"""The directory in which Ray Train and Ray Tune keep their own state, on any file system of fsspec."""

from pyarrow.fs import FileSystem, FSSpecHandler, PyFileSystem

from gblend.storage.files import open_fs
from gblend.storage.store_errors import is_object_store


class ObjectStoreHandler(FSSpecHandler):
    """An object store for Arrow that needs no rights outside the paths it is given."""

    def create_dir(self, path: str, recursive: bool) -> None:
        """Do nothing, because an object needs no directory.

        s3fs would look for the bucket. Under a policy that is limited to a prefix, it may not, takes the bucket for
        missing, and tries to create it.
        """


def ray_storage(url: str) -> tuple[FileSystem, str]:
    """Return ``storage_filesystem`` and ``storage_path`` of Ray's ``RunConfig`` for a path or URL."""
    fs, path = open_fs(url)
    return PyFileSystem(ObjectStoreHandler(fs) if is_object_store(fs) else FSSpecHandler(fs)), path
