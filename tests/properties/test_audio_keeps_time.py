"""Audio stays at its time stamps if they are irregular, or if many packets are lost.

The source is a tone that rises steadily. So the pitch at any moment of a clip tells from when its audio is.
"""

from fractions import Fraction

import av
import numpy as np
import pytest

import gblend as gb
from tests.support.cases import seeds

pytestmark = pytest.mark.slow

DURATION_S = 8.0
LOWEST_HZ = 400.0
RISE_HZ_PER_S = 400.0
STORED_RATE_HZ = 16_000
FRAME_SAMPLES = 256

MAX_DRIFT_S = 0.1 + 0.03
"""Jumps are taken for rounding until they add up to 0.1 s. The rest is for the jitter and the length of a frame."""

FORMATS = [("mkv", "pcm_s16le"), ("mkv", "aac"), ("webm", "libopus"), ("mp4", "aac")]


def write_with_gaps(path, codec, rng):
    """Write the tone by a clock that may be too fast or too slow. Leave out some packets."""
    rate_hz = 48_000 if codec == "libopus" else int(rng.choice([32_000, 44_100, 48_000]))
    loss, speed = rng.choice([(0.1, 1.0), (0.2, 1.0), (0.1, 0.97), (0.0, 1.05)])
    # The pitch follows the time stamps, whatever the speed is.
    times_s = np.arange(round(DURATION_S * rate_hz * speed)) / rate_hz / speed
    tone = np.float32(0.5 * np.sin(2 * np.pi * np.cumsum(LOWEST_HZ + RISE_HZ_PER_S * times_s) / rate_hz))
    with av.open(str(path), "w") as file:
        stream = file.add_stream(codec, rate=rate_hz, layout="mono")
        packets = []
        for at in range(0, len(tone), 1024):
            frame = av.AudioFrame.from_ndarray(tone[None, at : at + 1024], format="fltp", layout="mono")
            frame.sample_rate = rate_hz
            frame.time_base = Fraction(1, rate_hz)
            frame.pts = at
            packets += stream.encode(frame)
        file.mux(packets[:2])
        for packet in packets[2:]:
            packet.pts = packet.dts = round(packet.pts / speed + rng.uniform(-0.004, 0.004) / packet.time_base)
            if rng.random() >= loss:
                file.mux(packet)


def time_of_pitch_s(frequency_hz):
    return (frequency_hz - LOWEST_HZ) / RISE_HZ_PER_S


def assert_waveform_in_time(waveform, start_s):
    frames = waveform[: len(waveform) // FRAME_SAMPLES * FRAME_SAMPLES].reshape(-1, FRAME_SAMPLES)
    pitch_hz = np.abs(np.fft.rfft(frames * np.hanning(FRAME_SAMPLES), STORED_RATE_HZ)).argmax(axis=1)
    times_s = start_s + (np.arange(len(frames)) + 0.5) * FRAME_SAMPLES / STORED_RATE_HZ
    is_heard = frames.std(axis=1) > 0.1
    assert is_heard.mean() > 0.6
    # The phase jumps where two packets meet, which misplaces the peak of that frame.
    assert np.quantile(np.abs(time_of_pitch_s(pitch_hz) - times_s)[is_heard], 0.85) < MAX_DRIFT_S


def assert_logmel_in_time(logmel, start_s):
    edges_s = time_of_pitch_s(700 * np.expm1(np.linspace(0, np.log1p(8000 / 700), 42)))
    band = logmel.argmax(axis=1)
    times_s = start_s + 0.01 * np.arange(len(logmel))
    is_in_band = (edges_s[band] - MAX_DRIFT_S < times_s) & (times_s < edges_s[band + 2] + MAX_DRIFT_S)
    is_heard = logmel.max(axis=1) > logmel.max() - 5
    assert is_heard.mean() > 0.6
    assert is_in_band[is_heard].mean() > 0.95


@pytest.mark.parametrize("seed", seeds(3))
@pytest.mark.parametrize(("container", "codec"), FORMATS)
def test_short_gaps_and_irregular_time_stamps_add_up_to_no_drift(container, codec, seed, tmp_path):
    rng = np.random.default_rng([seed, FORMATS.index((container, codec))])
    write_with_gaps(tmp_path / f"tone.{container}", codec, rng)
    spans = [(None, None), (round(rng.uniform(1, 3), 3), 7.5)]
    rows = [{"path": f"tone.{container}", "start": at, "end": end, "label": "a", "split": "train"} for at, end in spans]
    manifest = gb.Manifest.from_table(rows, videos=tmp_path)
    dataset = gb.preprocess(manifest, out=tmp_path / "data", max_cpus=1, modalities=("logmel", "waveform"))
    stored = gb.ClipDataset(dataset.path)
    for row in manifest.table.to_pylist():
        inputs = stored[stored.clip_ids.index(row["clip_id"])]["inputs"]
        start_s = row["start_s"] or 0.0
        assert start_s + len(inputs["waveform"]) / STORED_RATE_HZ == pytest.approx(row["end_s"] or DURATION_S, abs=0.3)
        assert_waveform_in_time(inputs["waveform"].numpy(), start_s)
        assert_logmel_in_time(inputs["logmel"].numpy(), start_s)
