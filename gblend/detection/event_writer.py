"""Write detected events: to one file, or to a folder with a file for each video."""

import os

from gblend.detection.event_detection import Detection
from gblend.detection.event_files import FORMAT_OF, OF_ONE_VIDEO, clock, format_events
from gblend.errors import InputError
from gblend.results.text_format import aligned, decimal
from gblend.schemas.task import Event
from gblend.storage.documents import write_text
from gblend.storage.outputs import require_writable_file
from gblend.storage.paths import absolute, require_suffix


class EventWriter:
    """Writes the events of videos to ``out``. Formats that name no video get a file for each video, at once."""

    def __init__(self, out: str, format: str, *, videos: int | None, frame_rate: float) -> None:
        """``videos`` is their number, if it is known, and ``frame_rate`` that of Label Studio."""
        self._format, self._frame_rate = event_format(out, format, videos=videos), frame_rate
        self._is_folder = self._format in OF_ONE_VIDEO and is_folder(out)
        self._out = absolute(out)
        require_writable_file(f"{self._out}/events" if self._is_folder else self._out)
        self._events: list[Event] = []
        self._written: set[str] = set()

    def add(self, detection: Detection) -> None:
        """Take the events of a video that could be predicted."""
        if self._is_folder:
            write_text(self._file_of(detection.name), format_events(detection.events, self._format))
        else:
            self._events += detection.events

    def close(self) -> None:
        """Write the file of all videos, if there is one."""
        if not self._is_folder:
            write_text(self._out, format_events(self._events, self._format, frame_rate=self._frame_rate))

    def _file_of(self, video: str) -> str:
        """Return the file for the events of a video: named after it, so that players find it."""
        ending = next(ending for ending, each in FORMAT_OF.items() if each == self._format)
        path, copies = f"{self._out}/{os.path.splitext(video)[0]}{ending}", 0
        while path in self._written:
            copies += 1
            path = f"{self._out}/{video}{f'.{copies}' if copies > 1 else ''}{ending}"
        self._written.add(path)
        return path


def event_format(out: str, format: str, *, videos: int | None) -> str:
    """Return the format of the events: the one that the user names, or else that of the file's ending.

    >>> event_format("a.srt", "auto", videos=1), event_format("", "csv", videos=3), event_format("a", "srt", videos=3)
    ('srt', 'csv', 'srt')
    """
    ending = os.path.splitext(out)[1].lower()
    if format == "auto" and not out:
        return "jsonl"
    if format == "auto" and ending not in FORMAT_OF:
        raise InputError(f"{out} must end with {', '.join(FORMAT_OF)}, or name the format with --format")
    chosen = FORMAT_OF[ending] if format == "auto" else format
    if chosen == "table" and out:
        raise InputError("format table is for the terminal; choose another for --out")
    if chosen in OF_ONE_VIDEO and (videos != 1 or is_folder(out)):
        if not is_folder(out):
            raise InputError(
                f"a file of the format {chosen} describes one video; for several, name a folder: --format {chosen} "
                "--out events"
            )
    elif out:
        require_suffix(out, *(name for name, each in FORMAT_OF.items() if each == chosen), holds=f"events as {chosen}")
    return chosen


def is_folder(out: str) -> bool:
    """Tell whether a path is meant as a folder of files, one for each video.

    >>> is_folder("events"), is_folder("a.srt"), is_folder("")
    (True, False, False)
    """
    return bool(out) and (not os.path.splitext(out)[1] or os.path.isdir(out))


def events_text(detection: Detection) -> str:
    """Format the events of a video for people."""
    events = detection.events
    count = f"{len(events)} event{'' if len(events) == 1 else 's'}"
    title = f"{detection.file}: {count} in {clock(detection.duration_s, '.')[:8]}\n"
    if not events:
        return title
    rows = [
        [event.label, clock(event.start_s, ".")[:-2], clock(event.end_s, ".")[:-2], decimal(event.probability, 2)]
        for event in events
    ]
    table = aligned(["class", "start", "end", "probability"], rows)
    return title + "".join(f"  {line}\n" for line in table.splitlines())
