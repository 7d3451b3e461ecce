"""The log-mel recipes for audio of 16 kHz, computed without gblend. Each returns the frames that lie in the audio."""

import numpy as np
import torch
import torchaudio
from numpy.lib.stride_tricks import sliding_window_view


def spectrum(samples, *, window, fft):
    hann = torch.hann_window(window, periodic=True, dtype=torch.float64).numpy()
    return np.abs(np.fft.rfft(sliding_window_view(samples, window)[::160] * hann, fft))


def gblend_40(samples):
    filters = torchaudio.functional.melscale_fbanks(129, 0.0, 8000.0, 40, 16_000, mel_scale="htk").double().numpy()
    energy = spectrum(np.pad(samples, (128, 0)), window=256, fft=256) ** 2 @ (filters / filters.sum(axis=0)) * 1.0807e9
    return np.where(energy > np.e, np.log(np.maximum(energy, np.e)), energy / np.e)


def vggish_64(samples):
    lowest, highest, *bins = 1127.0 * np.log(1.0 + np.array([125.0, 7500.0, *np.arange(257) * 31.25]) / 700.0)
    edges = np.linspace(lowest, highest, 66)
    filters = np.array([np.interp(bins, edges[band : band + 3], [0.0, 1.0, 0.0]) for band in range(64)]).T
    return np.log(spectrum(samples, window=400, fft=512) @ filters + 0.01)


def ast_128(samples):
    waveform = torch.from_numpy(samples - samples.mean())[None]
    return torchaudio.compliance.kaldi.fbank(
        waveform, htk_compat=True, use_energy=False, window_type="hanning", num_mel_bins=128, dither=0.0
    ).numpy()


REFERENCES = {"gblend-40": gblend_40, "vggish-64": vggish_64, "ast-128": ast_128}
