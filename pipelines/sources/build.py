"""The shared parts of all manifest builders: flags, the listing of videos, and a report on the clips found."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

import pyarrow as pa

from gblend.pipelines.annotations.events.videos import SourceVideos
from gblend.pipelines.annotations.file_names import FileContents, name_files
from gblend.pipelines.annotations.lengths import SourceLengths
from gblend.pipelines.annotations.notes import LeftOutNote
from gblend.pipelines.annotations.table import Annotations, BadRows
from gblend.pipelines.build_manifest import SharedVideos, build_manifest
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.manifest import DrawnSplits, earlier_splits
from gblend.pipelines.manifest_report import ManifestReport
from gblend.pipelines.media.listing import Listing
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.sources.listing import archive_notes, list_videos, require_no_linked_clips, require_reachable
from gblend.process.progress import progress
from gblend.process.system import IS_UNIX
from gblend.schemas.tables import FRAME_RATE
from gblend.storage.files import Store
from gblend.storage.paths import absolute
from gblend.storage.urls import without_signatures


@dataclass(frozen=True, kw_only=True, slots=True)
class ManifestPaths:
    """Where the videos are, and where the manifest goes."""

    videos: str
    """Root directory of the media files, which may lie in any folders below it. Path or fsspec URL."""
    out: str
    """Manifest to write (Parquet)."""
    follow_links: bool = False
    """Follow links to folders, and links that lead out of the video root. `gblend preprocess` needs it then, too."""
    frame_rate: float | None = None
    """Frames per second of folders of numbered images. With it, each such folder is a video. For events, it is also the
    rate at which annotations count frames; by default that of each video, or of Label Studio's task, or 24."""

    @property
    def media(self) -> MediaRoot:
        """The video root with its rules."""
        return MediaRoot(url=self.videos, follow_links=self.follow_links, frame_rate_hz=self.frame_rate)

    def list_videos(self, takes_folder: Callable[[str], bool] | None = None) -> Listing:
        """List the video root as `list_root` does, and refuse a frame rate that applies to no folder."""
        listing = list_videos(self.media, takes_folder=takes_folder)
        if self.frame_rate is not None and listing.frames is not None and not listing.frames.lengths:
            require_no_linked_clips(listing)
            raise listing.frames.unused_rate_error(self.videos)
        return listing

    def earlier_splits(self, drawn: Mapping[str, Any]) -> dict[str, str]:
        """Return the split of every group in the existing manifest ``out``, if it was split with the same settings."""
        return earlier_splits(absolute(self.out), drawn) if self.out else {}


@dataclass(frozen=True, kw_only=True, slots=True)
class ListFlags(ManifestPaths):
    """Flags of datasets with annotation files."""

    bad_rows: BadRows = "refuse"
    """Refuse annotations with unusable rows, or leave these rows out and list them in the report."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SpanFlags(ListFlags):
    """Flags of datasets with clips of several source videos, whose lengths are known."""

    shared_videos: SharedVideos = "report"
    """What to do with source videos that have clips in several splits."""
    window_s: float = 1.0
    """Length of a training window. The report counts shorter clips."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FileFlags(SpanFlags):
    """Flags of datasets of YouTube videos, whose copies differ in the names of their files."""

    template: str | None = None
    """File name with {id}, {start_ms}, {end_ms}, {start_s}, {end_s}, such as Y{id}.wav. The extension is optional.
    Default: the known template that finds the most files."""
    files: FileContents = "clips"
    """Whether the files are clips that have been cut already, or whole source videos."""


CHECKS = ("bad_rows", "shared_videos", "window_s")
"""Flags that `build_manifest` takes."""


def measured_videos(listing: Listing) -> SourceVideos:
    """Return the videos below a video root.

    Remote videos are not measured, because each would have to be downloaded.
    """
    media = listing.root.absolute()
    is_local = media.is_local

    def measure(path: str) -> VideoLength:
        return shared_decoder().measure(media.entry(path)) if is_local else VideoLength()

    return SourceVideos(listing.files.to_pylist(), measure=measure, frames_per_s=media.frame_rate_hz, root=media.url)


def look_for_copies(listing: Listing) -> dict[str, str]:
    """Find entries with the same contents, with a progress bar."""
    with progress(f"look for copies among {len(listing.files)} files", "files"):
        return listing.root.find_copies(listing.entries(), checksums=listing.checksums)


@dataclass(frozen=True, kw_only=True, slots=True)
class BuiltManifest:
    """A manifest that is not written yet."""

    table: pa.Table
    report: ManifestReport
    events: str = ""
    """The annotated events as CSV, if the clips were cut from them."""


def build(
    annotations: Annotations,
    flags: ManifestPaths,
    *,
    listing: Listing | None = None,
    copies: dict[str, str] | None = None,
    drawn: Mapping[str, Any] | None = None,
    tables: Sequence[str] = (),
    is_public: bool = True,
) -> BuiltManifest:
    """Match annotations with the files, and report what is missing.

    ``listing`` has the files below the video root, if known. ``drawn`` are the settings of a random split, and
    ``tables`` the user's tables that give the splits. ``is_public`` is False for the user's own annotations.
    """
    listing = listing or flags.list_videos()
    checks = {name: value for name, value in asdict(flags).items() if name in CHECKS}
    with progress(f"find {annotations.table.num_rows} clips", "clips"):
        lengths = _source_lengths(listing)
        table, report = build_manifest(
            annotations,
            files=listing.files,
            copies=copies,
            media=listing.root,
            lengths=lengths,
            is_public=is_public,
            **checks,
        )
    require_reachable(listing, table, report)
    notes = archive_notes(listing, report)
    if listing.frames is not None:
        notes += [*listing.frames.flow_notes, *map(LeftOutNote, listing.frames.unclear_notes)]
        if flags.frame_rate is not None and listing.frames.lengths and FRAME_RATE not in table.column_names:
            notes.append("no clip is a folder of frames; a video file of the same name is preferred to one")
    report = replace(report, notes=(*report.notes, *notes))
    record = DrawnSplits(
        splits=annotations.drawn,
        settings=drawn or {},
        tables=_relative_names(tables) if len(tables) > 1 else (),
        warnings=tuple(map(without_signatures, report.warnings)),
    )
    return BuiltManifest(table=record.attach(table), report=report)


def _relative_names(tables: Sequence[str]) -> tuple[str, ...]:
    """Name tables from their common folder, so that a dataset does not depend on where that was."""
    folder = os.path.commonpath([os.path.abspath(path) for path in tables])
    return tuple(os.path.relpath(path, folder) for path in tables)


def _source_lengths(listing: Listing) -> SourceLengths:
    root = Store(absolute(listing.root.url))

    def measure_s(uri: str) -> float | None:
        if not os.path.isfile(root.path(uri)) or not os.path.getsize(root.path(uri)):
            return None
        return shared_decoder().measure(listing.root.entry(uri)).length_s

    counts = {} if listing.frames is None else listing.frames.lengths
    return SourceLengths(frame_counts=counts, measure_s=measure_s if root.is_local and IS_UNIX else None)


def build_named(clips: Annotations, flags: FileFlags, *, official: str = "") -> BuiltManifest:
    """Run `build` for clips whose file names follow a template.

    ``official`` is the template of the official download.
    """
    listing = flags.list_videos()
    paths = listing.files
    clips = name_files(clips, paths=paths, template=flags.template, holds=flags.files, official=official)
    return build(clips, flags, listing=listing)
