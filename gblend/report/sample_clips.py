"""Sample clips for the report, as the model sees them, with the predictions of one run beside their labels.

Frames and optical flow are animations, the log-mel is an image. The clips are drawn from all splits with a fixed seed.
Classes that have no sample yet come first. With the `InputConfig` of a run, a clip is cut to the central window, on
which runs are scored. Without one, the whole clip is shown, cropped to a square. A modality that the clip lacks is
None, and the report marks it as absent.

``predictions.npz`` has no clip ids. It identifies a clip by its position among the clips of a split that the run could
use. So `load_predictions` selects the clips again in the same way. If their labels differ from those that the run was
scored on, the data has changed since, and no predictions are shown. For the training split, a run stores predictions
for V only, the clips that it did not train on.
"""

import base64
import io
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from jaxtyping import Float32, UInt8
from PIL import Image

from gblend.config import InputConfig
from gblend.data.choose_window import choose_window
from gblend.data.clip_index import ClipIndex
from gblend.data.inputs import cut_window, flow_to_pixels, window_spec
from gblend.data.shard_reader import ClipReader
from gblend.data.split import open_split
from gblend.data.stored_clip import StoredClip
from gblend.methods import method_of_row
from gblend.report.page import panel
from gblend.results.choice import best_method
from gblend.results.comparison import ComparisonResult
from gblend.runs.finished_runs import FinishedRun, predictions_of
from gblend.runs.fold_clips import open_as_run
from gblend.schemas import DatasetInfo, Task
from gblend.schemas.heads import head_name, tasks_by_key
from gblend.schemas.run import HOLDOUT_FILE, OUTPUTS_FILE
from gblend.schemas.task import class_names
from gblend.scoring.head_outputs import HELDOUT, HeadOutputs, load_outputs, same_labels
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_json

