"""How much of a clip's audio a model reads with ``input.mel_alignment clip``, and the clips of which it misses most.

With the other alignments, the windows move through the clip. With this one, all of them begin at its start:

    clip     |==============================|
    audio         |====================|            a video may last longer than its audio
    window   |-------|
    read          |--|
"""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial

import numpy as np

from gblend.config import InputConfig
from gblend.data.choose_window import audio_length_s
from gblend.data.clip_index import ClipIndex
from gblend.data.shard_reader import ClipReader
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.layout import CLIPS_FILE
from gblend.storage.shard_files import ShardFiles

NEARLY_WHOLE = 0.9
"""A clip of which the window covers this fraction counts as read, wherever its audio lies."""

ROUNDING_S = 1e-3


@dataclass(frozen=True, kw_only=True, slots=True)
class AudioRead:
    """How much of the audio of one clip a model reads."""

    read_s: float
    total_s: float

    @property
    def is_less_than_half(self) -> bool:
        """Whether the clip gets a note."""
        return 2 * self.read_s < self.total_s - ROUNDING_S


@dataclass(frozen=True, kw_only=True, slots=True)
class StartOfAudio:
    """The audio that a model reads of every clip."""

    modality: str
    length_s: float
    """Length of the window, or of the stored excerpts if they are shorter."""
    excerpts_s: float
    """Of a longer clip, only excerpts of this total length are stored. Infinite if all audio is stored."""

    @classmethod
    def of(cls, modalities: Collection[str], config: InputConfig, spec: FeatureSpec) -> "StartOfAudio | None":
        """Return None for a model whose windows move, or that reads no audio itself."""
        # The log-mel comes first, because it is stored whole, and so the model reads at least as much of it.
        modality = next((name for name in ("logmel", "waveform") if name in modalities), None)
        if modality is None or config.mel_alignment != "clip":
            return None
        excerpts_s = float((modality == "waveform" and spec.waveform.max_duration_s) or math.inf)
        return cls(modality=modality, length_s=min(audio_length_s(config, spec), excerpts_s), excerpts_s=excerpts_s)

    @property
    def cause(self) -> str:
        """Why the model reads no more, for a note."""
        if self.excerpts_s == math.inf:
            return f"--input.mel-alignment clip takes only {self.length_s:g} s from the start"
        return (
            f"a clip above {self.excerpts_s:g} s is cut to excerpts of that length (--waveform.max-duration-s), and "
            f"--input.mel-alignment clip takes only {self.length_s:g} s of what is left"
        )

    def covers(self, duration_s: float) -> bool:
        """Return whether a clip of this length is read whole, or nearly."""
        return self.length_s >= NEARLY_WHOLE * duration_s

    def measure(
        self, span_s: tuple[float, float], *, duration_s: float, starts_s: Sequence[float] = (0.0,)
    ) -> AudioRead:
        """Measure a clip, given the span of its stored audio. ``starts_s`` are those of its parts, if it is cut.

        >>> start = StartOfAudio(modality="waveform", length_s=2.0, excerpts_s=30.0)
        >>> start.measure((0.5, 8.0), duration_s=10.0)
        AudioRead(read_s=1.5, total_s=7.5)
        >>> start.measure((0.0, 30.0), duration_s=60.0)
        AudioRead(read_s=2.0, total_s=60.0)
        """
        first_s, end_s = span_s
        total_s = duration_s if duration_s > self.excerpts_s else end_s - first_s
        if self.covers(duration_s):
            return AudioRead(read_s=total_s, total_s=total_s)
        read_s = sum(max(0.0, min(at_s + self.length_s, end_s) - max(at_s, first_s)) for at_s in starts_s)
        return AudioRead(read_s=read_s, total_s=total_s)


def unread_audio_notes(
    start: StartOfAudio, parts: Iterable[ClipIndex], *, files: ShardFiles, info: DatasetInfo
) -> list[str]:
    """Return a note that counts the stored clips of which less than half of the audio is read, if there are any.

    A clip counts once, also if it is in several ``parts``. Only the shards have the length of each clip, so a process
    reads their tables of clips, but each only once.
    """
    rows_by_shard = defaultdict[str, set[int]](set)
    for part in parts:
        with_audio = part.take(part.present[start.modality])
        for shard, row in zip(with_audio.shards, with_audio.rows.tolist(), strict=True):
            rows_by_shard[shard].add(row)
    checksum = info.index or files.modality_checksums(info, [start.modality]).get(start.modality)
    masks = _scanned_shards(start, files.data, checksum) if checksum else {}
    new = [shard for shard in rows_by_shard if shard not in masks]
    reader = ClipReader(files, info, (start.modality,))
    masks.update(zip(new, files.map(partial(_scan_shard, start, reader), new), strict=True))
    unread = sum(int(masks[shard][list(rows)].sum()) for shard, rows in rows_by_shard.items())
    if not unread:
        return []
    longer = "--input.mel-frames for a new run"
    if start.excerpts_s < math.inf:  # Either flag alone leaves the limit of the other.
        longer = "both --waveform.max-duration-s and --input.mel-frames for a new dataset and run"
    return [
        f"In {unread} of {sum(map(len, rows_by_shard.values()))} clips with audio, the model reads less than half of "
        f"it, because {start.cause}; cut the clips into shorter ones, or, if the encoder takes longer audio, raise "
        f"{longer}."
    ]


@lru_cache(maxsize=8)
def _scanned_shards(start: StartOfAudio, data: str, checksum: str) -> dict[str, np.ndarray]:
    """Return the results of `_scan_shard` so far, to which the caller adds. ``checksum`` changes with the audio."""
    return {}


def _scan_shard(start: StartOfAudio, reader: ClipReader, shard: str) -> np.ndarray:
    """Return the mask of the clips of a shard of which less than half of the audio is read."""
    clips = reader.files.read_table(shard, CLIPS_FILE)
    has_audio = clips["has_audio"].to_pylist()
    is_unread = np.zeros(len(clips), dtype=bool)
    for row, duration_s in enumerate(clips["duration_s"].to_pylist()):
        if not has_audio[row] or start.covers(duration_s):  # So the features of short clips are not opened.
            continue
        if span_s := reader.audio_span_s(shard, row, start.modality):
            is_unread[row] = start.measure(span_s, duration_s=duration_s).is_less_than_half
    return is_unread
