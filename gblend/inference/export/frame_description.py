"""How a dataset takes its frames from a video, in enough detail for a program without gblend.

The steps follow `gblend.pipelines.decoding.frame_sampler` and `gblend.schemas.bursts`.
"""

from gblend.pipelines.decoding.pair_sampler import SAMPLE_RATE_HZ
from gblend.pipelines.decoding.stored_shape import TOLERANCE_S
from gblend.schemas import FeatureSpec, bursts
from gblend.schemas.bursts import FRAME_INTERVAL_S
from gblend.storage.h264 import NOMINAL_FPS, x264_parameters

STATED_LENGTH = (
    "Here, d is the length that the file's header states for the track, unless the decoded length differs from it by "
    "more than 0.1 s and 2 %."
)
"""The length over which `gblend.pipelines.decoding.clip_builder.ClipBuilder` spreads bursts and excerpts."""


def stored_frame_steps(features: FeatureSpec) -> list[str]:
    """Describe the frames that a dataset stores. Every step changes their pixels enough to move a probability."""
    rgb = features.rgb
    compression = {
        "raw": [],
        "jpeg": [f"Compress each as a JPEG of quality {rgb.jpeg_quality} with 4:2:0 chroma (libjpeg), and decode it."],
        "h264": [_h264_step(features)],
    }
    return [*sampling_steps(features), *compression[rgb.codec]]


def _h264_step(features: FeatureSpec) -> str:
    """Describe `gblend.storage.h264`."""
    return (
        f"Compress them with x264 at CRF {features.rgb.h264_crf} in yuv420p, and decode them. Use one thread, "
        f"{NOMINAL_FPS} frames/s, the preset {features.h264['preset']}, and the x264-params "
        f"{x264_parameters(features.h264)}. Convert the colors both ways with OpenCV's cvtColor for I420. Repeat the "
        "last row or column of an odd side before, and drop it afterwards."
    )


def sampling_steps(features: FeatureSpec) -> list[str]:
    """Describe these frames before their compression, which are those that flow is computed from."""
    rgb = features.rgb
    times = f"i / {rgb.fps:.10g} s, for i = 0, 1, ... before the end of the video"
    rounding = (
        f" A frame that comes up to {TOLERANCE_S:g} s late counts as on screen. None is taken from {TOLERANCE_S:g} s "
        "before the end of the video's last frame on."
    )
    if rgb.max_frames:
        times = "1 ms after the start of the bursts floor((2 i + 1) b / 2 f), for i from 0 to f - 1"
        rounding = ""
    colors = " HD video that names no color space is BT.709." if features.rules.corrects_display else ""
    curve = features.rules.tone_mapping
    roll_off = "scale each pixel so that max(R, G, B) follows the EETF of BT.2390 from 0-10000 to 0-203 nits, "
    hdr = (
        "HLG and PQ are scaled to rgb48 instead. Convert those to display light (BT.2100; HLG at 1000 nits) in units "
        f"of 203 nits and to the primaries of BT.709, {roll_off * (curve == 'bt2390')}divide each pixel by "
        "max(1, R, G, B), and apply the power 1 / 2.4."
    )
    return [
        *burst_steps(features),
        f"Take the upright frames that are on screen at {times}; an image is one frame.{rounding} Times count from the "
        f"start_time of the file in FFmpeg, and the first frame is on screen from 0 on.{colors}",
        f"Scale them to {stored_size(features)}. Use FFmpeg's scaler with area interpolation, from the decoded frame "
        "to bgr24 in one pass, and then order the channels as RGB.",
        *[hdr] * (curve != "none"),
    ]


def burst_steps(features: FeatureSpec) -> list[str]:
    """Describe `gblend.schemas.bursts.plan_bursts`."""
    if not (rgb := features.rgb).max_frames:
        return []
    return [
        "For embeddings, each window of a long file (below) has its own bursts. A file or such a window of d seconds "
        f"has u = max(1, floor(10 d + 0.25)) tenths, and f = min({rgb.max_frames}, ceil({rgb.fps:.10g} u / 10), "
        f"max({bursts.MIN_FRAMES}, floor(u / {10 * FRAME_INTERVAL_S:g}))) frames"
        f"{f', but at least {rgb.min_frames}' if rgb.min_frames else ''}. It has b = max(f, "
        f"min({bursts.SHORT_BURSTS}, f floor({10 * bursts.SHORT_S:g} / u + 0.5))) bursts. Limit f and b to "
        f"v = max(1, u - 1). Burst i starts at floor((2 i + 1) v / 2 b) / 10 s. {STATED_LENGTH}",
        f"If g = u / 10 b exceeds {bursts.REACH_S} s, the bursts of an MP4 or Matroska file may move by up to "
        f"min(g / 2, max({bursts.REACH_S}, g / 4)), but stay {bursts.BURST_S} s after the previous one and before the "
        "end. Within that range, take the last key frame up to the start, and the last one of all, and move to the "
        f"nearer. Subtract 1 ms from each start, and round up to a multiple of 1 / {SAMPLE_RATE_HZ:g} s.",
    ]


def stored_size(features: FeatureSpec) -> str:
    """Describe the size of a stored frame."""
    rgb = features.rgb
    if rgb.fixed_size_px:
        return f"a height of {rgb.fixed_size_px[0]} px and a width of {rgb.fixed_size_px[1]} px"
    return f"a short side of {rgb.short_side_px} px, with square pixels and the longer side rounded to an even number"