SHARDS_PER_SPLIT = 4
"""Clips are drawn from at most this many shards, so that a few frames do not require reading a whole dataset."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SampleClip:
    """Decoded data of one clip."""

    clip_id: str
    split: str
    label: str
    """Names of its classes, with several tasks behind the name of each task."""
    fps: float
    """Frames and flow fields per second."""
    mel_s: float
    """Duration of the log-mel in seconds."""
    rgb: UInt8[np.ndarray, "time height width 3"] | None = None
    """Frames. None if the clip or the dataset has none."""
    flow: Float32[np.ndarray, "time height width 2"] | None = None
    """Horizontal and vertical displacement from one frame to the next, in pixels of the shown frame."""
    logmel: Float32[np.ndarray, "frames mels"] | None = None
    """Natural logarithm of the energy in each mel band, as stored."""
    unread: tuple[str, ...] = ()
    """Modalities whose file is missing or damaged."""


def load_samples(
    data: str, *, config: InputConfig | None = None, per_split: int = 2, seed: int = 0
) -> tuple[SampleClip, ...]:
    """Draw and decode clips of a dataset. ``config`` has the input settings of a run; without them, clips are whole."""
    info = read_dataset_info(data)
    reader = ClipReader(data, info, info.features.network_modalities)
    rng = np.random.default_rng(seed)
    times_shown: Counter[str] = Counter()
    samples = []
    for split in info.splits:
        index = open_split(data, info, split, (), missing="keep", unlabelled="keep").clips
        shards = index.shards.codes()
        index = index.take(np.isin(shards, rng.permutation(shards.max() + 1)[:SHARDS_PER_SPLIT]))
        texts = label_texts(index, tasks_by_key(info.tasks))
        remaining = [int(i) for i in rng.permutation(len(index))]
        for _ in range(min(per_split, len(remaining))):
            chosen = min(remaining, key=lambda i: times_shown[texts[i]])
            remaining.remove(chosen)
            times_shown[texts[chosen]] += 1
            shard = index.shards[chosen]
            stored = reader.read_intact(shard, int(index.rows[chosen]))
            sample = decode_sample(
                stored, info, config, clip_id=index.clip_ids[chosen], split=split, label=texts[chosen]
            )
            samples.append(replace(sample, unread=tuple(name for of, name in reader.damaged if of == shard)))
    return tuple(samples)


def label_texts(index: ClipIndex, tasks: Mapping[str, Task]) -> list[str]:
    """Return the names of the classes of every clip, for all tasks."""
    names = {key: class_names(index.labels[key], task).to_pylist() for key, task in tasks.items()}

    def text(key: str, clip: int) -> str:
        of_clip = names[key][clip]
        if isinstance(of_clip, list):
            of_clip = ", ".join(of_clip) or "none"
        return f"{tasks[key].name} {of_clip or 'unlabelled'}" if key else of_clip or "unlabelled"

    return ["; ".join(text(key, clip) for key in tasks) for clip in range(len(index))]


def decode_sample(
    stored: StoredClip, info: DatasetInfo, config: InputConfig | None, *, clip_id: str, split: str, label: str
) -> SampleClip:
    """Decode one clip and cut it to the central window."""
    spec = info.features
    if config is None:
        images = [stored_images for stored_images in (stored.rgb, stored.flow) if stored_images is not None]
        config = InputConfig(
            frames=min(map(len, images), default=1),
            crop_px=min(stored.height, stored.width) or 1,
            mel_frames=1 if stored.logmel is None else len(stored.logmel),
            mel_alignment="exact",
        )
    window = choose_window(stored, config, None, spec=spec)
    arrays = cut_window(stored, window, config, spec, spec.network_modalities)
    mel_s = config.mel_frames * spec.logmel.hop_s
    if config.mel_alignment == "stretch":
        mel_s = config.frames * config.frame_step / spec.rgb.fps
    flow = None
    if stored.flow is not None:
        levels = arrays["flow"].transpose(0, 2, 3, 1).astype(np.float32)
        flow = flow_to_pixels(levels, window_spec(spec, config).flow.bound_px)
    return SampleClip(
        clip_id=clip_id,
        split=split,
        label=label,
        fps=spec.rgb.fps / config.frame_step,
        mel_s=mel_s,
        rgb=arrays["rgb"] if stored.rgb is not None else None,
        flow=flow,
        logmel=arrays["logmel"].astype(np.float32) if stored.logmel is not None else None,
    )


def animation(frames: UInt8[np.ndarray, "time height width 3"], *, fps: float) -> str:
    """Return frames as an animated WebP that repeats endlessly, as a data URI."""
    images = [Image.fromarray(frame) for frame in frames]
    buffer = io.BytesIO()
    images[0].save(
        buffer,
        format="WEBP",
        save_all=True,
        append_images=images[1:],
        duration=max(1, round(1000 / fps)),
        loop=0,
        quality=70,
    )
    return "data:image/webp;base64," + base64.b64encode(buffer.getvalue()).decode()


def logmel_svg(logmel: Float32[np.ndarray, "frames mels"], *, name: str, duration_s: float) -> str:
    """Draw a log-mel spectrogram with time and mel bands as axes."""
    label = f"log-mel spectrogram, {len(logmel)} frames of {logmel.shape[1]} mel bands"
    with panel(name, label, heads=(), size_px=(250, 160)) as drawn:
        drawn.axes.imshow(
            logmel.T,
            origin="lower",
            aspect="auto",
            cmap="magma",
            interpolation="none",
            extent=(0.0, duration_s, 0.0, float(logmel.shape[1])),
        )
        drawn.axes.grid(visible=False)
        drawn.axes.locator_params(nbins=4)
        drawn.axes.set(xlabel="s", ylabel="mel band")
    return drawn.svg


@dataclass(frozen=True, kw_only=True, slots=True)
class HeadPrediction:
    """Prediction of one head, or of the predictor that the run is scored by, for one clip."""

    head: str
    """Name of the head or predictor, with several tasks behind the name of the task."""
    predicted_class: str
    probability: float
    right: bool
    """Whether the clip has this class or, if it has none, whether all probabilities are below one half."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SamplePredictions:
    """Predictions of one run for all sample clips."""

    run: str
    method: str
    clips: dict[str, tuple[HeadPrediction, ...]]
    """Predictions by clip id. Clips for which the run has stored none are missing."""
    trained_on: frozenset[str]
    """Ids of the sample clips that the run was trained on."""


