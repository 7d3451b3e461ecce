"""What all manifests have in common: their flags, a list of the videos, and a report on the clips that were found."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

import pyarrow as pa

from gblend.jobs.paths import absolute, require_suffix
from gblend.jobs.progress import progress
from gblend.jobs.terminal import Result, say
from gblend.pipelines.annotations import Annotations, BadRows, SourceVideos, find_copies, list_files
from gblend.pipelines.annotations.files import clip_paths
from gblend.pipelines.build_manifest import SharedVideos, build_manifest, report_path, write_report
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.manifest import DRAWN_KEY, write_manifest
from gblend.storage.files import Store


@dataclass(frozen=True, kw_only=True, slots=True)
class ManifestPaths:
    """Where the videos are, and where the manifest goes."""

    videos: str
    """Root directory of the media files, which may lie in any folders below it. Path or fsspec URL."""
    out: str
    """Manifest to write (Parquet)."""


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


CHECKS = ("bad_rows", "shared_videos", "window_s")
"""Flags that `build_manifest` takes."""


def list_videos(videos: str) -> pa.Array:
    """List the files below the video root, with a progress bar."""
    with progress(f"list {videos}", "files") as shown:
        notes: list[str] = []
        files = list_files(videos, note=notes.append)
        shown.step(len(files), None, "")
    for note in notes:
        say(f"note: {note}")
    return files


def measured_videos(videos: str, files: list[str], *, frame_rate: float | None = None) -> SourceVideos:
    """Return the videos below a video root. Remote ones are not measured, because each would have to be downloaded."""
    root = absolute(videos)
    if not Store(root).is_local:
        return SourceVideos(files, frames_per_s=frame_rate)

    def measure(path: str) -> VideoLength:
        return shared_decoder().measure(path, root)

    return SourceVideos(files, measure=measure, frames_per_s=frame_rate)


def look_for_copies(videos: str, files: pa.Array) -> dict[str, str]:
    """Find media files with the same contents, with a progress bar."""
    with progress(f"look for copies among {len(files)} files", "files"):
        return find_copies(videos, clip_paths(files).to_pylist())


def write(
    annotations: Annotations,
    flags: ManifestPaths,
    *,
    files: pa.Array | None = None,
    copies: dict[str, str] | None = None,
    drawn: Mapping[str, Any] | None = None,
) -> Result:
    """Write the manifest and its report, and print the report.

    ``files`` are those below the video root, if known. ``drawn`` are the settings of a random split.
    """
    require_suffix(flags.out, ".parquet", holds="a Parquet table")
    out = absolute(flags.out)
    files = list_videos(flags.videos) if files is None else files
    checks = {name: value for name, value in asdict(flags).items() if name in CHECKS}
    with progress(f"find {annotations.table.num_rows} clips", "clips"):
        table, report = build_manifest(annotations, files=files, copies=copies, **checks)
    if drawn is not None:
        table = table.replace_schema_metadata({**table.schema.metadata, DRAWN_KEY: json.dumps(drawn).encode()})
    write_manifest(table, out)
    write_report(report, report_path(out))
    for line in report.lines():
        say(line)
    return Result(path=out, data={"report": report_path(out), **json.loads(report.to_json())})
