"""The archives of what releases have stored.

The newest release has its own, COMMIT.tar.xz. The older ones are the folders COMMIT of one solid archive, because their
files are much alike: together, they take a third of the space.
"""

import io
import lzma
import tarfile
from itertools import groupby
from pathlib import Path, PurePosixPath

HERE = Path(__file__).parent

OLDER = "older.tar.xz"


def separate_archives(folder=HERE):
    """Return the archives that hold one release each, by commit."""
    return {path.name.partition(".")[0]: path for path in sorted(folder.glob("*.tar.xz")) if path.name != OLDER}


def archived_releases(folder=HERE):
    """Return the commits of all releases."""
    with tarfile.open(folder / OLDER) as older:
        return {name.partition("/")[0] for name in older.getnames()} | separate_archives(folder).keys()


def unpack_release(commit, directory, folder=HERE):
    """Write the files of a release into a directory. Later releases are not decompressed."""
    separate = separate_archives(folder).get(commit)
    root = PurePosixPath("." if separate else commit)
    with tarfile.open(separate or folder / OLDER, "r|xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python has it since 3.11.4.
        groups = groupby(archive, key=lambda entry: PurePosixPath(entry.name).is_relative_to(root))
        for entry in next(entries for is_of_release, entries in groups if is_of_release):
            entry.name = str(PurePosixPath(entry.name).relative_to(root))
            archive.extract(entry, directory)


def move_to_older(commits, folder=HERE):
    """Move releases from their own archives to the end of the solid one, with every file unchanged."""
    older = folder / OLDER
    moved = {commit: separate_archives(folder)[commit] for commit in commits}
    sources = {".": older, **moved} if older.exists() else moved
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as target:
        for root, path in sources.items():
            with tarfile.open(path) as source:
                for entry in source:
                    contents = source.extractfile(entry)
                    entry.name = str(PurePosixPath(root, entry.name))
                    entry.pax_headers.pop("path", None)  # A long name, which would replace the new one.
                    target.addfile(entry, contents)
    older.write_bytes(lzma.compress(packed.getvalue()))
    for path in moved.values():
        path.unlink()
