"""How the frames, the flow and the embeddings of a run are computed, in enough detail for a program without gblend."""

import logging
import math
from collections.abc import Mapping
from typing import Any

from gblend.config import InputConfig
from gblend.data.choose_window import Views
from gblend.data.crops import STILL_LEVEL
from gblend.data.embedding_source import EmbeddingSource
from gblend.embedding import motion
from gblend.embedding.extractor import MOTION, run_of
from gblend.embedding.stored_encoder import load_stored_encoder
from gblend.errors import InputError
from gblend.inference.export.flow_description import field_steps, level_step, why_undescribed
from gblend.inference.video_parts import count_frames
from gblend.pipelines.decoding.pair_sampler import HELD_S, SAMPLE_RATE_HZ, SAMPLES
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import FeatureSpec, bursts
from gblend.schemas.bursts import FRAME_INTERVAL_S
from gblend.schemas.flow import PAIR_RATE_HZ

logger = logging.getLogger(__name__)

LIBRARIES = ("timm", "torchaudio", "torchvision", "transformers")

VIEWS = Views().windows_in_time
"""Windows of a file in `gblend predict`."""


def describe_encoders(trained: TrainedNetwork) -> dict[str, dict[str, Any]]:
    """Return JSON values for every embedded modality of a model: the encoder, its settings, and the steps in words."""
    inputs, described = trained.inputs, {}
    for name in (name for name in trained.model.modalities if name in inputs.encoders):
        source, shape = inputs.encoders[name], inputs.columns[name].shape
        recipe = _recipe(source, inputs.features, name)
        features = source.features_read(inputs.features)
        steps = _steps(source, features, recipe, _window_steps(trained), inputs.clip_s)
        if source.extracts_from == "flow" and not features.flow.pairs and (reason := why_undescribed(features)):
            _warn_of_missing_steps(f"the flow that {name} is computed from", reason)
        if len(shape) > 1:
            mean = f"; but if n is larger, step i is the mean of the vectors from floor(i n / {shape[0]}) to the next's"
            how = f"interpolate linearly with aligned ends{mean if inputs.columns[name].averaged else ''}"
            steps.append(f"Bring the n vectors to {shape[0]} steps: {how}.")
        steps.append("Do not standardize the result; the graph does.")
        described[name] = {**source.to_json(), "reads": source.reads, "preprocessing": recipe, "steps": steps}
    return described


def _warn_of_missing_steps(flow: str, reason: str) -> None:
    logger.warning(
        f"warning: the metadata lack the steps from a video to {flow}, because {reason}; compute it with gblend, or "
        "train on a new dataset with --flow.algorithm dis"
    )


def _recipe(source: EmbeddingSource, features: FeatureSpec, modality: str) -> dict[str, Any]:
    """Return how a pre-trained model's input is prepared, which only the model's own files tell."""
    if source.column or source.encoder.partition(":")[0] not in LIBRARIES:
        return {}
    try:
        return dict(load_stored_encoder(source, features, modality=modality, device="cpu").recipe)
    except InputError as error:
        assumed = ", and assume an encoder of images, not of videos" if source.reads == "rgb" else ""
        logger.warning(f"the metadata lack the numbers for the preprocessing of {modality}{assumed}: {error}")
        return {}


