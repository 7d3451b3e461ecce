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

from gblend.data.choose_window import CENTRAL, Views
from gblend.data.clip_index import ClipIndex
from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip import StoredClip, decode_clip_rows
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.text_column import TextColumn
from gblend.embedding.clip_encoder import ClipEncoder
from gblend.embedding.stored_encoder import load_stored_encoder
from gblend.errors import InputError
from gblend.runs.evaluation import measure_views
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas.features import STORED_MODALITIES, FeatureSpec, StoredModality
from gblend.schemas.heads import FUSED, branch_of, head_name
from gblend.schemas.run import REFIT
from gblend.scoring.combine_heads import MaskedLogProbs
from gblend.scoring.head_outputs import HeadOutputs, average_groups, split_refit
from gblend.scoring.predictors import prediction_of_head, predictors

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
    diverged: frozenset[str]
    """The names in `missing` that had their modalities, and whose output is not a number."""


def require_media_modalities(trained: TrainedNetwork) -> None:
    """Raise `InputError` unless all that a model reads can be computed from a media file and a text beside it."""
    for name in trained.inputs.not_in_videos:
        if name in trained.model.modalities:
            raise InputError(
                f"{trained.directory} reads {name!r}, a column of your own, which a video file does not hold; give a "
                "table or arrays of features if it reads nothing else, or score it on a dataset with `gblend evaluate`"
            )
    sources = [source for name, source in trained.inputs.encoders.items() if name in trained.model.modalities]
    columns = sorted({source.column for source in sources if source.reads == "text"})
    if len(columns) > 1:
        raise InputError(
            f"{trained.directory} reads several texts of a clip ({', '.join(columns)}), and a file has only one beside "
            "it; score the run with `gblend evaluate`, or use a run on one text"
        )


def required_modalities(trained: TrainedNetwork) -> tuple[StoredModality, ...]:
    """Return the modalities that must be computed from a video for this model and its encoders."""
    needed = {_computed_from(name, trained) for name in trained.model.modalities}
    timing = {source.timed_by for name, source in trained.inputs.encoders.items() if name in trained.model.modalities}
    return tuple(name for name in STORED_MODALITIES if name in needed | timing)


def _computed_from(name: str, trained: TrainedNetwork) -> str:
    """Return the stored modality that an encoder makes a modality of; any other modality is stored itself."""
    source = trained.inputs.encoders.get(name)
    return name if source is None else source.reads


def load_encoders(trained: TrainedNetwork, *, device: str, threads: int = 1) -> dict[str, ClipEncoder]:
    """Load the encoders that made the modalities of a model, by modality. Their weights must be the same as then."""
    sources, features = trained.inputs.encoders, trained.inputs.features
    encoders = {}
    for name in (name for name in trained.model.modalities if name in sources):
        try:
            encoders[name] = load_stored_encoder(sources[name], features, modality=name, device=device, threads=threads)
        except FileNotFoundError as error:
            raise InputError(
                f"the encoder {sources[name].encoder} lacks a file ({error}); copy it here, too"
            ) from error
    return encoders


def clip_from_rows(rows: Mapping[str, pa.RecordBatch], trained: TrainedNetwork, *, frames: int) -> StoredClip:
    """Return the clip that preprocessing made from a video, given a row for each of `required_modalities`.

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
    return replace(clip, **unread)


def embed_clip(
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


def predict_windows(
    trained: TrainedNetwork, clips: Sequence[Sequence[StoredClip]], *, views: Views, spec: FeatureSpec
) -> list[HeadProbabilities]:
    """Predict clips, each given as one or more windows. A head's probabilities are averaged over those it can read."""
    if not clips:
        return []
    windows, sizes = [window for of_clip in clips for window in of_clip], [len(of_clip) for of_clip in clips]
    predictions = predict_clips(trained, windows, views=views, spec=spec, sizes=sizes)
    return [probabilities_of(predictions, at, of_clip[0], trained) for at, of_clip in enumerate(clips)]


