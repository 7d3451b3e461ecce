"""How the embeddings of a run are computed, in enough detail for a program without gblend."""

import logging
import math
from collections.abc import Mapping
from typing import Any

from gblend.embedding import motion
from gblend.embedding.extractor import MOTION, run_of
from gblend.embedding.stored_encoder import load_stored_encoder
from gblend.errors import InputError
from gblend.inference.export.audio_description import stored_audio_steps
from gblend.inference.export.flow_description import field_steps, pair_steps, warn_of_missing_flow, why_undescribed
from gblend.inference.export.frame_description import sampling_steps, stored_frame_steps
from gblend.inference.export.predictor_description import predictor_steps
from gblend.inference.export.window_description import VIEWS
from gblend.inference.muted_audio import AUDIO
from gblend.inference.video_parts import count_frames
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import FeatureSpec
from gblend.schemas.bursts import FRAME_INTERVAL_S
from gblend.schemas.embedding_source import EmbeddingSource

logger = logging.getLogger(__name__)

LIBRARIES = ("timm", "torchaudio", "torchvision", "transformers")


def describe_encoders(trained: TrainedNetwork) -> dict[str, dict[str, Any]]:
    """Return JSON values for every embedded modality of a model: the encoder, its settings, and the steps in words."""
    inputs, described = trained.inputs, {}
    for name in (name for name in trained.model.modalities if name in inputs.encoders):
        source, shape = inputs.encoders[name], inputs.columns[name].shape
        recipe = _recipe(source, inputs.features, name)
        features = source.features_read(inputs.features)
        steps = _steps(source, features, recipe, _window_steps(trained), inputs.clip_s)
        if source.extracts_from == "flow" and not features.flow.pairs and (reason := why_undescribed(features)):
            warn_of_missing_flow(f"the flow that {name} is computed from", reason)
        if len(shape) > 1:
            mean = f"; but if n is larger, step i is the mean of the vectors from floor(i n / {shape[0]}) to the next's"
            how = f"interpolate linearly with aligned ends{mean if inputs.columns[name].averaged else ''}"
            steps.append(f"Bring the n vectors to {shape[0]} steps: {how}.")
        steps.append("Do not standardize the result; the graph does.")
        described[name] = {**source.to_json(), "reads": source.reads, "preprocessing": recipe, "steps": steps}
    return described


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
            *(stored_frame_steps(features) if source.extracts_from == "rgb" else ()),
            *(stored_audio_steps(features, [source.extracts_from]) if source.extracts_from in AUDIO else ()),
            *(pair_steps(features, clip_s) if has_pairs else ()),
            *([*sampling_steps(features), *field_steps(features)] if has_fields else ()),
            *([f"Map the levels back to pixels, from -B to B = {features.flow.bound_px:g}."] if has_fields else ()),
            *windows,
            *([f"Take {stored}.", *motion.DESCRIPTION][bool(has_pairs) :] if source.encoder == MOTION else own),
        ]
    if source.reads == "waveform":
        return [*windows, *stored_audio_steps(features, ["waveform"]), *_audio_steps(source, recipe)]
    custom = [f"Call the custom encoder {source.encoder} with uint8 images (n, 3, height, width)."]
    choosing = _choosing_steps(source, features)
    if count := recipe.get("frames"):
        choosing = [f"Of the n frames, take those at floor((2 i + 1) n / {2 * count}), for i from 0 to {count - 1}."]
    frames = [*stored_frame_steps(features), *windows, *choosing]
    return [*frames, *(custom if is_custom else _image_steps(source, recipe))]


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
        *predictor_steps(trained),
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


def _audio_steps(source: EmbeddingSource, recipe: Mapping[str, Any]) -> list[str]:
    options = source.options
    pieces = f"pieces of {recipe['piece_s']:g} s" if recipe else "pieces of the length that the model was trained on"
    run = f"Run the feature extractor and the encoder of {source.encoder} on each piece."
    if not options.padding:
        run += " Pad it with silence to whole seconds, not to 30 s, and use only so many position embeddings."
    layers = f"the outputs of the blocks {[*options.layers]}, counted from 1" if options.layers else "the last block"
    loop = f"repeat it up to {options.loop_s} s if it is shorter, " if options.loop_s else ""
    statistics = "the mean and then the standard deviation (ddof 0)" if options.deviation else "the mean"
    return [
        f"Take the waveform, {loop}and cut it into {pieces}.",
        run,
        f"Take {layers}; the model's last block stands for its pooler_output, or else its last_hidden_state. Drop the "
        "states of the padding. For a model with a pooler_output, average other blocks over all tokens.",
        f"Divide the states of a piece into ceil(seconds * {source.fps:g}) equal bins of time. The vector of a bin has "
        f"{statistics} of each block, one block after the other.",
    ]