def predicting_run(comparison: ComparisonResult) -> FinishedRun | None:
    """Choose the run whose predictions are shown: the first seed of the best method.

    If that is an ensemble or missing, any run that trained a model can be chosen.
    """
    method = best_method(comparison.table)
    networks = [run for run in comparison.runs if not method_of_row(run.result.method).is_ensemble]
    candidates = [run for run in networks if run.result.method == method] or networks
    return min(candidates, key=lambda run: run.result.seed, default=None)


def load_predictions(run: FinishedRun, data: str, samples: Sequence[SampleClip]) -> SamplePredictions:
    """Read the stored predictions of a run for the sample clips, which come from the dataset ``data``."""
    info = read_dataset_info(data)
    predictions: dict[str, list[HeadPrediction]] = {}
    sample_ids, trained_on = {sample.clip_id for sample in samples}, set[str]()
    # With a fold, the run has splits of its own.
    for split in ("train", "val", "test") if run.result.fold else dict.fromkeys(sample.split for sample in samples):
        # The clips that the run was trained or scored on, in the same order. There may be none.
        index = open_as_run(run, data, info, split)
        if split == "train":
            is_heldout = index.clip_ids.is_in(read_json(f"{run.directory}/{HOLDOUT_FILE}"))
            trained_on = set(index.take(~is_heldout & index.clip_ids.is_in(sample_ids)).clip_ids)
            index = index.take(is_heldout)
            if not len(index):  # V is the split val.
                continue
        positions = {clip_id: i for i, clip_id in enumerate(index.clip_ids) if clip_id in sample_ids}
        stored_split = HELDOUT if split == "train" else split
        for key, task in tasks_by_key(info.tasks).items():
            outputs = load_outputs(f"{run.directory}/{OUTPUTS_FILE}", key, split=stored_split).get(stored_split)
            if outputs is None or not same_labels(outputs, index.labels[key].to_pylist()):
                continue
            for clip_id, log_probs in _log_probs(run, outputs, key, positions).items():
                position = positions[clip_id]
                labels = outputs.labels[position]
                true_classes = np.flatnonzero(labels).tolist() if outputs.several else [int(labels)]
                predictions.setdefault(clip_id, []).extend(
                    _prediction(head_name(key, head), of_head, true_classes, task)
                    for head, of_head in log_probs.items()
                )
    return SamplePredictions(
        run=run.name,
        method=run.result.method,
        clips={clip_id: tuple(of_clip) for clip_id, of_clip in predictions.items() if of_clip},
        trained_on=frozenset(trained_on),
    )


def _log_probs(
    run: FinishedRun, outputs: HeadOutputs, task: str, positions: Mapping[str, int]
) -> dict[str, dict[str, np.ndarray]]:
    """Return the log-probabilities of each clip, per head and for the predictor that the run is scored by."""
    outputs = outputs.take(list(positions.values()))
    primary, usable = run.result.primary, outputs.usable()
    joined = None if primary in outputs.heads else predictions_of(run, outputs, task=task)
    by_clip = {}
    for position, clip_id in enumerate(positions):
        by_head = {head: outputs.log_probs[i, position] for i, head in enumerate(outputs.heads) if usable[i, position]}
        if joined is not None and joined.has_prediction[position]:
            by_head[primary] = joined.log_probs[position]
        by_clip[clip_id] = by_head
    return by_clip


def _prediction(head: str, log_probs: np.ndarray, true_classes: Sequence[int], task: Task) -> HeadPrediction:
    best = int(log_probs.argmax())
    probability = float(np.exp(log_probs[best]))
    return HeadPrediction(
        head=head,
        predicted_class=task.classes[best],
        probability=probability,
        right=best in true_classes if true_classes else probability < 0.5,
    )


def right_counts(predictions: Mapping[str, Sequence[HeadPrediction]]) -> str:
    """Count for every head how many of the shown clips it predicts correctly.

    >>> right_counts({"b": [], "a": [HeadPrediction(head="rgb", predicted_class="dog", probability=0.9, right=True)],
    ...     "c": [HeadPrediction(head="rgb", predicted_class="cat", probability=0.6, right=False)]})
    'rgb 1 of 2'
    """
    by_head: dict[str, list[bool]] = {}
    for of_clip in predictions.values():
        for prediction in of_clip:
            by_head.setdefault(prediction.head, []).append(prediction.right)
    return ", ".join(f"{head} {sum(right)} of {len(right)}" for head, right in by_head.items())