def probabilities_of(
    predictions: Mapping[str, MaskedLogProbs], at: int, clip: StoredClip, trained: TrainedNetwork
) -> HeadProbabilities:
    """Return the probabilities of the clip at a position of `combine_predictions`, and why some are missing."""
    predicted = {name: np.exp(by.log_probs[at]) for name, by in predictions.items() if by.has_prediction[at]}
    probabilities = {name: values for name, values in predicted.items() if np.isfinite(values).all()}
    missing = {
        name: DIVERGED if name in predicted else why_missing(branch_of(name), clip, trained)
        for name in predictions
        if name not in probabilities
    }
    diverged = frozenset(predicted.keys() - probabilities.keys())
    return HeadProbabilities(probabilities=probabilities, missing=missing, diverged=diverged)


def predict_clips(
    trained: TrainedNetwork, clips: Sequence[StoredClip], *, views: Views, spec: FeatureSpec, sizes: Sequence[int] = ()
) -> dict[str, MaskedLogProbs]:
    """Return the predictions of clips that no dataset holds, by every head and predictor.

    ``spec`` says how their frames are encoded. With ``sizes``, groups of so many consecutive clips have one prediction.
    """
    has_windows = not {*trained.model.modalities} <= trained.inputs.columns.keys()  # Features are read as a whole.
    by_task = measure_views(trained, as_dataset(clips, trained, views if has_windows else CENTRAL, spec))
    if 0 < len(sizes) < len(clips):
        by_task = {key: average_groups(outputs, sizes) for key, outputs in by_task.items()}
    predictions = combine_predictions(by_task, trained)
    if trained.predicts_alone and not has_windows and trained.model.branches == (FUSED,):
        masking = replace(trained, config=replace(trained.config, missing="zero"), predicts_alone=False)
        for name in trained.model.modalities:
            alone = [replace(clip, columns={name: clip.columns[name]} if clip.has(name) else {}) for clip in clips]
            fused = predict_clips(masking, alone, views=views, spec=spec, sizes=sizes)
            predictions |= {head_name(key, name): fused[head_name(key, FUSED)] for key in trained.inputs.by_key}
    return predictions


def combine_predictions(by_task: Mapping[str, HeadOutputs], trained: TrainedNetwork) -> dict[str, MaskedLogProbs]:
    """Return the predictions of every head and predictor, given the outputs of `measure_views`."""
    (of_heads, refitted), choices = split_refit(by_task), trained.choices
    predictions: dict[str, MaskedLogProbs] = {}
    for key, outputs in of_heads.items():
        predictions |= {head_name(key, head): prediction_of_head(outputs, head) for head in outputs.heads}
        if key in choices:
            combined = predictors(outputs, choices[key], refitted.get(key))
            predictions |= {head_name(key, name): by for name, by in combined}
    return predictions


def why_missing(branch: str, clip: StoredClip, trained: TrainedNetwork) -> str:
    """Report which modality a head or predictor needs and the clip lacks."""
    if branch in trained.model.modalities:
        return _missing_text(branch, trained)
    remedy = "train on some clips like this one, with `auto` or --missing zero"
    policy = f" (trained with --missing drop, on clips that lack nothing; {remedy})" if branch in (FUSED, REFIT) else ""
    missing = [_missing_text(name, trained) for name in trained.model.modalities if not clip.has(name)]
    return ", ".join(dict.fromkeys(missing)) + policy


def _missing_text(modality: str, trained: TrainedNetwork) -> str:
    is_own = modality in trained.inputs.not_in_videos
    return f"no {modality}" if is_own else MISSING_TEXT[_computed_from(modality, trained)]


def as_dataset(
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

    def read_for_windows(self, shard: str, row: int, modalities: tuple[str, ...]) -> StoredClip:
        """Return a clip."""
        return self._clips[row]
