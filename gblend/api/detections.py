"""`Detections`: the events of several videos, which convert to a table."""

import os
from dataclasses import asdict

import pyarrow as pa

from gblend.api.tabular import TabularList
from gblend.detection.event_detection import Detection
from gblend.detection.event_writer import EventWriter
from gblend.inference.formats import NUMBER, TEXT
from gblend.pipelines.annotations.events.videos import LABEL_STUDIO_RATE
from gblend.storage.paths import PathLike


class Detections(TabularList[Detection]):
    """A `Detection` for each video."""

    def to_arrow(self) -> pa.Table:
        """Return a row for each event."""
        schema = pa.schema({"file": TEXT, "start_s": NUMBER, "end_s": NUMBER, "label": TEXT, "probability": NUMBER})
        return pa.Table.from_pylist([asdict(event) for each in self for event in each.events], schema)

    def save(self, out: PathLike, *, format: str = "auto", frame_rate: float = LABEL_STUDIO_RATE) -> None:
        """Write the events as ``gblend predict --out`` does.

        Args:
            out: A file; for subtitles or Audacity labels of several videos, a folder.
            format: csv, jsonl, srt, vtt, audacity or label-studio. Default: by the suffix of ``out``.
            frame_rate: Frames per second that Label Studio counts.
        """
        writer = EventWriter(os.fspath(out), format, videos=len(self), frame_rate=frame_rate)
        for detection in self:
            if detection.error is None:
                writer.add(detection)
        writer.close()
