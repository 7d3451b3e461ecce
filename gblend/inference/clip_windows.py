"""The windows and crops at which a model on embeddings predicts a file.

Such a model has been trained on whole clips, and has no window of its own. A file that is much longer than its training
clips is therefore cut into windows of their usual length. Each is embedded as a training clip was, and their
probabilities are averaged. Averaging the embeddings would not do, because those of audio depend on all that the encoder
has read.
"""

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from gblend.data.choose_window import Views
from gblend.data.run_dataset_info import MUCH_LONGER
from gblend.data.stored_clip import StoredClip, decode_clip_rows
from gblend.embedding.clip_encoder import ClipEncoder
from gblend.inference.clip_prediction import clip_from_rows, embed_clip
from gblend.inference.muted_audio import without_muted_audio
from gblend.inference.prediction import LONG_CLIP
from gblend.inference.video_parts import cut_windows
from gblend.pipelines.decoding.clip_types import EncodedClip
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import FeatureSpec

ENDS = (0.0, 1.0)
"""Positions of the two crops beside the central one."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipWindows:
    """The clips whose mean prediction is that of a file."""

    clips: list[StoredClip]
    views: Views
    """Windows within each of them, for modalities that the model reads itself."""
    spec: FeatureSpec
    """How their frames are encoded."""
    note: str = ""
    """Which part of the file they cover, if it was cut."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FileCut:
    """The windows of a long file."""

    duration_s: float
    starts_s: tuple[float, ...]
    length_s: float
    needed: int
    """Number of windows that would cover the file."""

    @property
    def note(self) -> str:
        """Which part of the file they cover."""
        note = f"{LONG_CLIP}: mean of {len(self.starts_s)} windows of {_rounded(self.length_s)} s"
        if len(self.starts_s) < self.needed:
            note += f", spread over its {_rounded(self.duration_s)} s (--clips {self.needed} covers all)"
        return note


def _rounded(time_s: float) -> str:
    return f"{time_s:.3g}" if time_s < 100 else f"{time_s:.0f}"


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodedWindows:
    """A long file whose windows were decoded as clips of their own, each with its bursts and excerpts."""

    cut: FileCut
    clips: tuple[EncodedClip, ...]

    @property
    def note(self) -> str:
        """What is damaged or missing. The last window may end after the file."""
        counts = Counter(str(note) for clip in self.clips for note in clip.notes if note.kind != "cut-at-end")
        return "; ".join(
            note + f" in {count} of the windows" * (count < len(self.clips)) for note, count in counts.items()
        )


def cut_file(duration_s: float, trained: TrainedNetwork, views: Views) -> FileCut | None:
    """Return the windows of a file; None if the model predicts it as one clip."""
    inputs, fps = trained.inputs, trained.inputs.features.rgb.fps
    if duration_s <= inputs.longest_uncut_s(trained.model.modalities):
        return None
    length_s = max(inputs.clip_lengths_s(trained.model.modalities)[0], 1 / fps)  # A window begins with a frame.
    needed = math.ceil(duration_s / length_s - 1e-3)
    starts_s = spread_starts_s(duration_s, length_s=length_s, count=min(needed, views.windows_in_time))
    starts_s[-1] = math.ceil(starts_s[-1] * fps - 1e-3) / fps  # Rounded down to a frame, it would miss the end.
    return FileCut(duration_s=duration_s, starts_s=tuple(starts_s), length_s=length_s, needed=needed)


def embed_windows(
    decoded: EncodedClip | DecodedWindows,
    trained: TrainedNetwork,
    encoders: Mapping[str, ClipEncoder],
    *,
    views: Views,
    text: str | None,
) -> ClipWindows:
    """Return the windows of a decoded file, with the embeddings that the model reads."""
    inputs = trained.inputs
    if isinstance(decoded, DecodedWindows):
        parts = [embed_windows(each, trained, encoders, views=views, text=text) for each in decoded.clips]
        return _of_cut([clip for part in parts for clip in part.clips], decoded.cut, views, inputs.features)
    decoded = without_muted_audio(decoded, trained)
    rows, duration_s = {str(name): row for name, row in decoded.batches.items()}, decoded.presence["duration_s"]
    whole = decode_clip_rows(rows, {})
    has_ends = views.crops == "three" and whole.height != whole.width
    at_ends = [{name: each.at_crop(end) for name, each in encoders.items() if each.at_crop} for end in ENDS]
    at_ends = [cropping for cropping in at_ends if cropping and has_ends]
    if inputs.features.is_sparse or (cut := cut_file(duration_s, trained, views)) is None:
        dense = whole if decoded.dense_rgb is None else decode_clip_rows({"rgb": decoded.dense_rgb}, {})

        def embedded(clip: StoredClip, some: Mapping[str, ClipEncoder]) -> StoredClip:
            for name, encoder in some.items():
                read = dense if inputs.encoders[name].dense_frames else whole
                clip = _with_columns(clip, embed_clip(read, text, {name: encoder}))
            return clip

        clip = embedded(clip_from_rows(rows, trained, frames=decoded.presence["frames"]), encoders)
        sides = [embedded(clip, cropping) for cropping in at_ends]
        note = f"{LONG_CLIP}, and read in part; a run that is trained again cuts it into windows"
        is_long = duration_s > MUCH_LONGER * inputs.clip_lengths_s(trained.model.modalities)[1]
        return ClipWindows(clips=[clip, *sides], views=views, spec=inputs.features, note=note if is_long else "")

    of_text = {name: each for name, each in encoders.items() if inputs.encoders[name].column}
    in_time = {name: each for name, each in encoders.items() if name not in of_text}
    texts = embed_clip(whole, text, of_text)  # A window would cut words and sentences.
    windows_by = partial(cut_windows, rows, cut.starts_s, cut.length_s, trained)
    central = [_with_columns(each, texts) for each in windows_by(in_time)]
    sides = [
        _with_columns(window, side.columns)
        for cropping in at_ends
        for window, side in zip(central, windows_by(cropping), strict=True)
    ]
    return _of_cut([*central, *sides], cut, views, inputs.features.as_raw())


def _of_cut(clips: list[StoredClip], cut: FileCut, views: Views, spec: FeatureSpec) -> ClipWindows:
    inner = replace(views, windows_in_time=math.ceil(views.windows_in_time / len(cut.starts_s)))
    return ClipWindows(clips=clips, views=inner, spec=spec, note=cut.note)


def spread_starts_s(duration_s: float, *, length_s: float, count: int) -> list[float]:
    """Return where windows begin that lie in the middle of equal parts of a file, and within it.

    >>> spread_starts_s(20.0, length_s=1.0, count=2), spread_starts_s(2.5, length_s=1.0, count=3)
    ([4.5, 14.5], [0.0, 0.75, 1.5])
    """
    centres_s = (np.arange(count) + 0.5) * duration_s / count
    return np.clip(centres_s - length_s / 2, 0.0, max(0.0, duration_s - length_s)).tolist()


def _with_columns(clip: StoredClip, columns: Mapping[str, np.ndarray]) -> StoredClip:
    return replace(clip, columns={**clip.columns, **columns})
