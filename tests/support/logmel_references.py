"""The formulas of the log-mel, computed without gblend. Each returns the frames that lie within the audio."""

import numpy as np
import torch
import torchaudio

from gblend.schemas.logmel import LogmelParams

PUBLISHED = {
    "gblend-40": LogmelParams(formula="gblend", window_s=0.016, mels=40, min_hz=0.0, max_hz=8000.0),
    "vggish-64": LogmelParams(formula="vggish", window_s=0.025, mels=64, min_hz=125.0, max_hz=7500.0, log_offset=0.01),
    "ast-128": LogmelParams(formula="kaldi", window_s=0.025, mels=128, min_hz=20.0, max_hz=8000.0),
}
"""The numbers of each recipe, for audio of 16 kHz and a hop of 10 ms."""


def reference_logmel(samples, params):
    rate_hz = params.sample_rate_hz
    window, hop = round(params.window_s * rate_hz), round(params.hop_s * rate_hz)
    fft = params.fft_samples or 2 ** int(np.ceil(np.log2(window)))
    formula = {"gblend": gblend, "vggish": vggish, "kaldi": kaldi}[params.formula]
    return formula(torch.from_numpy(samples).double(), params, window=window, hop=hop, fft=fft).numpy()


def gblend(samples, params, *, window, hop, fft):
    hann = torch.hann_window(window, dtype=torch.float64)
    spectrum = torch.stft(samples, fft, hop, window, hann, pad_mode="constant", return_complex=True)
    bands = (params.min_hz, params.max_hz, params.mels, params.sample_rate_hz)
    filters = torchaudio.functional.melscale_fbanks(fft // 2 + 1, *bands, mel_scale="htk").double()
    energy = spectrum[:, :-1].T.abs() ** 2 @ (filters / filters.sum(dim=0)) * 1.0807e9
    return torch.where(energy > np.e, energy.log(), energy / np.e)


def vggish(samples, params, *, window, hop, fft):
    magnitude = torch.fft.rfft(samples.unfold(0, window, hop) * torch.hann_window(window), fft).abs()
    frequencies_hz = np.array([params.min_hz, params.max_hz, *np.fft.rfftfreq(fft, 1 / params.sample_rate_hz)])
    lowest, highest, *bins = 1127.0 * np.log(1.0 + frequencies_hz / 700.0)
    edges = np.linspace(lowest, highest, params.mels + 2)
    filters = np.array([np.interp(bins, edges[band : band + 3], [0.0, 1.0, 0.0]) for band in range(params.mels)])
    return (magnitude @ torch.from_numpy(filters).T + params.log_offset).log()


def kaldi(samples, params, *, window, hop, fft):
    to_ms = 1000.001 / params.sample_rate_hz  # Kaldi rounds lengths down to whole samples.
    return torchaudio.compliance.kaldi.fbank(
        (samples - samples.mean())[None],
        htk_compat=True,
        window_type="hanning",
        sample_frequency=params.sample_rate_hz,
        frame_length=window * to_ms,
        frame_shift=hop * to_ms,
        num_mel_bins=params.mels,
        low_freq=params.min_hz,
        high_freq=params.max_hz,
    )
