"""Temporal event detection: when the classes of a run happen in videos."""

import logging
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from gblend.detection.event_files import event_row
from gblend.detection.find_events import EventRules, find_events
from gblend.detection.timeline_page import video_values, write_timeline_page
from gblend.detection.video_workers import VideoPredictor, predict_videos
from gblend.inference.inputs.sources import Source
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.process.progress import progress
from gblend.report.links import link_to
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.task import Event

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class Detection:
    """The events in one video. If the video cannot be predicted, `error` has the reason."""

    file: str
    """The path as it was given, or as it was found in a folder."""
    events: tuple[Event, ...] = ()
    """The events by their start, each with ``label``, ``start_s``, ``end_s`` and ``probability``."""
    duration_s: float = 0.0
    """Length of the video."""
    notes: tuple[str, ...] = ()
    """Notes on damaged parts of the video, and on parts without a prediction."""
    error: str | None = None
    """Why there is no prediction."""
    reason: str | None = None
    """The kind of the error, as in the ledger of a dataset."""
    name: str = field(default="", repr=False)
    """Path below the folder in which it was found, which names its file of events."""

    def to_json(self) -> dict[str, Any]:
        """Return the entry that ``gblend predict --json`` has for the video."""
        if self.error is not None:
            return {"file": self.file, "error": self.error, "reason": self.reason}
        events = [event_row(event) for event in self.events]
        return {"file": self.file, "duration_s": self.duration_s, "events": events, "notes": self.notes}


def detect_events(
    sources: Iterable[Source], predictor: VideoPredictor, *, total: int | None, rules: EventRules, page: str
) -> Iterator[Detection]:
    """Yield the events of every video. After the last one, write a ``page`` that shows them, unless its path is empty.

    ``total`` is the number of videos, if it is known.
    """
    if page:
        features = predictor.job.features
        modalities = tuple(name for name in STORED_MODALITIES if name in (*features.modalities, "rgb", "logmel"))
        job = replace(predictor.job, features=replace(features, modalities=modalities))
        predictor = replace(predictor, job=job, for_page=True)
    videos: list[dict[str, Any]] = []
    errors: list[str] = []
    with progress("predict", "files", total=total) as bar:
        for source, prediction in predict_videos(sources, predictor, total=total, step=bar.step):
            curves = prediction.curves
            if isinstance(curves, ClipFailure):
                errors.append(f"{source.name}: {source.error_text(curves)}")
                yield Detection(file=source.name, error=source.error_text(curves), reason=curves.reason)
                continue
            events = find_events(curves, rules)
            for note in curves.notes:
                logger.warning(f"{source.name}: {note}")
            if prediction.timeline is not None:
                link = link_to(source.name, page)
                videos.append(video_values(curves, events, prediction.timeline, smooth=rules.smooth, link=link))
            # A link has its own name.
            uri = source.entry.uri
            name = uri if source.name.endswith(uri) else os.path.basename(source.name.rstrip("/"))
            name = name.rstrip("/")  # That of a folder of frames.
            yield Detection(
                file=source.name, events=tuple(events), duration_s=curves.length_s, notes=curves.notes, name=name
            )
    if videos:
        write_timeline_page(page, videos, run=predictor.model.trained.directory, failed=errors)
