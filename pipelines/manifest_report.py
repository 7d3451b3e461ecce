"""The report on a manifest: which annotated clips it contains, and what is missing, repeated or suspicious."""

import json
from dataclasses import asdict, dataclass, replace

from gblend.pipelines.annotations.notes import WarningNote
from gblend.pipelines.annotations.text_files import BadRow
from gblend.storage.files import write_bytes

MAX_NAMES = 20
"""Names per list in the printed report. The report file has all of them."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ManifestReport:
    """What a manifest covers. ``annotated`` is the sum of ``found``, ``missing_clips``, ``duplicates`` and ``bad``."""

    annotated: int
    found: int
    missing_clips: int
    """Number of rows whose file does not exist."""
    missing: tuple[str, ...]
    """Annotated files that do not exist, sorted and without repetitions."""
    similar: dict[str, str]
    """Missing files -> existing files that are probably meant, with another letter case, extension or folder."""
    duplicates: tuple[str, ...]
    """Clip ids of the rows that were left out because they repeat an earlier row, or an earlier event."""
    ignored: tuple[str, ...]
    """Media files below the video root that no row names, sorted."""
    other_files: dict[str, int]
    """Number of other files below the video root that no row names, by extension. They are not media."""
    bad: tuple[BadRow, ...]
    """Rows that were left out because they cannot be used."""
    window_s: float
    short: tuple[str, ...]
    """Ids of clips in the manifest whose annotated length is below ``window_s``."""
    ambiguous: tuple[str, ...]
    """Files that were chosen although others match the clip equally well."""
    shared_videos: dict[str, tuple[str, ...]]
    """Source videos that have clips in several splits -> these splits."""
    histogram: dict[str, dict[str, dict[str, int]]]
    """Task -> split -> class -> number of clips."""
    notes: tuple[str, ...]
    knows_lengths: bool = True
    """Whether the annotations give the length of every clip. Otherwise, ``short`` may lack some."""

    @property
    def warnings(self) -> list[str]:
        """The notes that limit every score."""
        return [note for note in self.notes if isinstance(note, WarningNote)]

    def without_warnings(self) -> "ManifestReport":
        """Return the rest of the report, which is logged at a lower level."""
        return replace(self, notes=tuple(note for note in self.notes if not isinstance(note, WarningNote)))

    def lines(self) -> list[str]:
        """Return the report as text, with long lists shortened."""
        of_files = f" (of {len(self.missing)} files)" if self.missing_clips != len(self.missing) else ""
        short = (
            f"clips shorter than {self.window_s:g} s {len(self.short)}, " if self.knows_lengths or self.short else ""
        )
        lines = [
            f"annotated {self.annotated}: found {self.found}, missing {self.missing_clips}{of_files}, "
            f"duplicates {len(self.duplicates)}, bad rows {len(self.bad)}",
            f"{short}ignored media files {len(self.ignored)}, "
            f"ambiguous files {len(self.ambiguous)}, videos in several splits {len(self.shared_videos)}",
        ]
        lines += [f"note: {note}" for note in self.notes]
        if self.other_files:
            kinds = ", ".join(f"{kind} {count}" for kind, count in list(self.other_files.items())[:MAX_NAMES])
            lines.append(f"files that are not media: {kinds}")
        missing = [f"{name} (there is {self.similar[name]})" if name in self.similar else name for name in self.missing]
        shared_videos = [f"{video} ({', '.join(splits)})" for video, splits in self.shared_videos.items()]
        for title, names in (
            ("missing", missing),
            ("duplicate", self.duplicates),
            ("ignored", self.ignored),
            ("bad row", self.bad),
            ("ambiguous", self.ambiguous),
            ("in several splits", shared_videos),
        ):
            lines += [f"{title}: {name}" for name in names[:MAX_NAMES]]
            if len(names) > MAX_NAMES:
                lines.append(f"{title}: ... and {len(names) - MAX_NAMES} more")
        for task, splits in self.histogram.items():
            for split, classes in splits.items():
                counts = ", ".join(f"{name} ({count})" for name, count in list(classes.items())[:MAX_NAMES])
                more = f", ... {len(classes) - MAX_NAMES} more classes" if len(classes) > MAX_NAMES else ""
                lines.append(f"{task}, {split}: {sum(classes.values())} labels: {counts}{more}")
        return lines

    def to_json(self) -> str:
        """Return the complete report as JSON."""
        values = asdict(self)
        del values["knows_lengths"]  # It only decides what is printed.
        return json.dumps(values, indent=1) + "\n"


def report_path(out: str) -> str:
    """Return the path of the report on a manifest.

    >>> report_path("s3://b/clips.parquet")
    's3://b/clips.report.json'
    """
    return out.removesuffix(".parquet") + ".report.json"


def write_report(report: ManifestReport, path: str) -> None:
    """Write a report as JSON. The file appears only when it is complete."""
    write_bytes(path, report.to_json().encode())
