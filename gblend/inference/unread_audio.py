"""The note on a file of whose audio a model reads less than half (`gblend.data.unread_audio`)."""

from dataclasses import replace

from gblend.data.stored_clip import decode_clip_rows
from gblend.data.unread_audio import AudioRead, StartOfAudio
from gblend.inference.clip_windows import DecodedWindows, FileCut
from gblend.pipelines.decoding.clip_types import EncodedClip
from gblend.runs.trained_network import TrainedNetwork


def unread_audio_text(trained: TrainedNetwork) -> str:
    """Return the cause and the remedy, for the line that counts such files. Empty for a model that reads all audio."""
    if (start := _start_of(trained)) is None:
        return ""
    return (
        f"the model reads less than half of the audio, because {start.cause}; `gblend predict --stride-s` slides a "
        "window over the file"
    )


def unread_audio_note(decoded: EncodedClip | DecodedWindows, cut: FileCut | None, trained: TrainedNetwork) -> str:
    """Return the note, or an empty text. A model that also reads embeddings may have ``cut`` the file into windows."""
    if (start := _start_of(trained)) is None:
        return ""
    if isinstance(decoded, DecodedWindows):
        read_s = sum(_measure(start, window).read_s for window in decoded.clips)
        # The audio between the windows was not decoded, so the file stands for it.
        has_audio = any(window.presence["has_audio"] for window in decoded.clips)
        audio = AudioRead(read_s=read_s, total_s=decoded.cut.duration_s if has_audio else 0.0)
    elif cut is not None:
        audio = _measure(replace(start, length_s=min(start.length_s, cut.length_s)), decoded, cut.starts_s)
    else:
        audio = _measure(start, decoded)
    if not audio.is_less_than_half:
        return ""
    return f"only {round(audio.read_s, 2):g} s of its {round(audio.total_s, 2):g} s of audio are read"


def _start_of(trained: TrainedNetwork) -> StartOfAudio | None:
    return StartOfAudio.of(trained.model.modalities, trained.config.input, trained.inputs.features)


def _measure(start: StartOfAudio, clip: EncodedClip, starts_s: tuple[float, ...] = (0.0,)) -> AudioRead:
    stored = decode_clip_rows({str(name): row for name, row in clip.batches.items() if name == start.modality}, {})
    if not stored.has(start.modality):
        return AudioRead(read_s=0.0, total_s=0.0)
    span_s = (stored.audio_start_s, stored.audio_end_s)
    return start.measure(span_s, duration_s=clip.presence["duration_s"], starts_s=starts_s)
