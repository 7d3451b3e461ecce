"""Walk through a local video root, which may have links and folders that cannot be read.

Local files are listed without fsspec, which makes a dictionary per file: 2 GB for two million files.
"""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field

from gblend.process.threads import THREADS, map_in_threads

Way = tuple[str, ...]
"""The real folders of the links on the way to a folder."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PassedOver:
    """What a walk has not entered, or decoders will not open, as paths below the root."""

    folder_links: list[str] = field(default_factory=list)
    outside_links: list[str] = field(default_factory=list)
    """Links to files outside of the root. They are listed."""
    unreadable: list[str] = field(default_factory=list)
    """Folders."""


@dataclass(frozen=True, kw_only=True, slots=True)
class _Link:
    """Where a symbolic link leads."""

    target: str
    is_folder: bool


_Scan = tuple[list[os.DirEntry[str]], dict[str, _Link]]
"""The entries of a folder, and its links by name."""


def walk(
    root: str, passed: PassedOver, *, follow_links: bool = False, enters: Callable[[str], bool] | None = None
) -> Iterator[list[str]]:
    """Yield the files of each directory below a root, relative to it.

    ``follow_links`` enters links to folders, except those that lead back to a folder on the way to them.
    ``enters`` chooses the folders by their path below the root; by default, all.
    """
    real_root = os.path.realpath(root)
    pending: list[tuple[str, Way]] = [("", ())]
    for directory, way, scan in _scans(root, pending):
        try:
            entries, links = scan.result()
        except PermissionError:
            if not directory:
                raise
            passed.unreadable.append(directory)
            continue
        files, folders = [], []
        for entry in entries:
            path, link = f"{directory}/{entry.name}" if directory else entry.name, links.get(entry.name)
            if entry.is_dir(follow_symlinks=False):
                folders.append((path, way))
            elif link is None or not link.is_folder:
                files.append(path)
                if not follow_links and link is not None and not _is_below(link.target, real_root):
                    passed.outside_links.append(path)
            elif not follow_links:
                passed.folder_links.append(path)
            else:
                here = (*way, os.path.realpath(os.path.join(root, directory)))
                if not any(_is_below(folder, link.target) for folder in here):
                    folders.append((path, here))
        pending += [folder for folder in folders if enters is None or enters(folder[0])]
        yield files


def _scans(root: str, pending: list[tuple[str, Way]]) -> Iterator[tuple[str, Way, Future[_Scan]]]:
    """Take folders from a stack, which the caller refills, until it is empty. Threads list the next ones meanwhile.

    Each video may be a folder of frames.
    """
    scans: dict[str, Future[_Scan]] = {}
    with ThreadPoolExecutor(THREADS) as pool:
        while pending:
            for directory, _ in reversed(pending[-THREADS:]):
                if directory not in scans:
                    scans[directory] = pool.submit(_scan, os.path.join(root, directory))
            directory, way = pending.pop()
            yield directory, way, scans.pop(directory)


def _scan(folder: str) -> _Scan:
    with os.scandir(folder) as scanned:
        entries = list(scanned)
    names = [entry.name for entry in entries if entry.is_symlink()]
    links = map_in_threads(lambda name: _follow(os.path.join(folder, name)), names, title="links")
    return entries, dict(zip(names, links, strict=True))


def _follow(path: str) -> _Link:
    return _Link(target=os.path.realpath(path), is_folder=os.path.isdir(path))


def _is_below(path: str, folder: str) -> bool:
    return f"{path}{os.sep}".startswith(folder.rstrip(os.sep) + os.sep)
