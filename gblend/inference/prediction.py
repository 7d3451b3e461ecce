"""`Prediction`: the result for one file or clip."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

import numpy as np

from gblend.defaults import TOP_CLASSES
from gblend.errors import InputError
from gblend.inference.clip_prediction import HeadProbabilities
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import Task
from gblend.schemas.heads import branch_of, head_name, task_key_of

LONG_CLIP = "longer than the training clips"
"""Start of the note on a clip that was cut into windows."""

NoteKind = Literal[
    "long-clip",
    "unread-audio",
    "no-speech",
    "silent-audio",
    "without-audio",
    "needs-modality",
    "damaged",
    "clipped-audio",
    "repaired",
]


THRESHOLD = 0.5
"""Probability from which a clip has a class of a multi-label task."""


@dataclass(frozen=True, kw_only=True, repr=False, eq=False)
class Prediction:
    """The prediction for one media file or clip. If it cannot be predicted, `error` has the reason."""

    file: str
    """The path as it was given, or as it was found in a folder. For features, the id or the row of the clip."""
    clip_id: str | None = None
    """For a clip of a table or a manifest: its id, or else its row."""
    start_s: float | None = None
    """Start of such a clip in its file, if it is a segment."""
    end_s: float | None = None
    """Its end."""
    error: str | None = None
    """Why `predict_by` has no prediction. If only a modality is missing, other heads may have theirs in `outputs`."""
    reason: str | None = None
    """The kind of the error, as in the ledger of a dataset."""
    duration_s: float | None = None
    """Length of the file or the segment."""
    note: str = ""
    """What was left out or repaired in decoding, and how a long file was cut."""
    note_kinds: tuple[NoteKind, ...] = ()
    """What `note` reports, for programs: the clip is longer than the training clips, less than half of its audio is
    read, nobody speaks in it, the audio of a video is silent, a video is predicted without audio, the clip lacks a
    modality that the fused head needs, the file is truncated or has unusable packets or streams, its float audio is
    clipped, or decoding has repaired or left out something else."""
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
        """The most probable class; with several tasks, those of all tasks, joined by spaces. None if there is none.

        A multi-label task has one only if its probability is at least 0.5.
        """
        best = self._best
        return " ".join(label for label, _ in best) if best else None

    @property
    def probability(self) -> float | None:
        """The probability of `label`; with several tasks, the product."""
        best = self._best
        return float(np.prod([probability for _, probability in best])) if best else None

    @property
    def _best(self) -> list[tuple[str, float]]:
        has_all = all(self.top(1, task=key) for key in self.tasks)
        return [pair for key in self.tasks for pair in predicted_class(self, key)] if has_all else []

    def top(self, k: int | None = 5, *, task: str = "", by: str = "") -> list[tuple[str, float]]:
        """Return the ``k`` most probable classes with their probabilities, or all for None. Empty without a prediction.

        ``task`` is needed if the run has several. ``by`` is a head or a predictor; default: `predict_by`.
        """
        if self.error is not None and not self.outputs:
            return []
        key = "" if "" in self.tasks and task == self.tasks[""].name else task
        name = head_name(key, by or self.predict_by)
        if name in self.missing:
            return []
        if name not in self.outputs:
            raise InputError(f"there is no prediction {name!r}; task/by must be one of {', '.join(self.outputs)}")
        order = np.argsort(-self.outputs[name], kind="stable")[:k]
        return [(self.tasks[key].classes[at], float(self.outputs[name][at])) for at in order]

    def to_json(self, top: int | None = TOP_CLASSES) -> dict[str, Any]:
        """Return the line that ``gblend predict`` prints, with this number of classes by every head and predictor."""
        clip = {} if self.clip_id is None else {"clip_id": self.clip_id, "start_s": self.start_s, "end_s": self.end_s}
        failure = {} if self.error is None else {"error": self.error, "reason": self.reason}
        if failure and not self.outputs:
            return {"file": self.file, **clip, **failure}
        best = {key: next(iter(predicted_class(self, key)), (None, None)) for key in self.tasks}
        by_task = {
            name: {key: pair[at] for key, pair in best.items()} for at, name in enumerate(("class", "probability"))
        }
        return {
            **{name: values.get("", values) for name, values in by_task.items()},
            "file": self.file,
            **clip,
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
            **failure,
        }

    def __repr__(self) -> str:
        if self.label is None:
            why = self.error or f"no class reaches {THRESHOLD}"
            return f"Prediction({self.file!r}, no label: {why})"
        return f"Prediction({self.file!r}, label={self.label!r}, probability={self.probability:.3f})"


def predicted_class(prediction: Prediction, task: str) -> list[tuple[str, float]]:
    """Return in a list the most probable class of a task and its probability, unless the clip has none."""
    best = prediction.top(1, task=task)
    return [pair for pair in best if prediction.tasks[task].kind == "single" or pair[1] >= THRESHOLD]


def prediction_of(
    heads: HeadProbabilities,
    trained: TrainedNetwork,
    *,
    file: str,
    note: str,
    note_kinds: Mapping[NoteKind, bool],
    duration_s: float | None = None,
) -> Prediction:
    """Return the prediction for a clip. It is an error if the main predictor has none for some task."""
    main = trained.result.primary
    reason = "internal-error" if main in map(branch_of, heads.diverged) else "missing-modality"
    if not heads.probabilities:
        why = "; ".join(f"{name}: {cause}" for name, cause in heads.missing.items())
        return Prediction(file=file, error=f"no head can predict ({why})", reason=reason)
    causes = dict.fromkeys(why for name, why in heads.missing.items() if branch_of(name) == main)
    return Prediction(
        file=file,
        error=f"no prediction by {main}: {'; '.join(causes)}" if causes else None,
        reason=reason if causes else None,
        duration_s=duration_s,
        note=note,
        note_kinds=tuple(kind for kind, applies in note_kinds.items() if applies),
        predict_by=main,
        outputs=heads.probabilities,
        missing=heads.missing,
        tasks=trained.inputs.by_key,
    )
