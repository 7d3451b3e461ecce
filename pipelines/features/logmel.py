"""Compute log-mel spectrograms with one of three formulas. `gblend.schemas.logmel` has the numbers of every recipe.

All use the mel scale 1127 ln(1 + f / 700) and triangular filters.

- ``gblend`` follows the paper's released code: power spectrum, periodic Hann windows centred at ``i * hop``, and
  filters that are linear in Hz with weights that sum to 1. After a gain of 1.0807e9 it takes ln x above e and x / e
  below, which is continuous and never negative. The paper does not say whether its filters are linear in Hz or in mel.
- ``vggish`` takes the magnitude spectrum and ln(x + offset). Windows begin at ``i * hop``; filters are linear in mel.
- ``kaldi`` follows Kaldi as AST calls it: windows and filters as in ``vggish``, the steps of `_kaldi_windows`, the
  power spectrum and ln max(x, floor).

Every formula gives one frame for each hop in [0, duration). Samples outside the clip are zeros.

Every band must contain a frequency bin, which is checked. With gblend-40 at 16 kHz the bins are 62.5 Hz apart, so the
lowest band (0 to 91 Hz) has one bin and the next bands have two. Only ``kaldi`` allows empty bands, whose value is its
floor; one of AST's 128 bands is empty.
"""

from collections.abc import Callable
from functools import lru_cache

import cv2
import numpy as np
from jaxtyping import Float16, Float32

from gblend.errors import InputError
from gblend.pipelines.decoding.stored_shape import stored_count
from gblend.schemas.logmel import CONSTANTS, LogmelSpec

FRAMES_AT_ONCE = 1000
"""Frames computed together: 10 s at 100 frames a second. Their arrays fit into the cache of a core."""

Samples = Float32[np.ndarray, " sample"]
Windows = Float32[np.ndarray, "frame window"]
Values = Float32[np.ndarray, "frame mel"]


def logmel(samples: Samples, *, duration_s: float, spec: LogmelSpec) -> Float16[np.ndarray, "frame mel"]:
    """Return the log-mel spectrogram of a clip: one frame for each hop in [0, duration_s).

    >>> logmel(np.zeros(16_000, np.float32), duration_s=1.0, spec=LogmelSpec()).shape
    (100, 40)
    >>> logmel(np.zeros(16_000, np.float32), duration_s=1.0, spec=LogmelSpec(recipe="ast-128")).shape
    (100, 128)
    """
    formulas: dict[str, Callable[[Windows, LogmelSpec], Values]] = {
        "gblend": _gblend,
        "vggish": _vggish,
        "kaldi": _kaldi,
    }
    if spec.formula == "kaldi":
        # AST subtracts the mean of the whole clip, and Kaldi then subtracts the mean of every window.
        samples = samples - samples.mean()
    windows = _windows(samples, stored_count(duration_s, spec.sample_rate_hz / spec.hop_samples), spec)
    values = np.empty((len(windows), spec.mels), np.float16)
    for start in range(0, len(windows), FRAMES_AT_ONCE):
        part = slice(start, start + FRAMES_AT_ONCE)
        values[part] = formulas[spec.formula](windows[part], spec)
    return values


def _windows(samples: Samples, frames: int, spec: LogmelSpec) -> Windows:
    """Return a view of the samples of each frame. Samples outside the clip are zeros."""
    window, hop = spec.window_samples, spec.hop_samples
    before = spec.fft_samples // 2 - (spec.fft_samples - window) // 2 if spec.formula == "gblend" else 0
    padded = np.zeros(max(before + len(samples), (frames - 1) * hop + window), np.float32)
    padded[before : before + len(samples)] = samples
    return np.lib.stride_tricks.sliding_window_view(padded, window)[::hop][:frames]


def _gblend(windows: Windows, spec: LogmelSpec) -> Values:
    energy = (_power(windows * _hann(spec.window_samples), spec) @ _filters_in_hz(spec)) * np.float32(
        CONSTANTS["gblend"]["gain"]
    )
    return np.where(energy > np.e, np.log(np.maximum(energy, np.float32(np.e))), energy / np.float32(np.e))


def _vggish(windows: Windows, spec: LogmelSpec) -> Values:
    magnitude = np.sqrt(_power(windows * _hann(spec.window_samples), spec))
    return np.log(magnitude @ _filters_in_mel(spec) + np.float32(spec.params.log_offset))


