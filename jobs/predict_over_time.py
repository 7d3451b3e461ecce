"""`gblend predict --every`: when the classes of a run happen in videos."""

import os
import sys
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from gblend.jobs.cli import JobError
from gblend.jobs.paths import absolute, require_suffix
from gblend.jobs.predict_videos import Source, VideoPredictor, predict_videos
from gblend.jobs.progress import progress
from gblend.jobs.terminal import Result, asks_for_document, say, say_aside
from gblend.over_time.curves import Curves
from gblend.over_time.event_files import FORMAT_OF, OF_ONE_VIDEO, clock, event_row, format_events
from gblend.over_time.find_events import EventRules, find_events
from gblend.over_time.timeline_page import link_to, video_values, write_timeline_page
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.results.text_format import aligned, decimal
from gblend.schemas.features import STORED_MODALITIES, StoredModality
from gblend.schemas.task import Event
from gblend.storage.documents import write_text


def predict_over_time(
    sources: Iterable[Source],
    predictor: VideoPredictor,
    *,
    total: int | None,
    rules: EventRules,
    out: str,
    format: str,
    frame_rate: float,
    page: str,
    prints: bool,
) -> Result:
    """Find the events of videos, and print them or write them to files and to a page.

    ``format`` is the result of `event_format`, and ``frame_rate`` is for `format_events`. ``total`` is the number of
    videos, if it is known. Unless ``prints``, no event is printed.
    """
    one_by_one = format in OF_ONE_VIDEO and (total != 1 or is_folder(out))
    document, out = asks_for_document(), absolute(out) if out else ""
    prints = prints and not document
    page = absolute(page) if page else ""
    videos: list[dict[str, Any]] = []
    if page:
        shown_too: tuple[StoredModality, ...] = ("rgb", "logmel")
        features = predictor.job.features
        modalities = tuple(name for name in STORED_MODALITIES if name in (*features.modalities, *shown_too))
        predictor = replace(predictor, job=replace(predictor.job, features=replace(features, modalities=modalities)))
    found: list[Event] = []
    lines: list[dict[str, Any]] = []
    written: set[str] = set()
    failed: list[str] = []
    with progress("predict", "files", total=total) as shown:
        for source, prediction in predict_videos(sources, predictor, total=total, step=shown.step):
            curves = prediction.curves
            if isinstance(curves, ClipFailure):
                failed.append(source.name)
                error = source.error_text(curves)
                lines.append({"file": source.name, "error": error, "reason": curves.reason})
                print(f"{source.name}\n  error: {error} ({curves.reason})", file=sys.stderr, flush=True)
                continue
            events = find_events(curves, rules)
            for note in curves.notes:
                say_aside(f"{source.name}: {note}")
            rows = [event_row(event) for event in events]
            lines.append({"file": source.name, "duration_s": curves.length_s, "events": rows, "notes": curves.notes})
            found += events
            if prediction.look is not None:
                link = link_to(source.name, page)
                videos.append(video_values(curves, events, prediction.look, smooth=rules.smooth, link=link))
            if one_by_one:
                path = _file_of(source, out, format, written)
                write_text(path, format_events(events, format))
            elif prints and format in ("jsonl", "table"):
                print(events_text(curves, events) if format == "table" else format_events(events, format), end="")
                sys.stdout.flush()
    good = len(lines) - len(failed)
    if not good:
        raise JobError(none_predicted(len(failed)))
    if failed:  # Said again, because the reasons may have scrolled away.
        say_aside(f"{len(failed)} of {len(lines)} files could not be predicted: {', '.join(failed)}")
    if page:
        errors = [f"{line['file']}: {line['error']}" for line in lines if "error" in line]
        write_timeline_page(page, videos, run=predictor.trained.directory, failed=errors)
        if out:
            say(page)
        elif prints:  # Standard output has the events.
            say_aside(page)
    if out and not one_by_one:
        write_text(out, format_events(found, format, frame_rate=frame_rate))
    elif prints and format not in ("jsonl", "table"):
        print(format_events(found, format, frame_rate=frame_rate), end="")
    numbers = {"predicted": good, "failed": len(failed), "files": lines} if document else {}
    return Result(path=out or ("" if prints else page), data=numbers)


def event_format(out: str, format: str, *, videos: int | None) -> str:
    """Return the format of the events: the one that the user names, or else that of the file's ending.

    >>> event_format("a.srt", "auto", videos=1), event_format("", "csv", videos=3), event_format("a", "srt", videos=3)
    ('srt', 'csv', 'srt')
    """
    ending = os.path.splitext(out)[1].lower()
    if format == "auto" and not out:
        return "table" if sys.stdout.isatty() else "jsonl"
    if format == "auto" and ending not in FORMAT_OF:
        raise ValueError(f"{out} must end with {', '.join(FORMAT_OF)}, or name the format with --format")
    chosen = FORMAT_OF[ending] if format == "auto" else format
    if chosen == "table" and out:
        raise ValueError("format table is for the terminal; choose another for --out")
    if chosen in OF_ONE_VIDEO and (videos != 1 or is_folder(out)):
        if not is_folder(out):
            raise ValueError(
                f"a file of the format {chosen} describes one video; for several, name a folder: --format {chosen} "
                "--out events"
            )
    elif out:
        require_suffix(out, *(name for name, each in FORMAT_OF.items() if each == chosen), holds=f"events as {chosen}")
    return chosen


def is_folder(out: str) -> bool:
    """Tell whether a place is meant as a folder of files, one for each video.

    >>> is_folder("events"), is_folder("a.srt"), is_folder("")
    (True, False, False)
    """
    return bool(out) and (not os.path.splitext(out)[1] or os.path.isdir(out))


def none_predicted(failed: int) -> str:
    """Return the error of a job without a prediction."""
    return f"none of the {failed} files could be predicted; the lines above say why" if failed else "no file"


def events_text(curves: Curves, events: list[Event]) -> str:
    """Format the events of a video for people."""
    count = f"{len(events)} event{'' if len(events) == 1 else 's'}"
    title = f"{curves.file}: {count} in {clock(curves.length_s, '.')[:8]}\n"
    if not events:
        return title
    rows = [
        [event.label, clock(event.start_s, ".")[:-2], clock(event.end_s, ".")[:-2], decimal(event.probability, 2)]
        for event in events
    ]
    table = aligned(["class", "start", "end", "probability"], rows)
    return title + "".join(f"  {line}\n" for line in table.splitlines())


def _file_of(source: Source, folder: str, format: str, written: set[str]) -> str:
    """Return the file for the events of a video: named after it, so that players find it."""
    ending = next(ending for ending, each in FORMAT_OF.items() if each == format)
    video = (
        source.uri if source.name.endswith(source.uri) else os.path.basename(source.name)
    )  # A link has its own name.
    path, copies = f"{folder}/{os.path.splitext(video)[0]}{ending}", 0
    while path in written:
        copies += 1
        path = f"{folder}/{video}{f'.{copies}' if copies > 1 else ''}{ending}"
    written.add(path)
    return path
