"""`MediaRoot` is a directory of media with the user's rules for it, and `MediaEntry` one thing in it to decode.

The API and the command line make a root of their arguments once, and pass it on. Both classes are small values without
open connections, so they can be sent to other processes.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import islice

from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.media.copies import MAX_ENTRIES, local_copies, remote_copies
from gblend.pipelines.media.digests import Digest, FileVersion, digest_local
from gblend.pipelines.media.frame_names import find_frames
from gblend.pipelines.media.local_files import local_frames, resolve
from gblend.pipelines.media.names import EntryKind, is_frame_folder, is_table, kind_of, split_source
from gblend.pipelines.media.remote_files import ListedFile, download, files_in, list_remote
from gblend.process.threads import map_in_threads
from gblend.schemas.checks import require
from gblend.schemas.tables import FRAME_RATES_HZ
from gblend.storage.files import Store, is_local
from gblend.storage.paths import absolute
from gblend.storage.store_errors import lists_checksums


@dataclass(frozen=True, kw_only=True, slots=True)
class MediaRoot:
    """A directory of media files, or a table of features whose rows take their place."""

    url: str = ""
    """Path or fsspec URL. Empty if the user has given only rules, for files that each have their own root (`at`)."""
    follow_links: bool = False
    """Whether links to folders are followed, and links may lead out of the root."""
    frame_rate_hz: float | None = None
    """With it, each folder of numbered images is a video with this rate, unless its annotations have another."""

    def __post_init__(self) -> None:
        if self.frame_rate_hz is not None:
            lowest, highest = FRAME_RATES_HZ
            allowed = f"between {lowest:g} and {highest:g} frames per second"
            require(lowest <= self.frame_rate_hz <= highest, "frame_rate", allowed, self.frame_rate_hz)

    def at(self, url: str) -> "MediaRoot":
        """Return another directory with the same rules."""
        return replace(self, url=url)

    def of_manifest(self, url: str) -> "MediaRoot":
        """Return the root of a finished manifest. It needs no frame rate, because each row has its own."""
        return replace(self, url=url, frame_rate_hz=None)

    def absolute(self) -> "MediaRoot":
        """Return the root for a process with another working directory."""
        return self.at(absolute(self.url))

    def flags(self) -> list[str]:
        """Return the rules as flags of the command line.

        >>> MediaRoot(url="videos", follow_links=True, frame_rate_hz=25.0).flags()
        ['--follow-links', '--frame-rate', '25.0']
        """
        flags = ["--follow-links"] if self.follow_links else []
        if self.frame_rate_hz is not None:
            flags += ["--frame-rate", str(self.frame_rate_hz)]
        return flags

    @property
    def is_local(self) -> bool:
        """Whether the root is on a file system of this machine."""
        return is_local(self.url)

    @property
    def is_table(self) -> bool:
        """Whether the root is a table of features."""
        return is_table(self.url)

    @property
    def lists_checksums(self) -> bool:
        """Whether the root is in a store whose listing tells which files are copies."""
        return not self.is_table and lists_checksums(Store(self.url).fs)

    def not_found_error(self) -> FileNotFoundError:
        """Return the error for a root that does not exist, with a hint if it is an archive or on a web server."""
        store, hint = Store(self.url), ""
        if store.is_web:
            hint = "; the server must list its directories"
        elif store.url.lower().endswith((".zip", ".tar", ".gz", ".tgz")) and store.size("") is not None:
            hint = "; it is an archive: unpack it"
        return FileNotFoundError(f"there is no video root at {store.url}{hint}")

    def entry(self, uri: str, *, frame_rate_hz: float | None = None) -> "MediaEntry":
        """Return the entry at a path below the root. For a folder of frames, ``frame_rate_hz`` replaces the root's."""
        rate_hz = frame_rate_hz or self.frame_rate_hz
        if rate_hz is None or not is_frame_folder(uri):
            return MediaEntry(root=self, uri=uri)
        return MediaEntry(root=self, uri=uri, frame_rate_hz=float(rate_hz))

    def digests(self, uris: Iterable[str], *, only_samples: bool = False) -> dict[str, Digest]:
        """Return the digests of the readable entries among ``uris``. Those on a web server or in a table have none."""
        store = Store(self.url)
        if store.is_local and not self.is_table:
            return digest_local(store.root, uris, follow_links=self.follow_links, only_samples=only_samples)
        return {uri: file.digest for uri, file in self.listed_files(uris).items()}

    def versions(self, uris: Iterable[str]) -> dict[str, FileVersion]:
        """Return the version of each entry that has a digest."""
        store, digests = Store(self.url), self.digests(uris)
        if not store.is_local:
            return {uri: FileVersion(digest=digest) for uri, digest in digests.items()}

        def version(uri: str) -> FileVersion:
            times_ns = [os.stat(store.path(file)).st_mtime_ns for file in self.entry(uri).files()]
            return FileVersion(digest=digests[uri], modified_ns=max(times_ns, default=0))

        return dict(zip(digests, map_in_threads(version, [*digests], title="modification times"), strict=True))

    def listed_files(self, uris: Iterable[str]) -> dict[str, ListedFile]:
        """Return what a store's listing tells of the existing entries. Empty for a disk, a web server and a table."""
        store = Store(self.url)
        if store.is_local or store.is_web or self.is_table:
            return {}
        return list_remote(store, uris)

    def find_copies(self, entries: Iterable["MediaEntry"], *, checksums: Mapping[str, str]) -> dict[str, str]:
        """Map the path of each entry that is a copy of an earlier one to the first path with these contents.

        A disk is read. A store is not asked again: ``checksums`` are those of its listing, by path.
        """
        if self.is_table:
            return {}
        by_uri = {entry.uri: entry for entry in islice(entries, MAX_ENTRIES + 1)}
        if len(by_uri) > MAX_ENTRIES:
            return {}
        store = Store(self.url)
        if store.is_local:
            return local_copies(by_uri, lambda uri: [os.path.join(store.root, file) for file in by_uri[uri].files()])
        return remote_copies({uri: checksums.get(uri, "") for uri in by_uri})


