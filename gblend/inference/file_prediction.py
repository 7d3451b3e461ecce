"""Classify whole media files with a finished run: decode each as its dataset was, and predict it by every head."""

import logging
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import torch

from gblend.data.choose_window import Views
from gblend.embedding.clip_encoder import ClipEncoder
from gblend.errors import InputError
from gblend.global_state import compute_threads
from gblend.inference.clip_prediction import (
    clip_from_rows,
    load_encoders,
    predict as predict_clip,
    required_modalities,
    without_speech,
)
from gblend.inference.sources import EMPTY_FOLDER, Source
from gblend.pipelines.annotations.text_beside import read_text_beside
from gblend.pipelines.decoding.clip_types import (
    ClipFailure,
    ClipRequest,
    DecodeJob,
    DecodeLimits,
    EncodedClip,
    SourceRequest,
)
from gblend.pipelines.decoding.errors import DecodeError, TooLongError
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.features.flow import resolve_flow_spec
from gblend.progress import progress
from gblend.runs.finished_runs import TrainedNetwork
from gblend.schemas import Task
from gblend.schemas.heads import branch_of, head_name, task_key_of
from gblend.storage.machine_limits import count_cores

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, repr=False, eq=False)
class Prediction:
    """The prediction for one media file. If the file cannot be predicted, `error` has the reason."""

    file: str
    """The path as it was given, or as it was found in a folder."""
    error: str | None = None
    """Why there is no prediction."""
    reason: str | None = None
    """The kind of the error, as in the ledger of a dataset."""
    duration_s: float | None = None
    """Length of the file."""
    note: str = ""
    """What was left out or repaired in decoding."""
    predict_by: str = ""
    """The head or predictor whose prediction counts."""
    outputs: Mapping[str, np.ndarray] = field(default_factory=dict)
    """Probabilities of all classes by every head and predictor; with several tasks, by ``<task>/<name>``."""
    missing: Mapping[str, str] = field(default_factory=dict)
    """Heads and predictors without a prediction, each with the reason, such as a missing modality."""
    tasks: Mapping[str, Task] = field(default_factory=dict)
    """Tasks by name. The only task of a run has the empty name."""

    @property
    def label(self) -> str | None:
        """The most probable class; with several tasks, those of all tasks, joined by spaces. None if there is none."""
        best = [self.top(1, task=key) for key in self.tasks]
        return " ".join(label for ((label, _),) in best) if best and all(best) else None

    @property
    def probability(self) -> float | None:
        """The probability of `label`; with several tasks, the product."""
        if self.label is None:
            return None
        return float(np.prod([self.top(1, task=key)[0][1] for key in self.tasks]))

    def top(self, k: int | None = 5, *, task: str = "", by: str = "") -> list[tuple[str, float]]:
        """Return the ``k`` most probable classes with their probabilities, or all for None. Empty without a prediction.

        ``task`` is needed if the run has several. ``by`` is a head or a predictor; default: `predict_by`.
        """
        if self.error is not None:
            return []
        key = "" if "" in self.tasks and task == self.tasks[""].name else task
        name = head_name(key, by or self.predict_by)
        if name in self.missing:
            return []
        if name not in self.outputs:
            raise InputError(f"there is no prediction {name!r}; task/by must be one of {', '.join(self.outputs)}")
        order = np.argsort(-self.outputs[name], kind="stable")[:k]
        return [(self.tasks[key].classes[at], float(self.outputs[name][at])) for at in order]

    def to_json(self, top: int | None = 5) -> dict[str, Any]:
        """Return the line that ``gblend predict`` prints, with this number of classes by every head and predictor."""
        if self.error is not None:
            return {"file": self.file, "error": self.error, "reason": self.reason}
        best = {key: next(iter(self.top(1, task=key)), (None, None)) for key in self.tasks}
        by_task = {
            name: {key: pair[at] for key, pair in best.items()} for at, name in enumerate(("class", "probability"))
        }
        return {
            **{name: values.get("", values) for name, values in by_task.items()},
            "file": self.file,
            "duration_s": self.duration_s,
            "predict_by": self.predict_by,
            "predictions": {
                name: [
                    {"class": label, "probability": probability}
                    for label, probability in self.top(top, task=task_key_of(name), by=branch_of(name))
                ]
                for name in self.outputs
            },
            "missing": dict(self.missing),
            **({"note": self.note} if self.note else {}),
        }

    def __repr__(self) -> str:
        if self.label is None:
            return f"Prediction({self.file!r}, no label: {self.error or ', '.join({*self.missing.values()})})"
        return f"Prediction({self.file!r}, label={self.label!r}, probability={self.probability:.3f})"


LIMITS = DecodeLimits()


NO_SPEECH = "nobody speaks, so the transcript that is classified is empty"

