"""Refuses a job that would fail because its videos are archived, before it decodes the others."""

from collections.abc import Collection, Sequence

from gblend.storage.files import Store
from gblend.storage.store_errors import RESTORE, ArchivedError, ObjectError

TRIED_FILES = 8
"""Files of which a byte is read. A listing shows the same storage class after a file has been restored."""


def require_restored(videos: str, uris: Sequence[str], *, cold: Collection[str], allowed: float) -> None:
    """Raise `ArchivedError` if more than ``allowed`` clips, whose files are ``uris``, cannot be read for that reason.

    If they are fewer, or some files are restored, each of the others becomes a failed row of the ledger.
    """
    clips = [uri for uri in uris if uri in cold]
    files, store = sorted(set(clips)), Store(videos)
    if len(clips) > allowed and all(_is_archived(store, uri) for uri in files[:: max(1, len(files) // TRIED_FILES)]):
        raise ArchivedError(f"{len(files)} files of {videos} are archived, such as {files[0]}; {RESTORE}")


def _is_archived(store: Store, uri: str) -> bool:
    try:
        store.request(uri, lambda fs, path: fs.cat_file(path, start=0, end=1))
    except (ObjectError, FileNotFoundError) as error:  # The download reports other causes.
        return isinstance(error, ArchivedError)
    return False
