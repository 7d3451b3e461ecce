"""Convert HDR frames to SDR, by the display-light mapping of ITU-R BT.2100 and BT.2408.

Cameras expose much of a scene above the reference white of 203 nits. So light is compressed into that range by the EETF
of BT.2390, which leaves shadows and middle gray as they are. It is applied to the largest channel, which keeps the
color. Its source range is all of PQ, whatever a file states, so that the same light has the same value in all files.

FFmpeg's scaler has a similar conversion, but takes seconds to prepare it in every process. Powers come from tables,
because vectorized ones differ between processors.
"""

from functools import cache

import numpy as np
from jaxtyping import Float32, UInt8, UInt16

PQ, HLG = 16, 18
HDR_TRANSFERS = frozenset({PQ, HLG})
"""FFmpeg's values for the transfer functions of HDR."""

NOT_CONVERTED = "HDR colors stored without tone mapping"

WHITE_NITS, HLG_PEAK_NITS, PQ_PEAK_NITS = 203.0, 1000.0, 10_000.0

HLG_GAMMA, SDR_GAMMA = 1.2, 2.4

PQ_M1, PQ_M2, PQ_C1, PQ_C2, PQ_C3 = 0.1593017578125, 78.84375, 0.8359375, 18.8515625, 18.6875

LUMINANCE = (0.2627, 0.6780, 0.0593)

BT2020_TO_BT709 = ((1.660491, -0.587641, -0.072850), (-0.124550, 1.132900, -0.008349), (-0.018151, -0.100579, 1.118730))

TO_BT709 = {
    1: ((1.0, 0.0, 0.0), (0.0, 1.0, 0.0), (0.0, 0.0, 1.0)),
    12: ((1.224940, -0.224940, 0.0), (-0.042057, 1.042057, 0.0), (-0.019638, -0.078636, 1.098274)),
}
"""Matrices for FFmpeg's values of the primaries BT.709 and Display P3. All others count as BT.2020."""

LEVELS = 1 << 16

WHITE_LEVEL = 255 << 8
"""FFmpeg's scaler gives this value, and not the largest one, for the white of YUV."""


def to_sdr(
    rgb: UInt16[np.ndarray, "height width 3"], *, transfer: int, primaries: int, rolls_off: bool = True
) -> UInt8[np.ndarray, "height width 3"]:
    """Return a frame in BT.709. The reference white is at 75 % of the signal in HLG, and at 58 % in PQ.

    Without ``rolls_off``, it becomes white, and brighter pixels are dimmed to it.

    >>> grays = (np.array([[0.0, 0.38, 0.5807, 0.75]]) * WHITE_LEVEL).astype(np.uint16)[..., None].repeat(3, axis=2)
    >>> [to_sdr(grays, transfer=transfer, primaries=9)[0, :, 0].tolist() for transfer in (HLG, PQ)]
    [[0, 109, 157, 198], [0, 108, 198, 242]]
    """
    light = _linear_table(transfer)[rgb.transpose(2, 0, 1)]
    if transfer == HLG:  # It stores the light of the scene.
        light *= _power(_mix(light, LUMINANCE), HLG_GAMMA - 1) * np.float32(HLG_PEAK_NITS / WHITE_NITS)
    light = np.stack([_mix(light, row) for row in TO_BT709.get(primaries, BT2020_TO_BT709)])
    if rolls_off:
        light *= _gain_table()[_level(light.max(axis=0) * np.float32(WHITE_NITS / PQ_PEAK_NITS))]
    light /= np.maximum(light.max(axis=0), 1)
    return np.rint(255 * _power(light, 1 / SDR_GAMMA)).astype(np.uint8).transpose(1, 2, 0)


def _mix(channels: Float32[np.ndarray, "3 height width"], weights: tuple[float, ...]) -> np.ndarray:
    return channels[0] * weights[0] + channels[1] * weights[1] + channels[2] * weights[2]


def _power(values: np.ndarray, exponent: float) -> np.ndarray:
    return _power_table(exponent)[_level(values)]


def _level(values: np.ndarray) -> np.ndarray:
    """Return the index in a table of values that are clipped to [0, 1]. The square root makes it fine near black."""
    return np.rint(np.sqrt(values.clip(0, 1)) * (LEVELS - 1)).astype(np.uint16)


@cache
def _gain_table() -> Float32[np.ndarray, " level"]:
    """Return the factor by which the EETF dims light. With its knee, the Hermite spline of BT.2390 is this cubic."""
    light = (np.arange(LEVELS).clip(1) / (LEVELS - 1)) ** 2
    signal, white = _to_pq(light), _to_pq(np.array([WHITE_NITS / PQ_PEAK_NITS]))
    knee = 1.5 * white - 0.5
    rolled = white - (white - knee) * ((1 - np.maximum(signal, knee)) / (1 - knee)) ** 3
    return np.where(signal > knee, _from_pq(rolled) / light, 1).astype(np.float32)


@cache
def _power_table(exponent: float) -> Float32[np.ndarray, " level"]:
    return (np.linspace(0, 1, LEVELS) ** (2 * exponent)).astype(np.float32)


@cache
def _linear_table(transfer: int) -> Float32[np.ndarray, " level"]:
    """Return the inverse OETF of HLG, or the EOTF of PQ in units of the reference white."""
    signal = np.minimum(np.arange(LEVELS) / WHITE_LEVEL, 1)
    if transfer == HLG:
        bright = (np.exp((signal - 0.55991073) / 0.17883277) + 0.28466892) / 12
        return np.where(signal <= 0.5, signal**2 / 3, bright).astype(np.float32)
    return (_from_pq(signal) * PQ_PEAK_NITS / WHITE_NITS).astype(np.float32)


def _from_pq(signal: np.ndarray) -> np.ndarray:
    root = signal ** (1 / PQ_M2)
    return (np.maximum(root - PQ_C1, 0) / (PQ_C2 - PQ_C3 * root)) ** (1 / PQ_M1)


def _to_pq(light: np.ndarray) -> np.ndarray:
    power = light**PQ_M1
    return ((PQ_C1 + PQ_C2 * power) / (1 + PQ_C3 * power)) ** PQ_M2
