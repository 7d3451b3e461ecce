"""Lists of predictions and of detected events, which convert to tables."""

import os
from collections.abc import Mapping
from dataclasses import asdict, dataclass

import pyarrow as pa

from gblend.api.tabular import Tabular, TabularList
from gblend.inference.event_detection import Detection
from gblend.inference.event_writer import EventWriter
from gblend.inference.prediction import Prediction
from gblend.inference.prediction_files import NUMBER, TEXT, clip_columns
from gblend.inference.prediction_parts import read_parts
from gblend.pipelines.annotations.events.videos import LABEL_STUDIO_RATE
from gblend.storage.paths import PathLike


class Predictions(TabularList[Prediction]):
    """A `Prediction` for each file."""

    def to_arrow(self) -> pa.Table:
        """Return a row for each file, with its label, the probability, and the error if there is one."""
        schema = pa.schema({"file": TEXT, **clip_columns(self), "label": TEXT, "probability": NUMBER, "error": TEXT})
        return pa.Table.from_pylist([{name: getattr(each, name) for name in schema.names} for each in self], schema)


@dataclass(frozen=True, kw_only=True, slots=True)
class PredictionFiles(Tabular):
    """The directory of Parquet files that `Run.write_predictions` has written."""

    path: str
    """The directory."""
    predicted: int
    """Number of clips with a prediction."""
    failed: Mapping[str, int]
    """Numbers of the other clips, by reason."""

    def to_arrow(self) -> pa.Table:
        """Read all rows, in the order of the clips."""
        return read_parts(self.path)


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
