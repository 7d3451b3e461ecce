"""What the format of a dataset means for decoding. Whatever is added to a dataset is decoded in its format."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, kw_only=True, slots=True)
class FormatRules:
    """The behavior in which formats differ."""

    repairs_times: bool
    """Otherwise, time stamps are FFmpeg's, also in joined and edited files."""
    chooses_tracks: bool
    """Otherwise, the first track of each kind is read, and a single frame is a video instead of a cover."""
    corrects_display: bool
    """Otherwise, mirrored videos stay so, and HD without a flag has the colors of SD."""
    always_stores_annotations: bool
    checks_frame_order: bool
    """Whether the time stamps of a copied or cut video are checked against the order of its frames."""
    follows_pixel_aspect: bool
    """Whether it may change within a video, as in television."""
    has_still_gifs: bool
    """Otherwise, every GIF is a video."""
    is_kept_by_redo: bool
    """Otherwise, ``--on-change redo`` decodes all clips again, in today's format."""
    tone_mapping: Literal["none", "clip", "bt2390"]
    """How HDR video becomes SDR (`gblend.pipelines.decoding.hdr`)."""
    converts_hdr_images: bool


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
    )
