"""Measures brightness, motion, loudness and source frame rate on a random sample of the clips of a split.

Only one frame and a few flow fields of each clip are decoded, so this takes seconds even for a million clips. It is
enough to see whether two splits differ.
"""

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np
from jaxtyping import Float, Float32, UInt8

from gblend.data.clip_index import ClipIndex
from gblend.data.image_reader import ImageReader
from gblend.data.inputs import flow_to_pixels
from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip import StoredClip
from gblend.inspection.repeated_frames import Fields, repeated_fraction
from gblend.schemas import FeatureSpec

MAX_CLIPS = 256
"""Maximum number of clips to measure in each split."""

MAX_SHARDS = 32
"""Maximum number of shards of each split that these clips come from."""

CLIPPED = 0.98
"""Flow from this fraction of its bound on counts as clipped, because JPEG moves levels by one or two."""

MAX_FIELDS = 30
"""Maximum number of consecutive flow fields of a clip in which to look for repeated frames."""

COARSE_SIDE_PX = 32
"""Of these fields, only about this many pixels along the short side are used."""

NOISE_LEVELS = 2
"""Flow within this many levels of zero counts as none: zero lies between two levels, and JPEG moves them."""

QUANTITIES = {
    "brightness": "mean level of the middle frame, 0 to 255",
    "motion_px": "mean displacement in the middle flow field, in stored pixels",
    "clipped_flow": "percent of the pixels of that field that reach --flow.bound-px",
    "loudness": "mean log-mel of the recorded audio, natural logarithm",
    "source_fps": "source frames per second by their time stamps, at most the stored rate",
}
"""Measured quantities and their descriptions."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MediaStatistics:
    """Measurements on the sample of one split."""

    clips: int
    values: dict[str, Float[np.ndarray, " clips"]]
    """Per quantity of `QUANTITIES`, the values of all clips that have it. Quantities without a clip are missing."""
    sizes: dict[str, int]
    """Number of clips per frame size in pixels, such as ``48x36`` (height x width), the most frequent size first."""
    repeated_fractions: tuple[float, ...]
    """For each clip with consecutive flow fields, which fraction of them is empty because frames repeat."""


def measure_media(reader: ClipReader, index: ClipIndex) -> MediaStatistics:
    """Measure a random sample of the clips in ``index``, which come from one split. Damaged files are left out."""
    rng = np.random.default_rng(0)
    shards = sorted(index.shards.counts())
    chosen_shards = {shards[position] for position in rng.permutation(len(shards))[:MAX_SHARDS]}
    candidates = np.flatnonzero(index.shards.is_in(chosen_shards))
    sample = index.take(np.sort(rng.permutation(candidates)[:MAX_CLIPS]))
    info = reader.info
    values: dict[str, list[float]] = {name: [] for name in QUANTITIES}
    sizes = Counter[str]()
    repeated_fractions = []
    for shard, row in zip(sample.shards, sample.rows.tolist(), strict=True):
        rows = reader.read_intact_rows(shard, row)
        clip = reader.clip_of(shard, rows)
        if clip.rgb is not None:
            values["brightness"].append(float(decode_frame(clip, len(clip.rgb) // 2, info.features).mean()))
        if clip.flow is not None:
            flow_px = decode_flow(clip, len(clip.flow) // 2, info.features)
            values["motion_px"].append(float(np.linalg.norm(flow_px, axis=-1).mean()))
            is_clipped = np.abs(flow_px).max(axis=-1) >= CLIPPED * info.features.flow.bound_px
            values["clipped_flow"].append(100 * float(is_clipped.mean()))
            # Earlier formats have empty fields for any slow source, also without repeats.
            if info.features.flow.pairs is None and info.features.rules.has_steady_flow:
                noise_px = NOISE_LEVELS * 2 * info.features.flow.bound_px / 255
                fields_px = decode_middle_fields(clip, info.features)
                repeated_fractions.append(repeated_fraction(fields_px, noise_px=noise_px))
        if clip.logmel is not None:
            values["loudness"].append(float(recorded_logmel(clip, info.features).mean()))
        if clip.height:
            sizes[f"{clip.height}x{clip.width}"] += 1
        if "rgb" in rows and (times_s := rows["rgb"]["pts_s"][0].as_py()):
            # If the video has a lower frame rate than the dataset, several stored frames show the same source frame.
            values["source_fps"].append(info.features.rgb.fps * len(set(times_s)) / len(times_s))
    return MediaStatistics(
        clips=len(sample),
        values={name: np.array(numbers) for name, numbers in values.items() if numbers},
        sizes=dict(sorted(sizes.items(), key=lambda item: (-item[1], item[0]))),
        repeated_fractions=tuple(repeated_fractions),
    )


def summary_statistics(values: Float[np.ndarray, " clips"]) -> Mapping[str, float]:
    """Summarise how values are distributed.

    >>> dict(summary_statistics(np.array([1.0, 2.0, 3.0])))
    {'min': 1.0, 'median': 2.0, 'mean': 2.0, 'max': 3.0}
    """
    return {
        "min": float(values.min()),
        "median": float(np.median(values)),
        "mean": float(values.mean()),
        "max": float(values.max()),
    }


def decode_frame(clip: StoredClip, position: int, spec: FeatureSpec) -> UInt8[np.ndarray, "height width 3"]:
    """Decode one frame. The clip must have frames."""
    return ImageReader(clip, "rgb", spec)[position]


def decode_flow(clip: StoredClip, position: int, spec: FeatureSpec) -> Float32[np.ndarray, "height width 2"]:
    """Decode one flow field: horizontal and vertical displacements in pixels of the stored frame.

    The clip must have optical flow.
    """
    levels = ImageReader(clip, "flow", spec)[position]
    bound_px = float(np.float32(spec.flow.bound_px))
    return flow_to_pixels(np.moveaxis(levels, 0, -1).astype(np.float32), bound_px)


def decode_middle_fields(clip: StoredClip, spec: FeatureSpec) -> Fields:
    """Decode `MAX_FIELDS` consecutive flow fields at a low resolution."""
    reader = ImageReader(clip, "flow", spec)
    first = max(0, (len(reader) - MAX_FIELDS) // 2)
    step = max(1, min(spec.flow.stored_size(clip.height, clip.width)) // COARSE_SIDE_PX)
    images = (np.asarray(reader.decode(at)) for at in range(len(reader))[first : first + MAX_FIELDS])
    levels = np.stack([image[:, ::step, ::step] for image in images], dtype=np.float32)
    return flow_to_pixels(np.moveaxis(levels, 1, -1), spec.flow.bound_px)


def recorded_logmel(clip: StoredClip, spec: FeatureSpec) -> Float32[np.ndarray, "frames mels"]:
    """Return the log-mel without the padding before and after the recorded audio, but at least one frame.

    The clip must have audio.
    """
    assert clip.logmel is not None
    first = min(int(clip.audio_start_s / spec.logmel.hop_s), len(clip.logmel) - 1)
    last = max(first + 1, math.ceil(clip.audio_end_s / spec.logmel.hop_s))
    return clip.logmel[first:last].astype(np.float32)


def middle_positions(length: int, count: int) -> list[int]:
    """Divide a clip into equal parts and return the position in the middle of each. Short clips have fewer parts.

    >>> middle_positions(9, 3), middle_positions(2, 3)
    ([1, 4, 7], [0, 1])
    """
    parts = min(length, count)
    return [int((part + 0.5) * length / parts) for part in range(parts)]