AHEAD = 1
"""Number of files that are decoded while the model computes. Of standard input, no file waits for the next one."""


def decode_job(trained: TrainedNetwork, *, limits: DecodeLimits, raft_weights: str | None = None) -> DecodeJob:
    """Return the settings for decoding. RAFT's weights are resolved once, before the first file."""
    features = replace(trained.inputs.features, modalities=required_modalities(trained))
    if "flow" in features.modalities:
        flow = replace(features.flow, raft_weights=raft_weights) if raft_weights else features.flow
        features = replace(features, flow=resolve_flow_spec(flow))
    return DecodeJob(videos="", features=features, limits=limits)


def decode_ahead(
    sources: Iterable[Source], job: DecodeJob, *, most: int
) -> Iterator[tuple[Source, EncodedClip | ClipFailure]]:
    """Yield every file with its clip, or with the reason why it cannot be decoded.

    The next files, at ``most`` this number, are decoded while the caller works on this one.
    """
    waiting: deque[tuple[Source, Future[EncodedClip | ClipFailure]]] = deque()
    with ThreadPoolExecutor(max_workers=1) as pool:
        for source in sources:
            waiting.append((source, pool.submit(decode, source, job)))
            if len(waiting) > most:
                first, made = waiting.popleft()
                yield first, made.result()
        for source, made in waiting:
            yield source, made.result()


def decode(source: Source, job: DecodeJob) -> EncodedClip | ClipFailure:
    """Decode one file in a separate process."""
    if not source.uri:
        return EMPTY_FOLDER
    clip = ClipRequest(clip_id=source.uri, start_s=None, end_s=None)
    request = SourceRequest(uri=source.uri, clips=(clip,), modalities=job.features.modalities, audio=source.audio)
    (result,) = shared_decoder().clips(request, source.in_job(job))
    return result.outcome


def predict_files(
    sources: Iterable[Source], trained: TrainedNetwork, job: DecodeJob, *, total: int | None, views: Views, device: str
) -> Iterator[Prediction]:
    """Yield the prediction for every file. ``total`` is their number, if it is known."""
    trained.to(torch.device(device))
    encoders = load_encoders(trained, device=device)
    threads = min(torch.get_num_threads(), count_cores())  # PyTorch knows no quota of a cgroup.
    good = bad = speechless = 0
    lacking = Counter[str]()  # Modalities that files lack, with the reason.
    with progress("predict", "files", total=total) as bar:
        for source, outcome in decode_ahead(sources, job, most=0 if total is None else AHEAD):
            with compute_threads(torch_threads=threads):
                prediction = _predict_source(source, outcome, trained, views, encoders)
            good, bad = good + (prediction.error is None), bad + (prediction.error is not None)
            lacking.update(
                f"{name}: {why}" for name, why in prediction.missing.items() if name in trained.model.modalities
            )
            speechless += NO_SPEECH in prediction.note
            yield prediction
            bar.step(good + bad, total, f"{bad} failed" if bad else "")
    if speechless:
        logger.warning(f"in {speechless} of {good} files {NO_SPEECH}")
    for lack, count in lacking.items():
        logger.warning(f"{count} of {good} files have no prediction by {lack}")


def _predict_source(
    source: Source,
    outcome: EncodedClip | ClipFailure,
    trained: TrainedNetwork,
    views: Views,
    encoders: Mapping[str, ClipEncoder],
) -> Prediction:
    if isinstance(outcome, ClipFailure):
        error = source.error_text(outcome)
        if outcome.reason == TooLongError.reason:
            error = error.replace("give it spans", "add --stride-s 1, or raise --limits.max-duration-s")
        return Prediction(file=source.name, error=error, reason=outcome.reason)
    rows = {str(name): row for name, row in outcome.batches.items()}
    text, note = None, outcome.note
    if any(encoder.reads == "text" for encoder in encoders.values()):
        try:
            text = read_text_beside(*source.root_and_name, follow_links=source.follow_links)
        except (ValueError, DecodeError) as error:
            note = "; ".join(filter(None, [note, f"the text beside it cannot be read: {error}"]))
    clip = clip_from_rows(rows, trained, frames=outcome.presence["frames"], encoders=encoders, text=text)
    if without_speech(clip, encoders):
        note = "; ".join(filter(None, [note, NO_SPEECH]))
    prediction = predict_clip(trained, clip, views)
    if not prediction.probabilities:
        why = "; ".join(f"{name}: {reason}" for name, reason in prediction.missing.items())
        return Prediction(file=source.name, error=f"no head can predict ({why})", reason="missing-modality")
    return Prediction(
        file=source.name,
        duration_s=outcome.presence["duration_s"],
        note=note or "",
        predict_by=trained.result.primary,
        outputs=prediction.probabilities,
        missing=prediction.missing,
        tasks=trained.inputs.by_key,
    )
