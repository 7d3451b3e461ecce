"""The shared parts of all manifest builders: flags, the listing of videos, and a report on the clips found."""

import os
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any

import pyarrow as pa

from gblend.pipelines.annotations import Annotations, BadRows, FileContents, SourceVideos, find_copies, name_files
from gblend.pipelines.annotations.files import clip_paths
from gblend.pipelines.annotations.frame_folders import FrameFolders, require_frame_rate
from gblend.pipelines.annotations.lengths import SourceLengths
from gblend.pipelines.annotations.notes import LeftOutNote
from gblend.pipelines.build_manifest import SharedVideos, build_manifest
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.pipelines.decoding.frame_names import is_frame_folder
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.manifest import DrawnSplits, earlier_splits
from gblend.pipelines.manifest_report import ManifestReport
from gblend.pipelines.sources.listing import Listing, list_videos
from gblend.process.progress import progress
from gblend.process.system import IS_UNIX
from gblend.schemas.tables import FRAME_RATE
from gblend.storage.files import Store
from gblend.storage.paths import absolute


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

    def list_videos(self, frames: FrameFolders | None = None) -> Listing:
        """List the files below the video root. ``frames`` chooses the folders of frames, in place of the flag."""
        require_frame_rate(self.frame_rate)
        frames = frames or (None if self.frame_rate is None else FrameFolders())
        listing = list_videos(self.videos, follow_links=self.follow_links, frames=frames)
        if frames is not None and self.frame_rate is not None and not frames.lengths:
            listing.require_no_linked_clips()
            raise frames.unused_rate_error(self.videos)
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


def measured_videos(
    videos: str, files: list[str], *, frame_rate: float | None = None, follow_links: bool = False
) -> SourceVideos:
    """Return the videos below a video root.

    Remote videos are not measured, because each would have to be downloaded.
    """
    root = absolute(videos)
    if not Store(root).is_local:
        return SourceVideos(files, frames_per_s=frame_rate, root=root)

    def measure(path: str) -> VideoLength:
        if is_frame_folder(path):
            return shared_decoder().measure(path, root, follow_links=follow_links, frame_rate_hz=frame_rate)
        if follow_links:
            folder, name = os.path.split(os.path.realpath(os.path.join(Store(root).root, path)))
            return shared_decoder().measure(name, folder)
        return shared_decoder().measure(path, root)

    return SourceVideos(files, measure=measure, frames_per_s=frame_rate, root=root)


def look_for_copies(videos: str, files: pa.Array) -> dict[str, str]:
    """Find media files with the same contents, with a progress bar."""
    with progress(f"look for copies among {len(files)} files", "files"):
        return find_copies(videos, clip_paths(files).to_pylist())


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
) -> BuiltManifest:
    """Match annotations with the files, and report what is missing.

    ``listing`` has the files below the video root, if known. ``drawn`` are the settings of a random split.
    """
    listing = listing or flags.list_videos()
    checks = {name: value for name, value in asdict(flags).items() if name in CHECKS}
    with progress(f"find {annotations.table.num_rows} clips", "clips"):
        lengths = _source_lengths(listing, flags)
        table, report = build_manifest(
            annotations, files=listing.files, copies=copies, frame_rate=flags.frame_rate, lengths=lengths, **checks
        )
    listing.require_reachable(table, report)
    notes = listing.archive_notes(report)
    if listing.frames is not None:
        notes += [*listing.frames.flow_notes, *map(LeftOutNote, listing.frames.unclear_notes)]
        if flags.frame_rate is not None and listing.frames.lengths and FRAME_RATE not in table.column_names:
            notes.append("no clip is a folder of frames; a video file of the same name is preferred to one")
    report = replace(report, notes=(*report.notes, *notes))
    table = DrawnSplits(splits=annotations.drawn, settings=drawn or {}).attach(table)
    return BuiltManifest(table=table, report=report)


def _source_lengths(listing: Listing, flags: ManifestPaths) -> SourceLengths:
    root = Store(absolute(flags.videos))

    def measure_s(uri: str) -> float | None:
        if not os.path.isfile(root.path(uri)) or not os.path.getsize(root.path(uri)):
            return None
        return shared_decoder().measure(uri, root.root, follow_links=flags.follow_links).length_s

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
