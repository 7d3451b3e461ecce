"""The lengths of a dataset's clips, and the note on clips that are much shorter than a run's window."""

import math
import statistics
from collections.abc import Collection

from gblend.config import InputConfig
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.layout import CLIPS_FILE
from gblend.storage.dataset_files import read_dataset_info, read_shard_table
from gblend.storage.files import Store
from gblend.storage.rows_in_use import rows_in_use

MIN_FILLED_FRACTION = 2 / 3
"""A clip that fills less of the window is much shorter than it."""

SHARDS_FOR_MEDIAN = 16


def sample_lengths_s(data: str, info: DatasetInfo, *, max_shards: int) -> list[float]:
    """Return the lengths of the manifest's clips in shards that are spread evenly over a dataset."""
    used = rows_in_use(data, info)
    shards = [shard.name for shard in info.shards if shard.name in used]
    chosen = shards[:: math.ceil(len(shards) / max_shards)]
    tables = (read_shard_table(Store(data), shard, CLIPS_FILE).take(used[shard].rows) for shard in chosen)
    return [length_s for table in tables for length_s in table["duration_s"].to_pylist()]


def short_clip_notes(data: str, config: InputConfig, modalities: Collection[str]) -> list[str]:
    """Return `padding_notes` for the clips of a dataset."""
    if set(modalities).isdisjoint(STORED_MODALITIES):
        return []
    info = read_dataset_info(data)
    clip_s = statistics.median_high(sample_lengths_s(data, info, max_shards=SHARDS_FOR_MEDIAN))
    return padding_notes(clip_s, config, info.features, modalities)


def padding_notes(clip_s: float, config: InputConfig, spec: FeatureSpec, modalities: Collection[str]) -> list[str]:
    """Name the flags of a shorter window, if clips of this length leave much of it to padding.

    >>> padding_notes(0.48, InputConfig(frames=8, frame_step=2), FeatureSpec(), ["rgb"])
    ['Most clips last at most 0.48 s, so much of the window of 1.07 s is padding; try --input.frame-step 1.']
    """
    has_audio = not {"logmel", "waveform"}.isdisjoint(modalities)
    has_video = not {"rgb", "flow"}.isdisjoint(modalities) and config.frame_sampling == "consecutive"
    clip_frames = max(1, round(clip_s * spec.rgb.fps))
    windows_s: dict[str, float] = {}
    # One frame is never padded, and a dataset with ``min_frames`` stores short clips at a higher rate.
    pads_video = has_video and config.frames > 1 and not spec.rgb.min_frames
    if pads_video or (has_audio and config.mel_alignment == "stretch"):
        step = max(1, clip_frames // config.frames)
        flags = [f"--input.frame-step {step}"] if step < config.frame_step else []
        if clip_frames < MIN_FILLED_FRACTION * config.frames:
            flags.append(f"--input.frames {clip_frames}")
        windows_s[" ".join(flags)] = config.frames * config.frame_step / spec.rgb.fps
    if has_audio and config.mel_alignment == "exact":
        mel_frames = max(1, round(clip_s / spec.logmel.hop_s))
        windows_s[f"--input.mel-frames {mel_frames}"] = config.mel_frames * spec.logmel.hop_s
    return [
        f"Most clips last at most {clip_s:.2f} s, so much of the window of {window_s:.2f} s is padding; try {remedy}."
        for remedy, window_s in windows_s.items()
        if remedy and clip_s < MIN_FILLED_FRACTION * window_s
    ]
