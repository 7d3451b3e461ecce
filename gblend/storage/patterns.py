"""Expand wildcards that no shell has expanded, as in URLs and in submitted jobs."""

import glob
import logging
import os
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath
from typing import Any

from gblend.errors import InputError, StoreError
from gblend.storage.files import Store, exists
from gblend.storage.store_errors import is_refused
from gblend.storage.urls import WEB, check_url, whole_link

logger = logging.getLogger(__name__)


def has_wildcards(path: str) -> bool:
    """Whether a path may be a pattern. Hosts, links with a query and chained URLs are none.

    >>> [has_wildcards(path) for path in ("v/[ab].mp4", "s3://b/?.mp4", "http://[::1]/a.mp4", "http://host/get?a=*")]
    [True, True, False, False]
    """
    if "://" not in path:
        return glob.has_magic(path)
    if "::" in path or (path.startswith(WEB) and "?" in whole_link(path)):
        return False
    return glob.has_magic(path.partition("://")[2].partition("/")[2])


def is_pattern(path: str) -> bool:
    """Whether a path has wildcards, and nothing has that very name. The matches are not listed."""
    try:
        return has_wildcards(path) and not _exists(path)
    except StoreError as error:
        if not is_refused(error):
            raise
        return False  # `expand_pattern` takes it for a file, too, and logs why.


def expand_pattern(path: str) -> list[str]:
    """Return the sorted paths that match a pattern, or the path itself if it exists or nothing matches.

    As in a shell, hidden files match only a pattern that names them.
    """
    if not has_wildcards(path):
        return [path]
    check_url(path)
    try:
        return [path] if _exists(path) else _matches(path) or [path]
    except StoreError as error:
        if not is_refused(error):  # Otherwise, it may be one file of many, which then fails alone.
            raise
        logger.warning(f"note: {path} is not expanded as a pattern: {error}")
        return [path]


def _exists(path: str) -> bool:
    return exists(path) if "://" in path else os.path.lexists(path)


def _matches(path: str) -> list[str]:
    folder = path
    while has_wildcards(folder) and not _exists(folder):  # A folder may be called "videos [2020]".
        folder = folder[: folder.rstrip("/").rfind("/") + 1]
    pattern = path.removeprefix(folder)
    if not glob.has_magic(pattern):
        return []
    if any("**" in part and part != "**" for part in pattern.split("/")):
        raise InputError(f"the pattern {path} has ** within a name; write it as a folder, as in **/*.mp4")
    store = Store(folder or ".")
    if store.is_local:
        names = {name.rstrip("/") for name in _local_matches(store.root, pattern.split("/"))} - {""}
    else:
        names = _remote_matches(store, pattern)
    # ** finds folders and also their files, which must not count twice.
    parents = {str(parent) for name in names for parent in PurePosixPath(name).parents}
    return [folder + name for name in sorted(names) if name.rstrip("/") not in parents]


def _remote_matches(store: Store, pattern: str) -> list[str]:
    def find(fs: Any, root: str) -> list[str]:
        return fs.glob(f"{glob.escape(root.rstrip('/'))}/{pattern}")

    names = [match.lstrip("/").removeprefix(store.root.strip("/")).lstrip("/") for match in store.request("", find)]
    return [name for name in names if name and ("/." in f"/{pattern}" or "/." not in f"/{name}")]


def _local_matches(folder: str, parts: Sequence[str]) -> Iterator[str]:
    """Yield the paths below a folder that match the parts of a pattern, as in Bash with ``globstar``.

    ``**`` matches a link to a folder, but does not descend further, which could go on for ever. fsspec enters no link,
    and `glob.glob` all of them.
    """
    if not parts:
        yield ""
        return
    if not os.path.isdir(folder):
        return
    first, *rest = parts
    if first in ("", "**"):
        yield from _local_matches(folder, rest)
    if not first:
        return
    pattern = first.replace("[^", "[!")
    # The listing tells the folders, so that no file is asked about.
    folders = {name.rstrip("/") for name in glob.glob(f"{pattern}/", root_dir=folder)} if rest or first == "**" else ()
    for name in folders if rest else glob.glob(pattern, root_dir=folder):
        path = os.path.join(folder, name)
        descends = first == "**" and name in folders and not os.path.islink(path)
        for inner in _local_matches(path, parts if descends else rest):
            yield f"{name}/{inner}"
