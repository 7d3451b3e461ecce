"""Refuses a job that would fail because its videos are archived, before it decodes the others."""

from collections.abc import Collection, Sequence

from gblend.pipelines.media.root import MediaEntry, MediaRoot
from gblend.storage.files import Store
from gblend.storage.store_errors import RESTORE, ArchivedError, ObjectError

TRIED_FILES = 8
"""Files of which a byte is read. A listing shows the same storage class after a file has been restored."""


def require_restored(media: MediaRoot, uris: Sequence[str], *, cold: Collection[str], allowed: float) -> None:
    """Raise `ArchivedError` if more than ``allowed`` clips, whose files are ``uris``, cannot be read for that reason.

    If they are fewer, or some files are restored, each of the others becomes a failed row of the ledger.
    """
    clips = [uri for uri in uris if uri in cold]
    files = sorted(set(clips))
    tried = files[:: max(1, len(files) // TRIED_FILES)]
    if len(clips) > allowed and all(_is_archived(media.entry(uri)) for uri in tried):
        raise ArchivedError(f"{len(files)} files of {media.url} are archived, such as {files[0]}; {RESTORE}")


def _is_archived(entry: MediaEntry) -> bool:
    try:
        for file in entry.files()[:1]:
            Store(entry.root.url).request(file, lambda fs, path: fs.cat_file(path, start=0, end=1))
    except (ObjectError, FileNotFoundError) as error:  # The download reports other causes.
        return isinstance(error, ArchivedError)
    return False
