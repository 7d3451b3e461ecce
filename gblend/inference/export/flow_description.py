"""How a dataset computes optical flow from its frames, in enough detail for a program without gblend.

The steps follow `gblend.pipelines.features.flow_timing` and `gblend.pipelines.features.flow`.
"""

import logging

from gblend.inference.export.frame_description import burst_steps, stored_size
from gblend.pipelines.decoding.pair_sampler import HELD_S, SAMPLE_RATE_HZ, SAMPLES
from gblend.pipelines.features.flow import MAX_ENLARGEMENT
from gblend.pipelines.features.flow_timing import MIN_INTERVAL, SAME_INTERVAL, frames_ahead
from gblend.schemas import FeatureSpec, bursts
from gblend.schemas.flow import PAIR_RATE_HZ, FlowSpec

logger = logging.getLogger(__name__)

RESIZING = "OpenCV's INTER_AREA if that shrinks the short side, and INTER_LINEAR otherwise"


def why_undescribed(features: FeatureSpec) -> str:
    """Return why `field_steps` do not apply to the flow of a dataset; empty if they do.

    >>> why_undescribed(FeatureSpec()), why_undescribed(FeatureSpec(flow=FlowSpec(algorithm="tvl1")))
    ('', 'its algorithm is tvl1')
    """
    if features.flow.algorithm != "dis":
        return f"its algorithm is {features.flow.algorithm}"
    return "" if features.rules.has_steady_flow else f"its dataset has format {features.format_version}"


def warn_of_missing_flow(flow: str, reason: str) -> None:
    """Log that the metadata lack the steps to some flow. ``reason`` is that of `why_undescribed`."""
    logger.warning(
        f"warning: the metadata lack the steps from a video to {flow}, because {reason}; compute it with gblend, or "
        "train on a new dataset with --flow.algorithm dis"
    )


def field_steps(features: FeatureSpec) -> list[str]:
    """Return the steps from the uncompressed frames of a clip to the levels of its fields, in the size of a frame."""
    flow = features.flow
    field_s = flow.stride / features.rgb.fps
    return [
        "Convert the n frames to gray with OpenCV's cvtColor, without compressing them. Let t(a) be the presentation "
        "time of the video's frame that frame a shows.",
        f"There are f = n - {flow.stride} flow fields; a file with none lacks flow. Field a is the motion in "
        f"T = {field_s:.10g} s. It pairs frame a with the first frame b from a + {flow.stride} to "
        f"a + {frames_ahead(features)} for which the interval d = t(b) - t(a) is at least {MIN_INTERVAL:g} T. Its "
        f"factor is T / d, or 1 if that differs from 1 by less than {SAME_INTERVAL:g}. If there is no such frame, or d "
        f"exceeds T + {HELD_S:g} s, then b = a + {flow.stride}, and the factor is 1.",
        *_dis_steps(flow),
        "Multiply the flow by its factor. Also multiply the horizontal component by the width of a frame over that of "
        "the flow, and the vertical one by the ratio of their heights.",
        f"Divide both sides of a frame by {flow.downscale}, round up, and resize the flow to that, with {RESIZING}.",
        f"{_level_step(flow)}.",
    ]


def _dis_steps(flow: FlowSpec) -> list[str]:
    solve = f"Compute the flow from frame a to frame b by OpenCV's DISOpticalFlow with {flow.parameters}."
    if flow.working_side_px:
        return [
            f"Scale the gray frames by min({MAX_ENLARGEMENT}, {flow.working_side_px} / their short side), with rounded "
            f"sides and {RESIZING}.",
            solve,
        ]
    scale = 2 ** flow.parameters["finest_scale"]
    return [
        solve,
        "That holds for field 0, and for all fields if the frames are so small that OpenCV lowers its finest_scale. "
        f"For the others, repeat the last row and column of both frames up to a multiple of s = {scale}, shrink them "
        "by s (INTER_AREA), and compute the flow with finest_scale 0. Multiply it by s, enlarge it by s "
        "(INTER_LINEAR), and drop the added rows and columns. gblend refines several small pairs as one image, so its "
        "flow may differ from this by some hundredths of a pixel on average.",
    ]


def _level_step(flow: FlowSpec) -> str:
    """Describe how displacements are stored and read again, without the full stop."""
    jpeg = f", compress it as a JPEG of quality {flow.jpeg_quality}, and decode it" if flow.codec == "jpeg" else ""
    return (
        f"Round {-flow.bound_px:g} to {flow.bound_px:g} px to the levels 0 to 255, in a gray image with the horizontal "
        f"component above the vertical one{jpeg}. Enlarge each component to the size of a stored frame (OpenCV's "
        "INTER_LINEAR, in uint8)"
    )


def pair_steps(features: FeatureSpec, clip_s: float) -> list[str]:
    """Describe the flow of `gblend.pipelines.decoding.pair_sampler`."""
    flow, rate = features.flow, f"{PAIR_RATE_HZ:g}"
    starts = f"Pair i = 0, 1, ... begins at i / {rate} s."
    thinning = (
        f" While more than {flow.pairs} pairs have all sampling times before {clip_s:.10g} s, keep every second pair "
        f"of the file, from the first on. A window has the pairs that begin in it, more than {1 / PAIR_RATE_HZ:g} s "
        "before its end."
    )
    if features.rgb.max_frames:
        count = (
            f"There are p = min(b, {flow.pairs}) pairs, but at most {bursts.LONG_PAIRS} beyond {bursts.SHORT_S:g} s."
        )
        starts, thinning = f"{count} Pair i begins with burst floor((2 i + 1) b / 2 p).", ""
    return [
        *burst_steps(features),
        f"An image, or a still video of up to {1 / features.rgb.fps:.10g} s, lacks this modality. {starts} "
        f"Its samples are the upright frames on screen j / {SAMPLE_RATE_HZ:g} s + 1 ms later, "
        f"for j from 0 to {2 * SAMPLES - 1}. If these are fewer than three different "
        "frames, its samples are the first and the next other one, or twice the last frame of the video if that lasts "
        f"more than {HELD_S:g} s. Drop pairs for which the video ends too early; if none is left, pair the first "
        f"frame with the last.{thinning}",
        f"A stored frame has {stored_size(features)}. Divide both of its sides by {flow.downscale}, round up, and "
        "scale the samples to that, with FFmpeg's area interpolation to gray. The images of a pair are the means of "
        "both halves of its samples, rounded down; t is the difference of their mean presentation times.",
        f"Compute the flow between them by {flow.algorithm} with {flow.parameters}, and multiply it by "
        f"{flow.downscale} / ({rate} t).",
        f"{_level_step(flow)}, and map it back to pixels.",
    ]
