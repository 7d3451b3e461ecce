"""Prediction of clips that no dataset holds by a finished run: by every head and every predictor.

The windows and their average are those of `gblend.runs.evaluation`. The head of a modality predicts a clip only if the
clip has that modality. The fused head follows the missing-modality policy of the run: with ``drop`` it was trained on
complete clips only and predicts no other clip; with ``zero`` it predicts from the modalities that are present.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa
from jaxtyping import Float, Float32

from gblend.data.choose_window import Views
from gblend.data.clip_index import ClipIndex
from gblend.data.embedding_source import is_same_model
from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip import StoredClip, decode_clip_rows
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.text_column import TextColumn
from gblend.embedding.clip_encoder import ClipEncoder, load_encoder_of
from gblend.errors import InputError
from gblend.runs.evaluation import measure_views
from gblend.runs.finished_runs import TrainedNetwork
from gblend.schemas.features import STORED_MODALITIES, FeatureSpec, StoredModality
from gblend.schemas.heads import FUSED, branch_of, head_name
from gblend.schemas.run import REFIT
from gblend.scoring.combine_heads import MaskedLogProbs
from gblend.scoring.predictors import head_predictions, predictors

MISSING_TEXT = {
    "rgb": "no video",
    "flow": "no two frames to tell motion from",
    "logmel": "no audio",
    "waveform": "no audio",
    "text": "no text in a file beside it, such as photo.txt beside photo.jpg",
}
"""How `Prediction.missing` describes a modality that a clip lacks."""


DIVERGED = "its prediction is not a number: the model diverged"


@dataclass(frozen=True, kw_only=True, slots=True)
class HeadProbabilities:
    """Predictions of one clip by name of the head or predictor; with several tasks ``<task>/<name>``."""

    probabilities: dict[str, Float[np.ndarray, " classes"]]
    """Softmax over the classes; for a multi-label task, one sigmoid per class."""
    missing: dict[str, str]
    """Heads and predictors without a prediction, with the reason."""


def required_modalities(trained: TrainedNetwork) -> tuple[StoredModality, ...]:
    """Return the modalities that must be computed from a video for this model and its encoders."""
    for name in trained.inputs.not_in_videos:
        if name in trained.model.modalities:
            raise InputError(
                f"{trained.directory} reads {name!r}, a column of your own, which a video file does not hold; score "
                "the run on a dataset that has it with `gblend evaluate`, or use a run of other modalities"
            )
    sources = [source for name, source in trained.inputs.encoders.items() if name in trained.model.modalities]
    columns = sorted({source.column for source in sources if source.reads == "text"})
    if len(columns) > 1:
        raise InputError(
            f"{trained.directory} reads several texts of a clip ({', '.join(columns)}), and a file has only one beside "
            "it; score the run with `gblend evaluate`, or use a run on one text"
        )
    needed = {_computed_from(name, trained) for name in trained.model.modalities}
    return tuple(name for name in STORED_MODALITIES if name in needed)


def _computed_from(name: str, trained: TrainedNetwork) -> str:
    """Return the stored modality that an encoder makes a modality of; any other modality is stored itself."""
    source = trained.inputs.encoders.get(name)
    return name if source is None else source.reads


def load_encoders(trained: TrainedNetwork, *, device: str) -> dict[str, ClipEncoder]:
    """Load the encoders that made the modalities of a model, by modality. Their weights must be the same as then."""
    encoders = {}
    for name in trained.model.modalities:
        if name not in trained.inputs.encoders:
            continue
        source = trained.inputs.encoders[name]
        encoders[name] = load_encoder_of(source, trained.inputs.features, device=device)
        if not is_same_model((source.encoder, encoders[name].checksum), (source.encoder, source.weights_sha256)):
            raise InputError(
                f"{source.encoder} has other weights or code (SHA-256 {encoders[name].checksum[:12]}) than when it "
                f"made {name!r} for {trained.directory} ({source.weights_sha256[:12]}); put those back, or replace "
                f"{name!r} with `gblend embed --on-change redo` and train again"
            )
    return encoders


def clip_from_rows(
    rows: Mapping[str, pa.RecordBatch],
    trained: TrainedNetwork,
    *,
    frames: int,
    encoders: Mapping[str, ClipEncoder] | None = None,
    text: str | None = None,
) -> StoredClip:
    """Return the clip that preprocessing made from a video, given a row for each of `required_modalities`.

    ``text`` is for encoders of text that the user has written.

    Windows must lie where all modalities of the run have frames, even those that this model does not read. Of those,
    only the number of images is known, from ``frames``, the number of frames at the stored rate.
    """
    # What only the encoders read must not move the windows.
    read = {name: row for name, row in rows.items() if name in trained.model.modalities}
    clip = decode_clip_rows(read, {})
    unread: dict[str, list] = {}
    for name in ("rgb", "flow"):
        count = trained.inputs.features.count_images(name, frames)
        if name in trained.inputs.modalities and name not in read and count > 0:
            unread[name] = [b""] * count
    columns = _embed(decode_clip_rows(rows, {}), text, encoders) if encoders else {}
    return replace(clip, columns=columns, **unread)


def _embed(
    clip: StoredClip, text: str | None, encoders: Mapping[str, ClipEncoder]
) -> dict[str, Float32[np.ndarray, "..."]]:
    """Return the features of a clip by modality. Those of frames, audio or text that it lacks are left out."""
    embedded = {}
    for name, encoder in encoders.items():
        (features,) = encoder.encode([text if encoder.reads == "text" else clip])
        if features is not None:
            embedded[name] = features
    return embedded


def without_speech(clip: StoredClip, encoders: Mapping[str, ClipEncoder]) -> bool:
    """Whether a modality of a clip was made of a transcript without any word."""
    return any(
        encoder.of_no_speech is not None
        and name in clip.columns
        and np.array_equal(clip.columns[name], encoder.of_no_speech)
        for name, encoder in encoders.items()
    )


def predict(trained: TrainedNetwork, clip: StoredClip, views: Views) -> HeadProbabilities:
    """Predict one clip from some of its windows."""
    predictions = predict_clips(trained, [clip], views=views, spec=trained.inputs.features)
    predicted = {name: np.exp(by.log_probs[0]) for name, by in predictions.items() if by.has_prediction[0]}
    probabilities = {name: values for name, values in predicted.items() if np.isfinite(values).all()}
    return HeadProbabilities(
        probabilities=probabilities,
        missing={
            name: DIVERGED if name in predicted else why_missing(branch_of(name), clip, trained)
            for name in predictions
            if name not in probabilities
        },
    )


def predict_clips(
    trained: TrainedNetwork, clips: Sequence[StoredClip], *, views: Views, spec: FeatureSpec
) -> dict[str, MaskedLogProbs]:
    """Return the predictions of clips that no dataset holds, by every head and predictor.

    ``spec`` says how their frames are encoded.
    """
    data = _as_dataset(clips, trained, views, spec)
    by_task, refitted = (
        {}
        if model is None
        else measure_views(model, data, spec=trained.spec, missing=trained.config.missing_in_training)
        for model in (trained.model, trained.refitted)
    )
    predictions: dict[str, MaskedLogProbs] = {}
    for key, outputs in by_task.items():
        predictions |= {head_name(key, head): by for head, by in head_predictions(outputs)}
        if key in trained.choices:
            combined = predictors(outputs, trained.choices[key], refitted.get(key))
            predictions |= {head_name(key, name): by for name, by in combined}
    return predictions


def why_missing(branch: str, clip: StoredClip, trained: TrainedNetwork) -> str:
    """Report which modality a head or predictor needs and the clip lacks."""
    if branch in trained.model.modalities:
        return MISSING_TEXT[_computed_from(branch, trained)]
    policy = " (trained with --missing drop, on clips that lack nothing)" if branch in (FUSED, REFIT) else ""
    missing = [_computed_from(name, trained) for name in trained.model.modalities if not clip.has(name)]
    return ", ".join(dict.fromkeys(MISSING_TEXT[name] for name in missing)) + policy


def _as_dataset(
    clips: Sequence[StoredClip], trained: TrainedNetwork, views: Views, spec: FeatureSpec
) -> StoredClipDataset:
    """Return clips that no dataset holds as a dataset. Their labels are arbitrary."""
    tasks, count, unnamed = trained.inputs.by_key, len(clips), TextColumn([""] * len(clips))
    index = ClipIndex(
        clip_ids=unnamed,
        groups=unnamed,
        labels={
            key: pa.array([0 if task.kind == "single" else []] * count, task.arrow_type) for key, task in tasks.items()
        },
        present={},
        shards=unnamed,
        rows=np.arange(count),
        uris=unnamed,
    )
    return StoredClipDataset(
        index,
        _ClipsInMemory(clips, trained.model.modalities),
        config=trained.config.input,
        spec=spec,
        tasks=tasks,
        columns=trained.inputs.columns,
        views=views,
    )


class _ClipsInMemory(ClipReader):
    """Reader of clips that are in memory."""

    by_ranges = False  # pyright: ignore[reportIncompatibleMethodOverride, reportAssignmentType]

    def __init__(self, clips: Sequence[StoredClip], modalities: tuple[str, ...]) -> None:
        self._clips, self.modalities = clips, modalities

    def read(self, shard: str, row: int, modalities: tuple[str, ...] | None = None) -> StoredClip:
        """Return a clip."""
        return self._clips[row]
