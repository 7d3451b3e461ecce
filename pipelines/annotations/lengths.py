"""Compare the lengths of videos with their annotated lengths.

A video that was joined at another frame rate, or a folder of frames with a wrong frame rate, decodes without a fault
and shows other moments than were annotated. Only its length reveals the mismatch. So it is with whole videos that
are taken for the clips in them. A manifest measures a sample of local files, and preprocessing compares every clip.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.annotations.columns import pc, to_array, to_mask
from gblend.pipelines.annotations.table import Annotations

TOLERANCE_S, TOLERANCE = 1.0, 0.005
"""Absolute and relative tolerance; a mismatch exceeds both.
Annotations round, and 60 frames/s often are 59.94."""

MAX_VIDEOS, MAX_CLIPS = 1000, 100
"""Most files that are opened, evenly sampled: for whole videos, and for clips that were all cut by one program."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SourceLengths:
    """How long the sources below a root are."""

    frame_counts: Mapping[str, int] = field(default_factory=dict)
    """As `FrameFolders.lengths`."""
    measure_s: Callable[[str], float | None] | None = None
    """Returns the length that a file states. None: files are not opened."""


def file_lengths_s(annotations: Annotations, rows: np.ndarray) -> np.ndarray:
    """Return the annotated length of those ``rows`` that are whole files, and NaN for the others."""
    table = annotations.table
    is_whole_file = to_mask(pc.and_(pc.is_null(table["start_s"]), pc.is_null(table["end_s"])))
    return np.where(is_whole_file, to_array(table["length_s"]).to_numpy(zero_copy_only=False), np.nan)[rows]


def differ_in_length(found_s: np.ndarray, stated_s: np.ndarray, *, are_clips: bool) -> np.ndarray:
    """Return a mask of the files whose length is not the annotated one. NaN is an unknown length.

    Some clips end early, with the video that they were cut from. So shorter clips count only if most clips differ.

    >>> differ_in_length(np.array([10.4, 6.0, 60.0, 10.0]), np.full(4, 10.0), are_clips=True).tolist()
    [False, False, True, False]
    """
    differs = np.abs(found_s - stated_s) > np.maximum(TOLERANCE_S, TOLERANCE * stated_s)
    compared = np.count_nonzero(~np.isnan(found_s - stated_s))
    if are_clips and 2 * np.count_nonzero(differs) <= compared:
        differs &= found_s > stated_s
    return differs


def typical_difference(found_s: np.ndarray, stated_s: np.ndarray, differs: np.ndarray) -> int:
    """Return the position of the first file that is too long, or too short if most of the differing files are.

    >>> typical_difference(np.array([6.0, 60.0, 90.0]), np.full(3, 10.0), np.full(3, True))
    1
    """
    longer, shorter = np.flatnonzero(differs & (found_s > stated_s)), np.flatnonzero(differs & (found_s < stated_s))
    return int(max(longer, shorter, key=len)[0])


def length_notes(annotations: Annotations, rows: np.ndarray, uri: Any, rates: Any, lengths: SourceLengths) -> list[str]:
    """Return a note if the sources of ``rows`` differ from their annotated length."""
    table = annotations.table
    are_videos = "video_s" in table.column_names
    if are_videos:
        stated_s = to_array(table["video_s"]).take(rows).to_numpy(zero_copy_only=False)
        is_stated = ~np.isnan(stated_s) & (pc.index_in(uri, uri).to_numpy() == np.arange(len(uri)))  # Each video once.
    else:
        stated_s = file_lengths_s(annotations, rows)
        is_stated = ~np.isnan(stated_s)
    is_folder = to_mask(pc.is_valid(rates))
    folders, files = np.flatnonzero(is_stated & is_folder), np.flatnonzero(is_stated & ~is_folder)
    counts = [lengths.frame_counts.get(path, math.nan) for path in uri.take(pa.array(folders)).to_pylist()]
    found_s = np.full(len(rows), np.nan)
    found_s[folders] = np.array(counts, float) / rates.to_numpy(zero_copy_only=False)[folders]
    if lengths.measure_s is not None and len(files):
        for at in files[:: math.ceil(len(files) / (MAX_VIDEOS if are_videos else MAX_CLIPS))].tolist():
            found_s[at] = lengths.measure_s(uri[at].as_py()) or np.nan
    compared = np.count_nonzero(~np.isnan(found_s))
    differs = differ_in_length(found_s, stated_s, are_clips=not are_videos)
    if not differs.any():
        return []
    at = typical_difference(found_s, stated_s, differs)
    cause = (
        f"is {rates[at].as_py():g} its frame rate, and are all its frames there?"
        if is_folder[at]
        else "if it was joined from frames, give their folder instead"
    )
    effect = "their clips may show other moments than were annotated"
    if not are_videos and found_s[at] > stated_s[at]:
        cause = f"if the files are whole videos, add --files sources; {cause}"
    return [
        f"{np.count_nonzero(differs)} of {compared} measured videos have another length than annotated, so {effect}: "
        f"{uri[at]} lasts {found_s[at]:.1f} s, not {stated_s[at]:.1f} s; {cause}"
    ]