@dataclass(frozen=True, kw_only=True, slots=True)
class MediaEntry:
    """A media file, a folder of frames or an image, from `MediaRoot.entry`. It need not exist."""

    root: MediaRoot
    uri: str
    """Path below the root, as a manifest stores it."""
    frame_rate_hz: float | None = None
    """Frames per second of a folder of frames."""

    @property
    def kind(self) -> EntryKind:
        """What the entry is."""
        return kind_of(self.uri)

    def absolute(self) -> "MediaEntry":
        """Return the entry for a process with another working directory."""
        return replace(self, root=self.root.absolute())

    def files(self) -> list[str]:
        """Return the paths of its files below the root: its own, or those of its frames in order, if it has any."""
        if self.kind != "frames":
            return [self.uri]
        store = Store(self.root.url)
        try:
            if store.is_local:
                frames = local_frames(store.path(self.uri))
            else:
                frames = find_frames(files_in(store, self.uri)).frames
        except (DecodeError, FileNotFoundError, ValueError):  # Decoding reports why.
            return []
        return [self.uri + name for _, name in frames]

    def exists(self) -> bool:
        """Whether the file exists, or the folder has frames."""
        if self.kind == "frames":
            return bool(self.files())
        return Store(self.root.url).size(self.uri) is not None

    @contextmanager
    def on_disk(
        self,
        *,
        max_bytes: int | None = None,
        on_chunk: Callable[[], object] = lambda: None,
        on_wait: Callable[[], object] | None = None,
    ) -> Iterator[str]:
        """Yield a local path that is safe to open, or raise a `DecodeError`. A remote entry is downloaded meanwhile.

        The size of a download is checked against ``max_bytes`` before it and during it, because the size that a store
        states may be wrong. ``on_chunk`` can end a download by raising `DecoderStartError`. With ``on_wait``, a
        download waits for disk space. One that finds no space raises `NoSpaceError`. An outage that outlasts the
        retries, or credentials that are no longer valid, are a `StoreError` too: they are not the fault of a clip, and
        stop the job.
        """
        store = Store(self.root.url)
        if store.is_local:
            yield resolve(store.root, self.uri, follow_links=self.root.follow_links)
            return
        with download(store, self.uri, max_bytes=max_bytes, on_chunk=on_chunk, on_wait=on_wait) as path:
            yield path

    def copied_to(self, path: str) -> "MediaEntry":
        """Return the entry of a download, given its local path."""
        folder, name = split_source(path)
        return replace(self, root=self.root.at(folder), uri=name)
