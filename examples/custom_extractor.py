"""A custom extractor: the dominant frequency and the loudness of the audio over time.

The dataset needs the modality ``waveform``. From the root of the repository:

    gblend embed --data DATA --encoder examples.custom_extractor:Pitch --name pitch
"""

from dataclasses import dataclass

import numpy as np

import gblend as gb


@dataclass(frozen=True)
class Pitch(gb.Extractor):
    """For every window of the audio: its strongest frequency in Hz, and its level in dB."""

    window_s: float = 0.05

    reads = "waveform"

    def __call__(self, clip: gb.Clip) -> np.ndarray | None:
        """Return (time, 2), or None if the audio is shorter than a window."""
        assert clip.waveform is not None  # Clips without the modality in `reads` are skipped.
        length = round(self.window_s * clip.sample_rate_hz)
        windows = clip.waveform[: len(clip.waveform) // length * length].reshape(-1, length)
        if not len(windows):
            return None
        spectrum = np.abs(np.fft.rfft(windows * np.hanning(length)))
        frequency_hz = spectrum.argmax(axis=1) * clip.sample_rate_hz / length
        level_db = 10 * np.log10(np.square(windows).mean(axis=1) + 1e-10)
        return np.stack([frequency_hz, level_db], axis=1)
