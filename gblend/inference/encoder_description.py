"""How the embeddings of a run are computed, in enough detail for a program without gblend."""

import logging
import math
from collections.abc import Mapping
from typing import Any

from gblend.data.embedding_source import EmbeddingSource
from gblend.embedding.stored_encoder import load_stored_encoder
from gblend.errors import InputError
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import FeatureSpec

logger = logging.getLogger(__name__)

LIBRARIES = ("timm", "torchaudio", "torchvision", "transformers")


def describe_encoders(trained: TrainedNetwork) -> dict[str, dict[str, Any]]:
    """Return JSON values for every embedded modality of a model: the encoder, its settings, and the steps in words."""
    inputs, described = trained.inputs, {}
    usual_s = inputs.clip_lengths_s(trained.model.modalities)[0]
    longest_s = inputs.longest_uncut_s(trained.model.modalities)
    for name in (name for name in trained.model.modalities if name in inputs.encoders):
        source, shape = inputs.encoders[name], inputs.columns[name].shape
        recipe = _recipe(source, inputs.features, name)
        steps = _steps(source, inputs.features, recipe)
        if len(shape) > 1:
            mean = f"; but if n is larger, step i is the mean of the vectors from floor(i n / {shape[0]}) to the next's"
            how = f"interpolate linearly with aligned ends{mean if inputs.columns[name].averaged else ''}"
            steps.append(f"Bring the n vectors to {shape[0]} steps: {how}.")
        if math.isfinite(longest_s) and not source.column:
            steps.append(
                f"Cut a file of more than {longest_s:.3g} s into windows of {usual_s:.3g} s first, and "
                "average their probabilities."
            )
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
        logger.warning(f"the metadata lack the numbers for the preprocessing of {modality}: {error}")
        return {}


def _steps(source: EmbeddingSource, features: FeatureSpec, recipe: Mapping[str, Any]) -> list[str]:
    is_custom = source.encoder.partition(":")[0] not in LIBRARIES
    if source.column:
        speech = [f"Transcribe the audio with {source.recogniser}, decoding greedily."] if source.recogniser else []
        how = (
            "as sentence-transformers does if the repository has modules.json; otherwise, take the mean of the last "
            "hidden states over all tokens"
        )
        return [*speech, f"Encode the text {source.column!r} with {source.encoder}{'' if is_custom else f', {how}'}."]
    if source.extracts_from:
        return [
            f"Call the custom extractor {source.encoder} with the {source.extracts_from} that 'features' describes."
        ]
    if source.reads == "waveform":
        return _audio_steps(source, features, recipe)
    custom = [f"Call the custom encoder {source.encoder} with uint8 images (n, 3, height, width)."]
    return [*_frame_steps(source, features), *(custom if is_custom else _image_steps(source, recipe))]


def _frame_steps(source: EmbeddingSource, features: FeatureSpec) -> list[str]:
    rgb, most = features.rgb, source.options.frames
    size = f"{rgb.fixed_size_px}" if rgb.fixed_size_px else f"a short side of {rgb.short_side_px}"
    steps = [
        f"Take the RGB frames that are on screen every 1 / {min(source.fps, rgb.fps):g} s from 0 on; an image is one "
        f"frame. Scale them to {size} px with antialiasing."
    ]
    return steps + [f"Of n > {most} frames, keep those at floor((2 i + 1) n / {2 * (most or 0)})."] * bool(most)


def _image_steps(source: EmbeddingSource, recipe: Mapping[str, Any]) -> list[str]:
    if recipe:
        size = f"{recipe['height_px']} x {recipe['width_px']}"
        squeezed = " x ".join(map(str, recipe["squeezed_px"] or ())) or size
        scaled = f"a short side of {recipe['short_side_px']}" if recipe["short_side_px"] else squeezed
        prepare = (
            f"Resize each frame to {scaled} px ({recipe['interpolation']}, with antialiasing), and crop the central "
            f"{size} px. Divide by 255, subtract {[*recipe['mean']]} and divide by {[*recipe['sd']]}."
        )
    else:
        size = f", at {source.options.size_px} px" if source.options.size_px else ""
        prepare = f"Resize, crop and standardize each frame as the model's own preprocessing does{size}."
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
    statistics = "the mean and then the standard deviation (ddof 0)" if options.deviation else "the mean"
    return [
        f"Decode mono audio from -1 to 1 at {features.waveform.sample_rate_hz} Hz, and cut it into {pieces}.",
        run,
        f"Take {layers}; the model's last block stands for its pooler_output, or else its last_hidden_state. Drop the "
        "states of the padding. For a model with a pooler_output, average other blocks over all tokens.",
        f"Divide the states of a piece into ceil(seconds * {source.fps:g}) equal bins of time. The vector of a bin has "
        f"{statistics} of each block, one block after the other.",
    ]