def _steps(
    source: EmbeddingSource, features: FeatureSpec, recipe: Mapping[str, Any], windows: list[str], clip_s: float
) -> list[str]:
    is_custom = source.encoder.partition(":")[0] not in LIBRARIES
    if source.column:
        speech = [f"Transcribe the audio with {source.recogniser}, decoding greedily."] if source.recogniser else []
        how = (
            "as sentence-transformers does if the repository has modules.json; otherwise, take the mean of the last "
            "hidden states over all tokens"
        )
        return [*speech, f"Encode the text {source.column!r} with {source.encoder}{'' if is_custom else f', {how}'}."]
    if source.extracts_from:
        has_pairs = source.extracts_from == "flow" and features.flow.pairs
        has_fields = source.extracts_from == "flow" and not has_pairs and not why_undescribed(features)
        stored = f"the {source.extracts_from} that 'features' describes"
        own = [f"Call the custom extractor {source.encoder} with {stored}."]
        if run := run_of(source.encoder):
            own = [f"Apply the encoder of the run {run['run']} to the central window of {stored}."]
        return [
            *(_decoding_steps(features) if source.extracts_from == "rgb" else ()),
            *(_pair_steps(features, clip_s) if has_pairs else ()),
            *([*_sampling_steps(features), *field_steps(features)] if has_fields else ()),
            *([f"Map the levels back to pixels, from -B to B = {features.flow.bound_px:g}."] if has_fields else ()),
            *windows,
            *([f"Take {stored}.", *motion.DESCRIPTION][bool(has_pairs) :] if source.encoder == MOTION else own),
        ]
    if source.reads == "waveform":
        return [*windows, *_audio_steps(source, features, recipe)]
    custom = [f"Call the custom encoder {source.encoder} with uint8 images (n, 3, height, width)."]
    choosing = _choosing_steps(source, features)
    if count := recipe.get("frames"):
        choosing = [f"Of the n frames, take those at floor((2 i + 1) n / {2 * count}), for i from 0 to {count - 1}."]
    frames = [*_decoding_steps(features), *windows, *choosing]
    return [*frames, *(custom if is_custom else _image_steps(source, recipe))]


def _decoding_steps(features: FeatureSpec) -> list[str]:
    """Describe the frames that a dataset stores. Every step changes their pixels enough to move a probability."""
    rgb = features.rgb
    compression = {
        "raw": [],
        "jpeg": [f"Compress each as a JPEG of quality {rgb.jpeg_quality} with 4:2:0 chroma (libjpeg), and decode it."],
        "h264": [f"Compress them with x264 at CRF {rgb.h264_crf} in yuv420p, and decode them."],
    }
    return [*_sampling_steps(features), *compression[rgb.codec]]


def _sampling_steps(features: FeatureSpec) -> list[str]:
    """Describe these frames before their compression, which are those that flow is computed from."""
    rgb = features.rgb
    times = f"i / {rgb.fps:.10g} s, for i = 0, 1, ... before the end of the file"
    if rgb.max_frames:
        times = "1 ms after the start of the bursts floor((2 i + 1) b / 2 f), for i from 0 to f - 1"
    curve = features.rules.tone_mapping
    roll_off = "scale each pixel so that max(R, G, B) follows the EETF of BT.2390 from 0-10000 to 0-203 nits, "
    hdr = (
        "HLG and PQ are scaled to rgb48 instead. Convert those to display light (BT.2100; HLG at 1000 nits) in units "
        f"of 203 nits and to the primaries of BT.709, {roll_off * (curve == 'bt2390')}divide each pixel by "
        "max(1, R, G, B), and apply the power 1 / 2.4."
    )
    return [
        *_burst_steps(features),
        f"Take the upright frames that are on screen at {times}; an image is one frame. HD video that names no color "
        "space is BT.709.",
        f"Scale them to {_stored_size(features)}. Use FFmpeg's scaler with area interpolation, from the decoded frame "
        "to bgr24 in one pass, and then order the channels as RGB.",
        *[hdr] * (curve != "none"),
    ]


