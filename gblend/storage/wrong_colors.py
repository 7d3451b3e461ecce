"""Finds the clips that release 0.7.0 stored with wrong colors. `gblend.pipelines.shards.color_repair` repairs them.

That release passed frames to x264 through ``VideoFrame.from_numpy_buffer``, which in PyAV 18 rounds the height down to
a multiple of 4. At any other height, the last two rows of luma were read as the first four rows of the U plane, the
last rows of U as the first of V, and all colors moved down by 8 to 10 pixels.

Later releases list the rows of such clips in ``done.json`` of every H.264 shard, and count them in ``dataset.json``.
Without that list, a shard of format 10 is from 0.7.0. A shard of an older format may be, because 0.7.0 kept the format
of a dataset that it extended. Nothing in its documents names the release, so its frames decide.
"""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa
from jaxtyping import UInt8

from gblend.schemas.features import FeatureSpec
from gblend.schemas.layout import DatasetInfo, ShardDone, feature_file
from gblend.storage.range_file import RangeFile
from gblend.storage.shard_files import ClipFile, ShardFiles

RGB_FILE = feature_file("rgb")

WRONG_COLORS_KEY = "rgb.wrong_colors"
"""Key in `ShardDone.specs`, which earlier releases keep when they add a modality. No modality has a dot in its name."""

OF_WRONG_COLORS_KEY = "before_color_repair"
"""Key in the spec of an embedded modality whose shard was repaired after the embedding."""

FIRST_FORMAT = 10
"""The format that 0.7.0 introduced."""

EXAMINED_CLIPS = 8
"""Clips of a shard of an older format whose first frame is examined. One job wrote all frames of a shard."""

MIN_EVIDENCE = 2.0
"""Least `misplaced_planes_evidence` of a shard with wrong colors, in levels. Rounding and compression stay below it."""


def has_h264(features: FeatureSpec) -> bool:
    """Whether frames are stored as H.264."""
    return "rgb" in features.modalities and features.rgb.codec == "h264"


def needs_examination(info: DatasetInfo) -> bool:
    """Whether 0.7.0 may have been the last to write a dataset with H.264. It always wrote an index."""
    return has_h264(info.features) and bool(info.index) and info.wrong_color_clips is None


def is_affected_height(height_px: int) -> bool:
    """Whether 0.7.0 stored frames of this height wrongly. An odd height is padded by one row.

    >>> [height_px for height_px in range(339, 345) if is_affected_height(height_px)]
    [341, 342]
    """
    return (height_px + height_px % 2) % 4 != 0


def listed_rows(done: ShardDone) -> list[int] | None:
    """Return the rows with wrong colors that ``done.json`` lists; None if the shard is from an earlier release."""
    return done.specs.get(WRONG_COLORS_KEY, {}).get("rows")


def with_old_embeddings(done: ShardDone) -> ShardDone:
    """Return ``done.json`` with the mark that its embeddings are older than the repair of the colors."""
    specs = {
        name: {**spec, OF_WRONG_COLORS_KEY: True} if "source" in spec else spec for name, spec in done.specs.items()
    }
    return replace(done, specs=specs)


def find_wrong_rows(data: str, shard: str, done: ShardDone) -> list[int]:
    """Return the rows of a shard's clips with wrong colors."""
    if (listed := listed_rows(done)) is not None:
        return listed
    if "h264" not in done.specs.get("rgb", {}):
        return []
    files = ShardFiles.by_checked_ranges(data)
    file = files.open_clips(shard, RGB_FILE)
    heights = (file.read_all() if isinstance(file, pa.RecordBatchFileReader) else file.entries)["height"].to_pylist()
    rows = [row for row, height_px in enumerate(heights) if height_px is not None and is_affected_height(height_px)]
    if not rows or done.sampling["format_version"] >= FIRST_FORMAT:
        return rows
    return rows if _have_misplaced_planes(file, rows[:EXAMINED_CLIPS]) else []


def _have_misplaced_planes(file: ClipFile, rows: Sequence[int]) -> bool:
    from gblend.storage.h264 import H264Decoder  # Readers of other datasets need not load FFmpeg.

    evidence = []
    for row in rows:
        if isinstance(file, RangeFile):
            (packet,) = file.read_images(row, range(1))
        else:
            packet = file.get_batch(row)["frames"][0].values[0].as_buffer()
        if (frame := H264Decoder([packet]).planes(0)) is not None:  # The loader reports a damaged frame.
            evidence.append(misplaced_planes_evidence(*frame.arrays()))
    return bool(evidence) and float(np.mean(evidence)) > MIN_EVIDENCE


def misplaced_planes_evidence(
    y: UInt8[np.ndarray, "height width"], u: UInt8[np.ndarray, "rows columns"], v: UInt8[np.ndarray, "rows columns"]
) -> float:
    """Return how much closer the first rows of U and V are to the end of the plane before than to their own next rows.

    The result is in levels. It is near zero for a frame that is mid-gray at the top and at the bottom, which does not
    show whether its planes are misplaced.
    """
    u_top, v_top = u[:4].mean(axis=0), v[:4].mean(axis=0)
    y_bottom = y[-2:].reshape(4, -1).mean(axis=0)
    if_misplaced = np.abs(u_top - y_bottom).mean() + np.abs(v_top - u[-1]).mean()
    if_intact = np.abs(u_top - u[5]).mean() + np.abs(v_top - v[6]).mean()
    return float(if_intact - if_misplaced)
