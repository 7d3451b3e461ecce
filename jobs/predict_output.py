"""What `gblend predict` prints and writes while the predictions of files, or their events, come in."""

import json
import sys
from collections.abc import Iterable
from typing import Any

from gblend.detection.event_detection import Detection
from gblend.detection.event_files import format_events
from gblend.detection.event_writer import EventWriter, events_text
from gblend.errors import JobError
from gblend.inference.formats import line_text, prediction_rows
from gblend.inference.prediction import Prediction
from gblend.jobs.terminal import Result, asks_for_document, echo, echo_stderr
from gblend.pipelines.annotations.csv_cells import format_csv
from gblend.schemas.task import Event
from gblend.storage.documents import write_text


def print_predictions(predictions: Iterable[Prediction], *, top: int, out: str, format: str, is_single: bool) -> Result:
    """Print every prediction, or write all of them to ``out``."""
    document, as_csv = asks_for_document(), out.lower().endswith(".csv")
    as_table = format == "table" or (format == "auto" and not out and sys.stdout.isatty())
    kept: list[Prediction] = []
    lines: list[dict[str, Any]] = []
    good = bad = 0
    for prediction in predictions:
        line = prediction.to_json(None if as_csv else top)
        good, bad = good + (prediction.error is None), bad + (prediction.error is not None)
        kept += [prediction] * as_csv
        lines += [line] * bool(document or (out and not as_csv))
        if prediction.error is not None and (document or out):
            print(line_text(line, heads=False), file=sys.stderr, flush=True)
        elif as_table and not document:
            print(line_text(line, heads=is_single, with_note=not {*prediction.note_kinds} <= {"no-speech"}), flush=True)
        elif not (document or out):
            print(json.dumps(line, allow_nan=False), flush=True)
    if as_csv:
        write_text(out, format_csv(prediction_rows(kept)))
    elif out:
        write_text(out, "".join(f"{json.dumps(line, allow_nan=False)}\n" for line in lines))
    _require_prediction(good, bad)
    return Result(path=out, data={"predicted": good, "failed": bad, "files": lines} if document else {})


def print_events(
    detections: Iterable[Detection], writer: EventWriter | None, *, out: str, format: str, frame_rate: float, page: str
) -> Result:
    """Print the events of every video in a format, unless it is empty, or pass them to the writer of ``out``."""
    format = "" if (document := asks_for_document()) else format
    events: list[Event] = []
    lines: list[dict[str, Any]] = []
    failed: list[str] = []
    for detection in detections:
        lines.append(detection.to_json())
        if detection.error is not None:
            failed.append(detection.file)
            print(line_text(lines[-1], heads=False), file=sys.stderr, flush=True)
        elif writer is not None:
            writer.add(detection)
        elif format in ("jsonl", "table"):
            text = events_text(detection) if format == "table" else format_events(detection.events, format)
            print(text, end="", flush=True)
        else:
            events += detection.events
    _require_prediction(good := len(lines) - len(failed), len(failed))
    if failed:  # Again, because the reasons may have scrolled away.
        echo_stderr(f"{len(failed)} of {len(lines)} files could not be predicted: {', '.join(failed)}")
    if page and (out or format):  # Otherwise it is the result.
        (echo if out else echo_stderr)(page)
    if writer is not None:
        writer.close()
    elif format not in ("", "jsonl", "table"):
        print(format_events(events, format, frame_rate=frame_rate), end="")
    counts = {"predicted": good, "failed": len(failed), "files": lines} if document else {}
    return Result(path=out or ("" if format else page), data=counts)


def _require_prediction(good: int, failed: int) -> None:
    if not good:
        raise JobError(
            f"none of the {failed} files could be predicted; the lines above say why" if failed else "no file"
        )