def _burst_steps(features: FeatureSpec) -> list[str]:
    """Describe `gblend.schemas.bursts.plan_bursts`."""
    if not (rgb := features.rgb).max_frames:
        return []
    return [
        "Each window of a long file (below) has its own bursts. A file or window of d seconds has "
        f"u = max(1, floor(10 d + 0.25)) tenths, and f = min({rgb.max_frames}, ceil({rgb.fps:.10g} u / 10), "
        f"max({bursts.MIN_FRAMES}, floor(u / {10 * FRAME_INTERVAL_S:g}))) frames"
        f"{f', but at least {rgb.min_frames}' if rgb.min_frames else ''}. It has b = max(f, "
        f"min({bursts.SHORT_BURSTS}, f floor({10 * bursts.SHORT_S:g} / u + 0.5))) bursts. Limit f and b to "
        "v = max(1, u - 1). Burst i starts at floor((2 i + 1) v / 2 b) / 10 s.",
        f"If g = u / 10 b exceeds {bursts.REACH_S} s, the bursts of an MP4 or Matroska file may move by up to "
        f"min(g / 2, max({bursts.REACH_S}, g / 4)), but stay {bursts.BURST_S} s after the previous one and before the "
        "end. Within that range, take the last key frame up to the start, and the last one of all, and move to the "
        f"nearer. Subtract 1 ms from each start, and round up to a multiple of 1 / {SAMPLE_RATE_HZ:g} s.",
    ]


def _stored_size(features: FeatureSpec) -> str:
    rgb = features.rgb
    if rgb.fixed_size_px:
        return f"a height of {rgb.fixed_size_px[0]} px and a width of {rgb.fixed_size_px[1]} px"
    return f"a short side of {rgb.short_side_px} px, with square pixels and the longer side rounded to an even number"


def _pair_steps(features: FeatureSpec, clip_s: float) -> list[str]:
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
        *_burst_steps(features),
        f"An image, or a still video of up to {1 / features.rgb.fps:.10g} s, lacks this modality. {starts} "
        f"Its samples are the upright frames on screen j / {SAMPLE_RATE_HZ:g} s + 1 ms later, "
        f"for j from 0 to {2 * SAMPLES - 1}. If these are fewer than three different "
        "frames, its samples are the first and the next other one, or twice the last frame of the video if that lasts "
        f"more than {HELD_S:g} s. Drop pairs for which the video ends too early; if none is left, pair the first "
        f"frame with the last.{thinning}",
        f"A stored frame has {_stored_size(features)}. Divide both of its sides by {flow.downscale}, round up, and "
        "scale the samples to that, with FFmpeg's area interpolation to gray. The images of a pair are the means of "
        "both halves of its samples, rounded down; t is the difference of their mean presentation times.",
        f"Compute the flow between them by {flow.algorithm} with {flow.parameters}, and multiply it by "
        f"{flow.downscale} / ({rate} t).",
        f"{level_step(flow)}, and map it back to pixels.",
    ]


def _window_steps(trained: TrainedNetwork) -> list[str]:
    """Describe how `gblend.inference.clip_windows` cuts a long file by default; nothing if it cuts none."""
    inputs, fps = trained.inputs, trained.inputs.features.rgb.fps
    longest_s = inputs.longest_uncut_s(trained.model.modalities)
    if not math.isfinite(longest_s):
        return []
    length_s = max(inputs.clip_lengths_s(trained.model.modalities)[0], 1 / fps)
    return [
        "A video lasts until the end of its last frame. "
        f"If the file lasts d > {longest_s:.10g} s, cut it into k = min({VIEWS}, "
        f"ceil(d / w - 0.001)) windows of {length_s:.10g} s = w. "
        "Window j, from 0, starts at (j + 0.5) d / k - w / 2, kept within 0 and d - w. "
        f"Round that down to a multiple of 1 / {fps:.10g} s, but up for the last window. From there on, it has up to "
        f"{count_frames(length_s, fps)} frames and w seconds of audio.",
        "Do the other steps for each window. Average the probabilities of the windows, without those that are NaN or "
        "whose window is empty.",
    ]


def _choosing_steps(source: EmbeddingSource, features: FeatureSpec) -> list[str]:
    stride, most, steps = features.rgb.fps / source.fps, source.options.frames, []
    if stride > 1:
        steps.append(f"Keep the frames at floor({stride:.10g} i + 1e-6).")
    if stride > 1 and not most:
        steps.append(
            "Count these from the start of the file, also for windows: one that starts at t, before rounding down, "
            f"takes max(1, round({source.fps:.10g} w)) of the kept frames from number floor({source.fps:.10g} t) on."
        )
    if limit := source.options.max_frames:
        by_length = "s" if features.rgb.max_frames else f"floor(s / {FRAME_INTERVAL_S * features.rgb.fps:.10g})"
        return [
            *steps,
            f"With s as the number of frames of the file or window, "
            f"let m = min({limit}, max({most}, {by_length})). "
            "Of n > m frames, keep those at floor((2 i + 1) n / 2 m).",
        ]
    return steps + [f"Of n > {most} frames, keep those at floor((2 i + 1) n / {2 * (most or 0)})."] * bool(most)


