"""Videos that an editor has muted. An encoder takes their zeros for audio, and one that no training clip has."""

import math
from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa

from gblend.inference.prediction import NoteKind
from gblend.pipelines.decoding.clip_types import SILENT_PEAK, EncodedClip
from gblend.runs.trained_network import TrainedNetwork

AUDIO = ("waveform", "logmel")

SILENT_DBFS = 20 * math.log10(SILENT_PEAK)


def is_muted(clip: EncodedClip) -> bool:
    """Tell whether a clip has frames, and audio that is silent."""
    return clip.presence["has_rgb"] and clip.presence["silent"]


def without_muted_audio(clip: EncodedClip, trained: TrainedNetwork) -> EncodedClip:
    """Return a clip as the model reads it."""
    if not (trained.inputs.masks_silence and is_muted(clip)):
        return clip
    rows = clip.batches.items()
    empty = {name: pa.RecordBatch.from_pylist([{"clip_id": ""}], row.schema) for name, row in rows if name in AUDIO}
    return replace(clip, batches={**clip.batches, **empty})


def audio_notes(windows: Sequence[EncodedClip], trained: TrainedNetwork) -> dict[NoteKind, str]:
    """Return the notes on a video that is muted or has no audio, if the model reads audio."""
    notes: dict[NoteKind, str] = {}
    if windows[0].batches.keys().isdisjoint(AUDIO):
        return notes
    if muted := sum(map(is_muted, windows)):
        notes["silent-audio"] = "the audio is silent" + (f" in {muted} of the windows" if muted < len(windows) else "")
    lacks_track = not any(each.presence["has_audio"] for each in windows)
    if (muted and trained.inputs.masks_silence) or (lacks_track and trained.config.missing_in_training == "zero"):
        notes["without-audio"] = "predicted from the other modalities"
    return notes
