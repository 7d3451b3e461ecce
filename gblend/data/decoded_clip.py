"""A stored clip as arrays, for custom code."""

from dataclasses import dataclass, field

import numpy as np
from jaxtyping import Float32, UInt8

from gblend.data.image_reader import ImageReader
from gblend.data.inputs import flow_to_pixels
from gblend.data.stored_clip import StoredClip
from gblend.schemas import FeatureSpec
from gblend.storage.flac import from_flac


@dataclass(frozen=True, kw_only=True, slots=True)
class Clip:
    """A whole clip, decoded. A modality is None if the clip lacks it or it was not read."""

    rgb: UInt8[np.ndarray, "frame height width 3"] | None = None
    """Frames in RGB order, at the stored size."""
    flow: Float32[np.ndarray, "field 2 height width"] | None = None
    """Horizontal and vertical displacements in pixels."""
    logmel: Float32[np.ndarray, "time mel"] | None = None
    """Log-mel spectrogram."""
    waveform: Float32[np.ndarray, " sample"] | None = None
    """Mono samples from -1 to 1."""
    columns: dict[str, np.ndarray] = field(default_factory=dict)
    """Added modalities by name, float32 with the channels last."""
    fps: float
    """Rate of ``rgb``, and of ``flow`` unless it was stored with ``flow.pairs``."""
    sample_rate_hz: int
    """Rate of ``waveform``."""
    logmel_hop_s: float
    """Time between two rows of ``logmel``."""


def decode_clip(stored: StoredClip, features: FeatureSpec) -> Clip:
    """Decode all modalities that were read of a clip. The arrays are copies, which the caller may change."""
    flow = None if stored.flow is None else np.stack([*ImageReader(stored, "flow", features)]).astype(np.float32)
    return Clip(
        rgb=None if stored.rgb is None else np.stack([*ImageReader(stored, "rgb", features)]),
        flow=None if flow is None else flow_to_pixels(flow, features.flow.bound_px),
        logmel=None if stored.logmel is None else stored.logmel.astype(np.float32),
        waveform=None if stored.waveform is None else from_flac(memoryview(stored.waveform)),
        columns={name: values.copy() for name, values in stored.columns.items()},
        fps=features.rgb.fps,
        sample_rate_hz=features.waveform.sample_rate_hz,
        logmel_hop_s=features.logmel.hop_s,
    )