def describe_frames(trained: TrainedNetwork) -> list[str]:
    """Return the steps from a file to the input of a model that reads frames itself."""
    window = trained.config.input
    resize = f"Resize them to a short side of {window.scale_px} px with OpenCV's INTER_AREA; round the longer side."
    return [
        *_decoding_steps(trained.inputs.features),
        *([resize] if window.scale_px else []),
        _crop_step(window),
        f"Cut {VIEWS} windows of {window.frames} frames. {_frame_numbers(trained)}",
        *_audio_window_steps(trained),
    ]


def describe_flow(trained: TrainedNetwork) -> list[str]:
    """Return the steps from a file to the input of a model that reads flow itself. If there are none, warn."""
    features = trained.inputs.features
    if reason := why_undescribed(features):
        _warn_of_missing_steps("the input flow", reason)
        return []
    window = trained.config.input
    resize = (
        f"Resize each component to a short side of {window.scale_px} px with OpenCV's INTER_AREA, in uint8; round the "
        "longer side."
    )
    return [
        *_sampling_steps(features),
        *field_steps(features),
        *([resize] if window.scale_px else []),
        _crop_step(window),
        f"Cut {VIEWS} windows of {window.frames} fields. {_field_numbers(trained)}",
        f"Map level u to (2 u / 255 - 1) B pixels of the window, with B = {trained.spec.flow.bound_px:.10g}.",
        *_audio_window_steps(trained),
    ]


def _crop_step(window: InputConfig) -> str:
    return f"Crop the central {window.crop_px} x {window.crop_px} px, at a rounded offset."


def _frame_numbers(trained: TrainedNetwork) -> str:
    window = trained.config.input
    if window.frame_sampling == "segments":
        return f"Of n frames, frame i of window j is number {_in_segments(window, 'n')}."
    stride = f"Their stride is {window.frame_step}, and after the end, the last frame repeats."
    if "flow" in trained.model.modalities:
        return f"{stride} {_start_among_fields(trained)} In a file without fields, count n in place of f."
    return (
        f"{stride} With m as the last frame at which a whole window can start, or 0, window j starts at "
        f"floor(j m / {VIEWS - 1})."
    )


def _field_numbers(trained: TrainedNetwork) -> str:
    window = trained.config.input
    if window.frame_sampling == "consecutive":
        return (
            f"Their stride is {window.frame_step}. {_start_among_fields(trained)} From number n - 1 on, a field has "
            f"the level {STILL_LEVEL} everywhere; other numbers beyond the last field repeat that field."
        )
    if window.segment_flow == "own-segments":
        return f"Field i of window j is number {_in_segments(window, 'f')}."
    return f"Field i of window j is number min(f - 1, {_in_segments(window, 'n')})."


def _in_segments(window: InputConfig, count: str) -> str:
    return f"floor((i + (j + 0.5) / {VIEWS}) {count} / {window.frames})"


def _start_among_fields(trained: TrainedNetwork) -> str:
    window = trained.config.input
    return (
        f"Of n frames, there are f = n - {trained.inputs.features.flow.stride} flow fields, and with "
        f"m = max(0, f - {1 + (window.frames - 1) * window.frame_step}), window j starts at floor(j m / {VIEWS - 1})."
    )


