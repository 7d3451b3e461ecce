"""Walk through a local video root, which may have links and folders that cannot be read.

Local files are listed without fsspec, which makes a dictionary per file: 2 GB for two million files.
"""

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field


@dataclass(frozen=True, kw_only=True, slots=True)
class PassedOver:
    """What a walk has not entered, or decoders will not open, as paths below the root."""

    folder_links: list[str] = field(default_factory=list)
    outside_links: list[str] = field(default_factory=list)
    """Links to files outside of the root. They are listed."""
    unreadable: list[str] = field(default_factory=list)
    """Folders."""


def walk(
    root: str, passed: PassedOver, *, follow_links: bool = False, enters: Callable[[str], bool] | None = None
) -> Iterator[list[str]]:
    """Yield the files of each directory below a root, relative to it.

    ``follow_links`` enters links to folders, except those that lead back to a folder on the way to them.
    ``enters`` chooses the folders by their path below the root; by default, all.
    """
    real_root = os.path.realpath(root)
    pending: list[tuple[str, tuple[str, ...]]] = [("", ())]  # With the real folders of the links on the way.
    while pending:
        directory, way = pending.pop()
        if directory and enters is not None and not enters(directory):
            continue
        try:
            with os.scandir(os.path.join(root, directory)) as scanned:
                entries = list(scanned)
        except PermissionError:
            if not directory:
                raise
            passed.unreadable.append(directory)
            continue
        files = []
        for entry in entries:
            path = f"{directory}/{entry.name}" if directory else entry.name
            if entry.is_dir(follow_symlinks=False):
                pending.append((path, way))
            elif not (entry.is_symlink() and os.path.isdir(entry.path)):
                files.append(path)
                if not follow_links and entry.is_symlink() and not _is_below(os.path.realpath(entry.path), real_root):
                    passed.outside_links.append(path)
            elif not follow_links:
                passed.folder_links.append(path)
            else:
                here, target = (*way, os.path.realpath(os.path.join(root, directory))), os.path.realpath(entry.path)
                if not any(_is_below(folder, target) for folder in here):
                    pending.append((path, here))
        yield files


def _is_below(path: str, folder: str) -> bool:
    return f"{path}{os.sep}".startswith(folder.rstrip(os.sep) + os.sep)