def _kaldi(windows: Windows, spec: LogmelSpec) -> Values:
    power = _power(_kaldi_windows(windows), spec)
    return np.log(np.maximum(power @ _filters_in_mel(spec), np.float32(CONSTANTS["kaldi"]["floor"])))


def _kaldi_windows(windows: Windows) -> Windows:
    """Subtract the mean, apply pre-emphasis and multiply by a symmetric Hann window.

    Pre-emphasis subtracts a share of the sample before. The first sample counts as its own predecessor.
    """
    windows = windows - windows.mean(axis=1, keepdims=True)
    before = np.concatenate([windows[:, :1], windows[:, :-1]], axis=1)
    return (windows - np.float32(CONSTANTS["kaldi"]["preemphasis"]) * before) * np.hanning(windows.shape[1]).astype(
        np.float32
    )


def _hann(samples: int) -> Samples:
    """Return a periodic Hann window."""
    return np.hanning(samples + 1)[:-1].astype(np.float32)


def _power(windows: Windows, spec: LogmelSpec) -> Float32[np.ndarray, "frame bin"]:
    """Return the power spectrum of each window.

    >>> tone = np.cos(2 * np.pi * np.arange(256) / 64).astype(np.float32)
    >>> _power(tone[None], LogmelSpec())[0, 3:6].round().tolist()
    [0.0, 16384.0, 0.0]
    """
    padded = np.zeros((len(windows), spec.fft_samples), np.float32)
    padded[:, : windows.shape[1]] = windows
    # OpenCV needs a tenth of the time of NumPy. Its rows are the real parts of bins 0 and 1, the imaginary part of bin
    # 1, and so on.
    squares = np.square(cv2.dft(padded, flags=cv2.DFT_ROWS))
    power = np.concatenate([squares[:, :1], squares[:, 1::2]], axis=1)
    power[:, 1 : (spec.fft_samples + 1) // 2] += squares[:, 2::2]
    return power


@lru_cache(maxsize=4)
def _filters_in_hz(spec: LogmelSpec) -> Float32[np.ndarray, "bin mel"]:
    """Return filters that are linear in Hz. The weights of each band sum to 1."""
    params = spec.params
    lowest, highest = _mel(np.array([params.min_hz, params.max_hz]))
    edges_hz = 700.0 * np.expm1(np.linspace(lowest, highest, spec.mels + 2) / 1127.0)
    filters = _triangles(_bins_hz(spec), edges_hz)
    _require_bins(filters, spec)
    return (filters / filters.sum(axis=0)).astype(np.float32)


@lru_cache(maxsize=4)
def _filters_in_mel(spec: LogmelSpec) -> Float32[np.ndarray, "bin mel"]:
    """Return filters that are linear in mel. Each band has weight 1 at its centre."""
    params = spec.params
    lowest, highest = _mel(np.array([params.min_hz, params.max_hz]))
    filters = _triangles(_mel(_bins_hz(spec)), np.linspace(lowest, highest, spec.mels + 2))
    if spec.formula != "kaldi":
        _require_bins(filters, spec)
    return filters.astype(np.float32)


def _bins_hz(spec: LogmelSpec) -> np.ndarray:
    return np.arange(spec.fft_samples // 2 + 1) * (spec.sample_rate_hz / spec.fft_samples)


def _triangles(bins: np.ndarray, edges: np.ndarray) -> np.ndarray:
    """Return the weight of each bin in each band. A band rises from its left edge to the next and falls to the third.

    >>> _triangles(np.array([0.0, 1.0, 2.0, 3.0]), np.array([0.0, 2.0, 4.0])).T.tolist()
    [[0.0, 0.5, 1.0, 0.5]]
    """
    left, centre, right = edges[:-2], edges[1:-1], edges[2:]
    rising = (bins[:, None] - left) / (centre - left)
    falling = (right - bins[:, None]) / (right - centre)
    return np.maximum(0.0, np.minimum(rising, falling))


def _mel(hz: np.ndarray) -> np.ndarray:
    return 1127.0 * np.log1p(hz / 700.0)


def _require_bins(filters: np.ndarray, spec: LogmelSpec) -> None:
    empty = int((filters.sum(axis=0) == 0).sum())
    if empty:
        raise InputError(f"{empty} of {spec.mels} mel bands hold no frequency bin; use fewer bands or a longer window")