def _audio_window_steps(trained: TrainedNetwork) -> list[str]:
    window = trained.config.input
    audio = {
        "stretch": f"the window's time, interpolated linearly to {window.mel_frames} frames",
        "exact": f"{window.mel_frames} hops from the start of the window",
        "clip": f"{window.mel_frames} hops from the start of the file, which repeats if it is shorter",
    }[window.mel_alignment]
    waveform = [
        *_excerpt_steps(trained.inputs.features),
        "The waveform of a window covers the same time as its log-mel would, in the audio that remains.",
    ]
    return [
        f"Log-mel is that of {audio}. Average the probabilities of the windows.",
        *(waveform if "waveform" in trained.model.modalities else []),
    ]


def _excerpt_steps(features: FeatureSpec) -> list[str]:
    """Describe which audio of a long clip a dataset stores."""
    most_s = features.waveform.max_duration_s
    excerpts = (
        f"Of a file or window of more than {most_s} s, join the middles of ceil({most_s} / {bursts.EXCERPT_S:g}) equal "
        f"parts, which last {most_s} s together."
    )
    return [excerpts] * bool(most_s)


def _image_steps(source: EmbeddingSource, recipe: Mapping[str, Any]) -> list[str]:
    if recipe:
        size = f"{recipe['height_px']} x {recipe['width_px']}"
        squeezed = " x ".join(map(str, recipe["squeezed_px"] or ())) or size
        scaled = f"a short side of {recipe['short_side_px']}" if recipe["short_side_px"] else squeezed
        prepare = (
            f"Resize each frame to {scaled} px ({recipe['interpolation']}, "
            f"{'with' if recipe.get('antialias', True) else 'without'} antialiasing, in uint8; a longer side "
            f"is rounded down), and crop the central {size} px, at a rounded offset. "
            f"Divide by 255, subtract {[*recipe['mean']]} and divide by {[*recipe['sd']]}."
        )
    else:
        size = f", at {source.options.size_px} px" if source.options.size_px else ""
        prepare = f"Resize, crop and standardize each frame as the model's own preprocessing does{size}."
        prepare += "" if source.options.crop else " But squeeze the whole frame instead of cropping it."
    if recipe.get("frames"):
        own = "the input of its classifier, or for X-CLIP the result of get_video_features"
        return [prepare, f"Run {source.encoder} on all these frames. The one vector of the clip is {own}."]
    own = "what the model's classifier reads, or its pooler_output if it has no classifier"
    if source.encoder.startswith("transformers:"):
        own = "the input of the classifier of AutoModelForImageClassification, or else the image tower's pooler_output"
    if not source.options.layers:
        return [prepare, f"Run {source.encoder}. The vector of a frame is {own}."]
    return [
        prepare,
        f"Run {source.encoder}, and concatenate a vector for each of the blocks {[*source.options.layers]}, counted "
        f"from 1: the mean of its output over all tokens or positions; for the model's last block, {own}.",
    ]


def _audio_steps(source: EmbeddingSource, features: FeatureSpec, recipe: Mapping[str, Any]) -> list[str]:
    options = source.options
    pieces = f"pieces of {recipe['piece_s']:g} s" if recipe else "pieces of the length that the model was trained on"
    run = f"Run the feature extractor and the encoder of {source.encoder} on each piece."
    if not options.padding:
        run += " Pad it with silence to whole seconds, not to 30 s, and use only so many position embeddings."
    layers = f"the outputs of the blocks {[*options.layers]}, counted from 1" if options.layers else "the last block"
    loop = f"repeat it up to {options.loop_s} s if it is shorter, " if options.loop_s else ""
    statistics = "the mean and then the standard deviation (ddof 0)" if options.deviation else "the mean"
    return [
        *_excerpt_steps(features),
        f"Decode mono audio from -1 to 1 at {features.waveform.sample_rate_hz} Hz, {loop}and cut it into {pieces}.",
        run,
        f"Take {layers}; the model's last block stands for its pooler_output, or else its last_hidden_state. Drop the "
        "states of the padding. For a model with a pooler_output, average other blocks over all tokens.",
        f"Divide the states of a piece into ceil(seconds * {source.fps:g}) equal bins of time. The vector of a bin has "
        f"{statistics} of each block, one block after the other.",
    ]
