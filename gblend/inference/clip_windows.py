"""The windows and crops at which a model on embeddings predicts a file.

Such a model has been trained on whole clips, and has no window of its own. A file that is much longer than its training
clips is therefore cut into windows of their usual length. Each is embedded as a training clip was, and their
probabilities are averaged. Averaging the embeddings would not do, because those of audio depend on all that the encoder
has read.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from gblend.data.choose_window import Views
from gblend.data.run_dataset_info import MUCH_LONGER, RunDatasetInfo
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
class ClipWindows:
    """The clips whose mean prediction is that of a file."""

    clips: list[StoredClip]
    views: Views
    """Windows within each of them, for modalities that the model reads itself."""
    spec: FeatureSpec
    """How their frames are encoded."""
    note: str = ""
    """Which part of the file they cover, if it was cut."""
    cut: FileCut | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodedWindows:
    """A long file whose windows were decoded as clips of their own, each with its bursts and excerpts."""

    cut: FileCut
    clips: tuple[EncodedClip, ...]

    @property
    def note(self) -> str:
        """What is damaged or missing. The last window may end after the file."""
        counts = Counter(str(note) for clip in self.clips for note in clip.notes_for_model if note.kind != "cut-at-end")
        return "; ".join(
            note + f" in {count} of the windows" * (count < len(self.clips)) for note, count in counts.items()
        )


def cut_file(duration_s: float, inputs: RunDatasetInfo, modalities: Sequence[str], views: Views) -> FileCut | None:
    """Return the windows of a file; None if a model of these modalities predicts it as one clip."""
    fps = inputs.features.rgb.fps
    if duration_s <= inputs.longest_uncut_s(modalities):
        return None
    length_s = max(inputs.clip_lengths_s(modalities)[0], 1 / fps)  # A window begins with a frame.
    needed = math.ceil(duration_s / length_s - 1e-3)
    starts_s = spread_starts_s(duration_s, length_s=length_s, count=min(needed, views.windows_in_time))
    starts_s[-1] = math.ceil(starts_s[-1] * fps - 1e-3) / fps  # Rounded down to a frame, it would miss the end.
    return FileCut(duration_s=duration_s, starts_s=tuple(starts_s), length_s=length_s, needed=needed)


def embed_files(
    files: Sequence[tuple[EncodedClip | DecodedWindows, str | None]],
    trained: TrainedNetwork,
    encoders: Mapping[str, ClipEncoder],
    *,
    views: Views,
) -> list[ClipWindows]:
    """Return `embed_windows` of decoded files with their texts. The batches of the encoders span these files."""
    whole = [(clip, text) for decoded, text in files for clip in _uncut_clips(decoded, trained, views)]
    embedded, results = iter(_embed_whole(whole, trained, encoders, views)), []
    for decoded, text in files:
        parts = [next(embedded) for _ in _uncut_clips(decoded, trained, views)]
        if isinstance(decoded, DecodedWindows):
            results.append(_join(parts, decoded.cut, views, trained))
        else:
            results.append(parts[0] if parts else embed_windows(decoded, trained, encoders, views=views, text=text))
    return results


def _uncut_clips(decoded: EncodedClip | DecodedWindows, trained: TrainedNetwork, views: Views) -> Sequence[EncodedClip]:
    """Return the clips of a file that are embedded as they are."""
    if isinstance(decoded, DecodedWindows):
        return decoded.clips
    return [decoded] if _cut_of(decoded, trained, views) is None else []


def _cut_of(clip: EncodedClip, trained: TrainedNetwork, views: Views) -> FileCut | None:
    """Return the windows that are still to be cut. For a model of bursts and excerpts, the decoder has done that."""
    if trained.inputs.features.is_sparse:
        return None
    return cut_file(clip.presence["duration_s"], trained.inputs, trained.model.modalities, views)


def _embed_whole(
    clips: Sequence[tuple[EncodedClip, str | None]],
    trained: TrainedNetwork,
    encoders: Mapping[str, ClipEncoder],
    views: Views,
) -> list[ClipWindows]:
    """Return the windows of clips, given with their texts, that are not cut: the central crop, and perhaps two more."""
    inputs, decoded = trained.inputs, [without_muted_audio(clip, trained) for clip, _ in clips]
    rows = [{str(name): row for name, row in clip.batches.items()} for clip in decoded]
    whole = [decode_clip_rows(of_clip, {}) for of_clip in rows]

    def read_by(name: str, at: int) -> StoredClip | str | None:
        if encoders[name].reads == "text":
            return clips[at][1]
        if inputs.encoders[name].dense_frames and (dense := decoded[at].dense_rgb) is not None:
            return decode_clip_rows({"rgb": dense}, {})
        return whole[at]

    def embedded(some: dict[int, StoredClip], by: Mapping[str, ClipEncoder]) -> dict[int, StoredClip]:
        columns: dict[int, dict[str, np.ndarray]] = {at: {} for at in some}
        for name, encoder in by.items():
            for at, features in zip(some, encoder.encode([read_by(name, at) for at in some]), strict=True):
                if features is not None:
                    columns[at][name] = features
        return {at: _with_columns(clip, columns[at]) for at, clip in some.items()}

    bare = {at: clip_from_rows(rows[at], trained, frames=clip.presence["frames"]) for at, clip in enumerate(decoded)}
    central = embedded(bare, encoders)
    oblong = {at: clip for at, clip in central.items() if whole[at].height != whole[at].width}
    sides = [embedded(oblong, cropping) for cropping in _at_ends(encoders, views)]
    longest_s = MUCH_LONGER * inputs.clip_lengths_s(trained.model.modalities)[1]
    note = f"{LONG_CLIP}, and read in part; a run that is trained again cuts it into windows"
    return [
        ClipWindows(
            clips=[central[at], *(side[at] for side in sides if at in side)],
            views=views,
            spec=inputs.features,
            note=note if clip.presence["duration_s"] > longest_s else "",
        )
        for at, clip in enumerate(decoded)
    ]


def _at_ends(encoders: Mapping[str, ClipEncoder], views: Views) -> list[dict[str, ClipEncoder]]:
    """Return the encoders that crop frames, for each crop beside the central one."""
    at_ends = [{name: each.at_crop(end) for name, each in encoders.items() if each.at_crop} for end in ENDS]
    return [cropping for cropping in at_ends if cropping and views.crops == "three"]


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
        return _join(parts, decoded.cut, views, trained)
    if (cut := _cut_of(decoded, trained, views)) is None:
        return _embed_whole([(decoded, text)], trained, encoders, views)[0]

    rows = {str(name): row for name, row in without_muted_audio(decoded, trained).batches.items()}
    whole = decode_clip_rows(rows, {})
    at_ends = _at_ends(encoders, views) if whole.height != whole.width else []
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


def _join(parts: Sequence[ClipWindows], cut: FileCut, views: Views, trained: TrainedNetwork) -> ClipWindows:
    return _of_cut([clip for part in parts for clip in part.clips], cut, views, trained.inputs.features)


def _of_cut(clips: list[StoredClip], cut: FileCut, views: Views, spec: FeatureSpec) -> ClipWindows:
    inner = replace(views, windows_in_time=math.ceil(views.windows_in_time / len(cut.starts_s)))
    return ClipWindows(clips=clips, views=inner, spec=spec, note=cut.note, cut=cut)


def spread_starts_s(duration_s: float, *, length_s: float, count: int) -> list[float]:
    """Return where windows begin that lie in the middle of equal parts of a file, and within it.

    >>> spread_starts_s(20.0, length_s=1.0, count=2), spread_starts_s(2.5, length_s=1.0, count=3)
    ([4.5, 14.5], [0.0, 0.75, 1.5])
    """
    centres_s = (np.arange(count) + 0.5) * duration_s / count
    return np.clip(centres_s - length_s / 2, 0.0, max(0.0, duration_s - length_s)).tolist()


def _with_columns(clip: StoredClip, columns: Mapping[str, np.ndarray]) -> StoredClip:
    return replace(clip, columns={**clip.columns, **columns})
