"""Find an entry below a root on a disk.

Paths come from manifests, which may be wrong or malicious. They are checked before anything opens them: the real path
must be a regular file, and below the root unless the user lets links be followed. The same holds for every frame of a
folder of frames.
"""

import errno
import os
import stat
from collections.abc import Iterable, Sequence

from gblend.pipelines.decoding.errors import (
    MissingFileError,
    NotAFileError,
    OutsideRootError,
    UnavailableError,
    UnreadableError,
)
from gblend.pipelines.media.frame_names import find_frames
from gblend.pipelines.media.names import is_frame_folder

NO_SUCH_PATH = frozenset({errno.ENAMETOOLONG, errno.ENOTDIR, errno.ELOOP})
"""Errors of paths at which no file can exist, now or later."""


def resolve(root: str, uri: str, *, follow_links: bool = False) -> str:
    """Return the real path of a manifest's ``uri``: a regular file, below ``root`` unless links are followed.

    The path of a folder of frames ends with a slash, and each of its frames passes the same checks.
    """
    require_plain_path(uri)
    base = os.path.realpath(root)
    path = os.path.realpath(os.path.join(base, uri))
    if not follow_links and os.path.commonpath([base, path]) != base:
        raise OutsideRootError(f"{uri!r} leads out of the video root through a link; --follow-links allows that")
    try:
        mode = os.stat(path).st_mode
    except FileNotFoundError:
        if "/annex/objects/" in path:
            raise MissingFileError(f"{uri!r} is a git-annex link without its content; run `git annex get`") from None
        raise MissingFileError(f"{uri!r} does not exist below the video root") from None
    except OSError as error:
        if error.errno in NO_SUCH_PATH:
            raise MissingFileError(f"{uri!r} cannot be the path of a file: {error.strerror}") from None
        raise UnavailableError(f"{uri!r} cannot be read: {error.strerror}") from None
    if is_frame_folder(uri):
        if not stat.S_ISDIR(mode):
            raise NotAFileError(f"{uri!r} is not a folder of frames")
        frames = {name for _, name in local_frames(path)}
        with os.scandir(path) as entries:
            for entry in sorted(entries, key=lambda entry: entry.name):
                if entry.name in frames and not entry.is_file(follow_symlinks=False):
                    resolve(root, uri + entry.name, follow_links=follow_links)
        return os.path.join(path, "")
    if not stat.S_ISREG(mode):
        # Opening a pipe would block for ever.
        raise NotAFileError(f"{uri!r} is not a regular file")
    return path


def local_frames(path: str) -> Sequence[tuple[int, str]]:
    """Return number and name of the frames in a local folder, or raise a `DecodeError`."""
    try:
        with os.scandir(path) as entries:
            return require_frames(entry.name for entry in entries if not entry.is_dir())
    except OSError as error:
        raise UnavailableError(f"the folder cannot be listed: {error.strerror}") from None


def require_frames(names: Iterable[str]) -> Sequence[tuple[int, str]]:
    """Return number and name of the frames among the files of a folder, or raise a `DecodeError`."""
    found = find_frames(names)
    if not found.frames:
        raise UnreadableError(f"the folder {found.problem}")
    return found.frames


def require_plain_path(uri: str) -> None:
    """Raise a `DecodeError` if a path may lead out of its root without any link."""
    if "\0" in uri or os.path.isabs(uri) or ".." in uri.replace("\\", "/").split("/"):
        raise OutsideRootError(f"{uri!r} is not a plain path below the video root")
