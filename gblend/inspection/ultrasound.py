"""Notices recordings whose audio lies above what the stored sample rate keeps, such as the calls of bats."""

import av
import numpy as np
from av.error import FFmpegError

from gblend.pipelines.decoding.media_file import ANY_TAG_ENCODING
from gblend.storage.dataset_files import read_dataset_info, read_ledger
from gblend.storage.files import Store

FILES, SAMPLES = 9, 1 << 19
"""Number of files that are read, and of samples from the start of each."""

MOST = 0.5
"""Fraction of the energy from which its loss is worth a note. Speech and music have a few percent above 8 kHz."""


def ultrasound_note(data: str, videos: str) -> str:
    """Describe that resampling removes most of the audio of a dataset's local files; empty if it does not."""
    ledger, media, rate_hz = read_ledger(data), Store(videos), read_dataset_info(data).features.waveform.sample_rate_hz
    if ledger is None or not media.is_local:
        return ""
    # Only files that were decoded without a fault are opened in this process.
    uris = [row["uri"] for row in ledger.select(["uri", "status"]).to_pylist() if row["status"] == "ok"]
    fractions = [_fraction_above(media.path(uri), rate_hz / 2) for uri in uris[:: max(1, len(uris) // FILES)]]
    lost = [fraction for fraction in fractions if fraction > MOST]
    if 3 * len(lost) < len(fractions) or not lost:
        return ""
    return (
        f"in {len(lost)} of {len(fractions)} sampled files, {100 * np.median(lost):.0f} % of the audio's energy lies "
        f"above {rate_hz / 2000:g} kHz, which resampling to {rate_hz / 1000:g} kHz removes; slow the recordings down "
        "first, for example with `ffmpeg -i in.wav -af asetrate=16000 out.wav`"
    )


def _fraction_above(path: str, limit_hz: float) -> float:

    parts = []
    count = 0
    rate_hz = 0
    try:
        with open(path, "rb") as file, av.open(file, "r", **ANY_TAG_ENCODING) as container:
            resampler = av.AudioResampler(format="flt", layout="mono")
            for frame in container.decode(audio=0) if container.streams.audio else ():
                parts += [mono.to_ndarray()[0] for mono in resampler.resample(frame)]
                count += frame.samples
                rate_hz = frame.sample_rate
                if count >= SAMPLES:
                    break
    except (FFmpegError, OSError, ValueError):  # The file may be gone, or have no audio that PyAV reads this way.
        return 0.0
    if not parts:
        return 0.0
    samples = np.concatenate(parts)
    energy = np.abs(np.fft.rfft(samples - samples.mean())) ** 2
    return float(energy[np.fft.rfftfreq(len(samples), 1 / rate_hz) > limit_hz].sum() / (energy.sum() or 1.0))
