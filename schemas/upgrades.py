"""How to interpret the formats, scores and checksums of former releases."""

from dataclasses import dataclass
from functools import cache
from hashlib import sha256
from typing import Any, Literal

UNKNOWN = ("", sha256().hexdigest())
"""Checksums that earlier versions wrote for functions and for models without weights, whatever their code."""

FORMER_H264 = {"key_frame_interval": 16, "preset": "veryfast", "pixel_format": "yuv420p", "matrix": "bt601"}
"""Parameters of the codec ``h264`` up to format 9."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FormatRules:
    """The behavior in which formats differ. Whatever is added to a dataset is decoded in its format."""

    repairs_times: bool
    """Otherwise, time stamps are FFmpeg's, also in joined and edited files."""
    chooses_tracks: bool
    """Otherwise, the first track of each kind is read, and a single frame is a video instead of a cover."""
    corrects_display: bool
    """Otherwise, mirrored videos stay mirrored, and HD video without a color tag is converted with the matrix of SD."""
    always_stores_annotations: bool
    checks_frame_order: bool
    """Whether the time stamps of a copied or cut video are checked against the order of its frames."""
    follows_pixel_aspect: bool
    """Whether the pixel aspect ratio may change within a video, as in television."""
    has_still_gifs: bool
    """Otherwise, every GIF is a video."""
    is_kept_by_redo: bool
    """Otherwise, ``--on-change redo`` decodes all clips again, in today's format."""
    tone_mapping: Literal["none", "clip", "bt2390"]
    """How HDR video becomes SDR (`gblend.pipelines.decoding.hdr`)."""
    converts_hdr_images: bool
    expands_narrow_range: bool
    """Otherwise, every PNG is read as if it had the full range."""
    has_fast_h264: bool
    """Otherwise, H.264 is encoded with `FORMER_H264`."""
    has_fine_flow: bool
    """Otherwise, the preset ``auto`` of flow means ``fast``."""
    has_steady_flow: bool
    """Otherwise, flow is the displacement between stored frames, whatever the time between their source frames."""
    pads_with_still_flow: bool
    """Otherwise, a window that is longer than its clip repeats the last flow field."""
    averages_mel: bool
    """Otherwise, a log-mel window that is shortened by a large factor skips frames instead of averaging them."""


@cache  # Every window asks.
def format_rules(version: int) -> FormatRules:
    """Return the rules of a format. Format 3 is that of release 0.1.0."""
    return FormatRules(
        repairs_times=version >= 4,
        chooses_tracks=version >= 4,
        corrects_display=version >= 4,
        always_stores_annotations=version >= 4,
        checks_frame_order=version >= 5,
        follows_pixel_aspect=version >= 5,
        has_still_gifs=version >= 5,
        is_kept_by_redo=version >= 5,
        tone_mapping="bt2390" if version >= 9 else "clip" if version == 8 else "none",
        converts_hdr_images=version >= 9,
        expands_narrow_range=version >= 10,
        has_fast_h264=version >= 10,
        has_fine_flow=version >= 10,
        has_steady_flow=version >= 10,
        pads_with_still_flow=version >= 10,
        averages_mel=version >= 10,
    )


def upgrade_score(stored: dict[str, Any]) -> dict[str, Any]:
    """Give ``metrics`` to a score that has only ``accuracy``."""
    return {"metrics": {"accuracy": stored.get("accuracy")}, **stored}


def is_same_model(one: tuple[str, ...], other: tuple[str, ...]) -> bool:
    """Whether two models, each given as its name and its checksums, are the same. Weights may lie in another folder.

    >>> is_same_model(("timm:/a", "5f"), ("timm:/b", "5f")), is_same_model(("my:encode", "5f"), ("my:encode", "07"))
    (True, False)
    >>> is_same_model(("my:encode", ""), ("my:encode", "07"))
    True
    """
    if one[1] in UNKNOWN or other[1] in UNKNOWN:
        return one[0] == other[0]
    return not {*one[1:]}.isdisjoint(other[1:])
