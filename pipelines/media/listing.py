"""List what lies below a root, in the same way on a disk and in a store.

Paths stay in an Arrow column, because a root may have millions. Links to folders may lead out of the root, so they are
followed only by its rule. Folders that cannot be read are left out, and so are names that are not UTF-8, because Arrow
cannot store them.
"""

import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import pyarrow as pa

from gblend.errors import shorten
from gblend.pipelines.annotations.column_names import find_table_columns
from gblend.pipelines.annotations.frame_folders import FrameFolders
from gblend.pipelines.annotations.media_extensions import HIDDEN, clip_paths, is_media, is_utf8
from gblend.pipelines.annotations.table_files import open_table, to_text
from gblend.pipelines.media.copies import MAX_ENTRIES
from gblend.pipelines.media.local_tree import PassedOver, walk
from gblend.pipelines.media.remote_files import checksums_in
from gblend.pipelines.media.root import MediaEntry, MediaRoot
from gblend.process.progress import counted_lines
from gblend.process.threads import THREADS, map_in_threads
from gblend.schemas.tables import pc
from gblend.storage.files import Store


@dataclass(frozen=True, kw_only=True, slots=True)
class Listing:
    """What lies below a root."""

    root: MediaRoot
    files: pa.Array
    """The sorted paths of all files, with folders in place of their frames. For a table, the names of its clips."""
    passed: PassedOver = field(default_factory=PassedOver)
    frames: FrameFolders | None = None
    """The folders of frames among the files. None: images are files like others."""
    notes: tuple[str, ...] = ()
    """A line about each kind of link, folder or name that is left out."""
    checksums: Mapping[str, str] = field(default_factory=dict)
    """What a store has listed for `entries`, if they are few enough to look for copies."""

    def without_previews(self) -> "Listing":
        """Apply `FrameFolders.without_previews`, for a root whose clips no annotations name."""
        return self if self.frames is None else replace(self, files=self.frames.without_previews(self.files))

    def entries(self) -> Iterator[MediaEntry]:
        """Yield the entries that can be clips: videos, folders of frames and audio or, if there are none, images."""
        for path in clip_paths(self.files):
            yield self.root.entry(path.as_py())


def list_root(
    root: MediaRoot, *, takes_folder: Callable[[str], bool] | None = None, enters: Callable[[str], bool] | None = None
) -> Listing:
    """List everything below a root.

    Args:
        root: The directory with its rules.
        takes_folder: Chooses by their paths the folders of numbered images that are videos. Default: all if the root
            has a frame rate, and otherwise none.
        enters: Chooses the folders to list, for which a store gets one request each. Default: all.
    """
    frames = None
    if takes_folder is not None:
        frames = FrameFolders(takes_folder)
    elif root.frame_rate_hz is not None:
        frames = FrameFolders()
    if root.is_table:
        return Listing(root=root, files=_sorted(_clip_names(root.url)), frames=frames)

    passed, chunks, not_utf8 = PassedOver(), [], list[str]()
    store = Store(root.url)
    # The first request needs fewer rights, but gcsfs answers it with False after a fault. The second one tells why.
    if not (store.request("", lambda fs, path: fs.isdir(path)) or store.is_directory()):
        raise root.not_found_error()
    details = store.find_details() if enters is None and root.lists_checksums else None
    add = counted_lines("listing", "files", total=None)
    for paths in _walk_root(root, passed, enters) if details is None else [list(details)]:
        add(len(paths))
        if frames is not None:
            paths = frames.replace_frames(paths)
        not_utf8 += [path for path in paths if not is_utf8(path)]
        chunks.append(pa.array([path for path in paths if is_utf8(path)], pa.string()))
    files = _sorted(pa.chunked_array(chunks, pa.string()).combine_chunks())
    if frames is not None:
        files = frames.without_flow_folders(files)
    checksums = {}
    if details is not None and len(clips := clip_paths(files)) <= MAX_ENTRIES:
        checksums = checksums_in(details, clips.to_pylist())
    notes = tuple(_notes(root, passed, not_utf8))
    return Listing(root=root, files=files, passed=passed, frames=frames, notes=notes, checksums=checksums)


def _sorted(paths: Any) -> pa.Array:
    return paths.take(pc.sort_indices(paths))


def _walk_root(root: MediaRoot, passed: PassedOver, enters: Callable[[str], bool] | None) -> Iterable[list[str]]:
    """Return the paths of all files, in lists that each hold whole folders."""
    store = Store(root.url)
    if store.is_local:
        return walk(store.root, passed, follow_links=root.follow_links, enters=enters)
    if enters is None or store.is_web:
        return [store.find_files()]
    return _walk_store(store, [""], enters)


def _walk_store(store: Store, folders: list[str], enters: Callable[[str], bool]) -> Iterator[list[str]]:
    """Yield the files of some folders, each followed by those below it. Each video may be a folder of frames."""
    for start in range(0, len(folders), THREADS):
        listed = folders[start : start + THREADS]
        pages = map_in_threads(store.entries, listed, title="listing", threads=store.listing_threads)
        for folder, names in zip(listed, pages, strict=True):
            entries = {f"{folder}/{name}".lstrip("/"): kind for name, kind in names.items()}
            yield [path for path, kind in entries.items() if kind != "directory"]
            below = [path for path, kind in entries.items() if kind == "directory" and enters(path)]
            yield from _walk_store(store, below, enters)


def _clip_names(path: str) -> pa.Array:
    """Return the names of the clips in a table of features, in the order in which they first appear."""
    with open_table(path) as table:
        key = find_table_columns(table.schema, what=path).key
        names: Any = pa.chunked_array([to_text(batch[key]) for batch in table.read([key])], pa.string())
    return names.unique().drop_null()


def _notes(root: MediaRoot, passed: PassedOver, not_utf8: list[str]) -> Iterator[str]:
    if links := sorted(passed.folder_links):
        yield f"{len(links)} links to folders are not followed without --follow-links: {shorten(links)}"
    if links := sorted(filter(is_media, passed.outside_links)):
        yield f"{len(links)} links lead out of the video root, and need --follow-links: {shorten(links)}"
    if folders := sorted(folder for folder in passed.unreadable if not re.search(HIDDEN, f"{folder}/")):
        yield f"{len(folders)} folders are left out, because you may not read them: {shorten(folders)}"
    if not_utf8:
        names = [path.encode("utf-8", "surrogateescape").decode("utf-8", "replace") for path in sorted(not_utf8)]
        yield (
            f"{len(names)} files are left out, because their names are not UTF-8: {shorten(names)}; rename them, such "
            f"as by convmv -r -f latin1 -t utf8 --notest {shlex.quote(root.url)}"
        )
