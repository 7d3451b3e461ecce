"""Model inputs from stored clips: cut the arrays of a window, and normalize them.

Frames stay uint8 and flow stays quantised until they are on the device, so that less data is moved. `to_inputs` then
converts whole batches to floats.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

import numpy as np
import torch
from jaxtyping import Float, Float32
from torch import Tensor

from gblend.config import InputConfig
from gblend.data.choose_window import Window, apply_masks, cut_audio, window_mel_samples
from gblend.data.crops import crops_shape, cut_images, short_side_px
from gblend.data.stored_clip import StoredClip
from gblend.data.transforms import transform_window
from gblend.data.windows import mel_frames_read, mel_window
from gblend.errors import InputError
from gblend.schemas import FeatureSpec, TensorSpec
from gblend.storage.channel_statistics import RGB_MEAN, RGB_STD

Levels = TypeVar("Levels", np.ndarray, Tensor)

Transform = Callable[[np.ndarray], np.ndarray]


def cut_window(
    clip: StoredClip,
    window: Window,
    config: InputConfig,
    spec: FeatureSpec,
    modalities: tuple[str, ...],
    *,
    columns: Mapping[str, TensorSpec] | None = None,
    out: Mapping[str, np.ndarray] | None = None,
) -> dict[str, np.ndarray]:
    """Return the arrays of a window per modality.

    A modality that the clip lacks is all zeros. ``rgb`` is uint8 (frames, crop, crop, 3), ``flow`` uint8 (frames, 2,
    crop, crop), quantised, ``logmel`` float32 (mel_frames, mels), and ``waveform`` float32 (1, samples). ``columns``
    has the specs of custom modalities, whose tensors do not depend on the window (`custom_input`). With ``out``, the
    window is written into the given arrays.
    """
    arrays: dict[str, np.ndarray] = {}
    for modality in modalities:
        transform = _transform_of(modality, window, config) if clip.has(modality) else None
        if columns and modality in columns:
            arrays[modality] = custom_input(clip.columns.get(modality), columns[modality], transform)
            continue
        if modality == "logmel":
            arrays[modality] = _cut_logmel(clip, window, config, spec)
        elif modality == "waveform":
            arrays[modality] = cut_audio(clip, window, config, spec)[None]
        else:
            visual = "rgb" if modality == "rgb" else "flow"
            arrays[modality] = np.empty(crops_shape(visual, config), np.uint8) if out is None else out[modality]
            cut_images(clip, visual, window, config, spec, arrays[modality])
        if transform is not None:
            bound_px = window_spec(spec, config).flow.bound_px * enlargement(window, spec, config)
            arrays[modality] = np.ascontiguousarray(_transformed(arrays[modality], modality, transform, bound_px))
    if out is None:
        return arrays
    for modality, values in arrays.items():
        if values is not out[modality]:
            out[modality][:] = values
    return dict(out)


def _transform_of(modality: str, window: Window, config: InputConfig) -> Transform | None:
    if window.transform_seed is None or (name := config.transforms.names().get(modality)) is None:
        return None
    return partial(transform_window, modality=modality, name=name, seed=window.transform_seed)


def _transformed(values: np.ndarray, modality: str, transform: Transform, flow_bound_px: float) -> np.ndarray:
    """Apply a transform in the layout that it expects (`gblend.TransformsConfig`)."""
    if modality == "rgb":
        return transform(values.transpose(0, 3, 1, 2)).transpose(0, 2, 3, 1)
    if modality == "flow":
        return flow_to_levels(transform(flow_to_pixels(values.astype(np.float32), flow_bound_px)), flow_bound_px)
    return transform(values.T[None])[0].T if modality == "logmel" else transform(values)


def require_size(spec: FeatureSpec, config: InputConfig, modalities: Sequence[str]) -> None:
    """Raise `InputError` if the stored frames are smaller than a window, or a mask may be wider than the log-mel.

    Enlarged frames would look like a larger input without containing more detail.
    """
    stored_px = _stored_px(spec)
    wanted_px = config.scale_px or config.crop_px
    if {"rgb", "flow"} & set(modalities) and stored_px < wanted_px:
        raise InputError(
            f"stored frames have a short side of {stored_px} px, the recipe wants {wanted_px}; preprocess with "
            f"--rgb.short-side-px {wanted_px}, or lower --input.scale-px and --input.crop-px"
        )
    if "flow" in modalities and spec.flow.pairs:
        raise InputError(
            f"the dataset has only {spec.flow.pairs} flow fields of a clip, and windows need one for each frame; leave "
            "flow out of the modalities, or preprocess without --flow.pairs"
        )
    has_both = "rgb" in modalities and not {"logmel", "waveform"}.isdisjoint(modalities)
    if has_both and spec.is_sparse and config.mel_alignment != "clip":
        raise InputError(
            "the dataset has only parts of each clip, so a window would have frames and audio of different times; use "
            "--input.mel-alignment clip, or preprocess without --rgb.max-frames and --waveform.max-duration-s"
        )
    if "flow" in modalities and config.crop == "resized":
        raise InputError("input.crop resized would distort the displacements of flow; use --input.crop square")
    if "logmel" in modalities and config.band_masks[1] > spec.logmel.mels:
        raise InputError(
            f"input.band_masks ({config.band_masks[1]}) must not be wider than the {spec.logmel.mels} mel bands that "
            "are stored"
        )


def stretch(
    values: Float32[np.ndarray, "*axes"], steps: int, *, average: bool = True
) -> Float32[np.ndarray, "*stretched"]:
    """Change the number of steps in time, the first axis: to more by linear interpolation, to fewer by averaging.

    Without ``average``, it interpolates to fewer steps too, which leaves most of a long clip unread.

    >>> stretch(np.array([[0.0], [2.0]], dtype=np.float32), 3).tolist()
    [[0.0], [1.0], [2.0]]
    >>> stretch(np.array([[0.0], [6.0], [3.0], [0.0], [0.0], [0.0]], dtype=np.float32), 2).tolist()
    [[3.0], [0.0]]
    """
    if average and steps < len(values):
        edges = np.arange(steps + 1) * len(values) // steps
        sums = np.add.reduceat(values, edges[:-1], axis=0, dtype=np.float64)
        return (sums / np.diff(edges).reshape(-1, *[1] * (values.ndim - 1))).astype(np.float32)
    positions = np.linspace(0.0, len(values) - 1, steps)
    before = np.floor(positions).astype(np.int64)
    share = (positions - before).astype(np.float32).reshape(-1, *[1] * (values.ndim - 1))
    return values[before] * (1 - share) + values[np.minimum(before + 1, len(values) - 1)] * share


def custom_input(
    values: Float32[np.ndarray, "*axes"] | None, spec: TensorSpec, transform: Transform | None = None
) -> Float32[np.ndarray, "*moved"]:
    """Return a custom tensor as its model sees it: every channel standardized, channels first.

    None gives zeros.

    >>> spec = TensorSpec(shape=(2, 1), mean=(1.0,), sd=(2.0,), sha256="")
    >>> custom_input(np.array([[3.0], [5.0]], dtype=np.float32), spec).tolist()
    [[1.0, 2.0]]
    """
    if values is None:
        return np.zeros((spec.channels, *spec.shape[:-1]), dtype=np.float32)
    if len(values) != spec.shape[0]:
        values = stretch(values, spec.shape[0], average=spec.averaged)
    if transform is not None:
        values = np.moveaxis(transform(np.moveaxis(values, -1, 0)), 0, -1)
    return custom_inputs(values[None], spec)[0]


def custom_inputs(
    values: Float32[np.ndarray, "clips ..."], spec: TensorSpec
) -> Float32[np.ndarray, "clips channels ..."]:
    """Return the tensors of several clips, which have the shape of the spec, as `custom_input` does."""
    standard = (values - np.array(spec.mean)) / np.array(spec.sd)  # Double precision, for large means.
    return np.ascontiguousarray(np.moveaxis(standard, -1, 1), dtype=np.float32)


def window_spec(spec: FeatureSpec, config: InputConfig) -> FeatureSpec:
    """Return the feature spec of central windows.

    Resizing a frame scales its displacements too, so the spec's bound is in pixels of the resized frame. The
    quantised levels do not change, and no precision is lost.

    >>> small = window_spec(FeatureSpec(), InputConfig(scale_px=64, crop_px=56))
    >>> FeatureSpec().flow.bound_px, small.flow.bound_px
    (20.0, 10.0)
    """
    scale = short_side_px(_stored_px(spec), config, None) / _stored_px(spec)
    return replace(spec, flow=replace(spec.flow, bound_px=spec.flow.bound_px * scale))


def enlargement(window: Window, spec: FeatureSpec, config: InputConfig) -> float:
    """Return the size of the window's frame, and so of displacements, relative to that of a central window.

    >>> window = Window(start_frame=0, top=0.0, left=0.0, mirrored=False, short_side_px=80)
    >>> enlargement(window, FeatureSpec(), InputConfig(scale_px=64, crop_px=56))
    1.25
    """
    return short_side_px(_stored_px(spec), config, window) / short_side_px(_stored_px(spec), config, None)


def _stored_px(spec: FeatureSpec) -> int:
    """Return the length of the short side of stored frames."""
    return min(spec.rgb.fixed_size_px or (spec.rgb.short_side_px,))


def to_inputs(
    arrays: Mapping[str, Tensor], spec: FeatureSpec, *, enlarged: Float[Tensor, " batch"] | None = None
) -> dict[str, Tensor]:
    """Convert a batch of window arrays to float inputs (batch, channels, ...) on the same device.

    Frames and log-mel are standardized; flow is converted to displacements in pixels. Custom tensors are already
    standardized (`custom_input`), and encoders of the waveform prepare it themselves. An untrained BatchNorm expects
    standardized data: without standardizing, the loss of the log-mel head starts at 8 to 16 nats instead of
    ln(classes), and its G measures scale, not learning.

    The ``spec`` must come from `window_spec`, so that displacements are in pixels of the frame that the model sees,
    and ``enlarged`` from `enlargement`; None stands for 1.
    """
    inputs: dict[str, Tensor] = {}
    for name, values in arrays.items():
        if name == "rgb":
            # Creating these on a GPU would make the CPU wait for it.
            mean, std = (
                torch.tensor(statistic).to(values.device, non_blocking=True) for statistic in (RGB_MEAN, RGB_STD)
            )
            # With the statistics of whole rows, PyTorch computes several values at a time; with those of a pixel, one.
            rows, width = values.flatten(-2), values.shape[-2]
            rows = rows.sub(mean.repeat(width)).div_(std.repeat(width))  # The subtraction also converts to float.
            inputs[name] = rows.view(values.shape).permute(0, 4, 1, 2, 3)
        elif name == "flow":
            factor = 1.0 if enlarged is None else enlarged.view(-1, 1, 1, 1, 1)
            pixels = flow_to_pixels(values.float(), spec.flow.bound_px, enlarged=factor)
            inputs[name] = pixels.permute(0, 2, 1, 3, 4)
        elif name == "logmel":
            inputs[name] = ((values - spec.logmel.mean) / spec.logmel.sd).unsqueeze(1)
        else:
            inputs[name] = values.float()
    return inputs


def flow_to_pixels(levels: Levels, bound_px: float, *, enlarged: Any = 1.0) -> Levels:
    """Convert stored flow levels to displacements in pixels. Levels 0 to 255 span -``bound_px`` to ``bound_px``.

    For ``enlarged``, see `enlargement`.

    >>> flow_to_pixels(np.array([0.0, 127.5, 255.0]), 20.0).tolist()
    [-20.0, 0.0, 20.0]
    """
    return levels * (enlarged * (2.0 * bound_px / 255.0)) - enlarged * bound_px


def flow_to_levels(pixels: np.ndarray, bound_px: float) -> np.ndarray:
    """Invert `flow_to_pixels`."""
    return np.rint((pixels / bound_px + 1) * 127.5).clip(0, 255).astype(np.uint8)


def _cut_logmel(clip: StoredClip, window: Window, config: InputConfig, spec: FeatureSpec) -> np.ndarray:
    if clip.logmel is None:
        return np.zeros((config.mel_frames, spec.logmel.mels), dtype=np.float32)
    positions = window_mel_samples(window, config, spec, stored=len(clip.logmel))
    if clip.logmel_blocks is not None:
        read = clip.logmel[mel_frames_read(positions)]
        clip.logmel_blocks.check(read.ctypes.data, read.nbytes)
    logmel = mel_window(clip.logmel, positions.ravel(), silence=spec.logmel.silence)
    if positions.shape[1] > 1:
        logmel = logmel.reshape(*positions.shape, -1).mean(axis=1)
    if not (window.time_masks or window.band_masks):
        return logmel
    return apply_masks(
        logmel,
        frames=window.time_masks,
        frames_width=config.time_masks[1],
        bands=window.band_masks,
        bands_width=config.band_masks[1],
        fill=spec.logmel.mean,
    )
