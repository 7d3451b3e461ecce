"""Computes the audio inputs of an ONNX file by the steps in its metadata, with their numbers, and without gblend."""

import math

import av
import numpy as np

from tests.support.onnx_frames import burst_times_s
from tests.support.onnx_steps import Steps, decode_track, planned_s, spread_starts, video_starts

WHOLE = [(0.0, math.inf)]


def resampled_pieces(steps, track, rate_hz, excerpts_s=WHOLE):
    """Return the start and the mono samples of each piece of audio without a gap."""
    pieces = []
    next_s = -math.inf
    for frame, time_s in zip(track.frames, track.times_s, strict=True):
        length_s = frame.samples / frame.sample_rate
        if not any(start_s < time_s + length_s and time_s < end_s for start_s, end_s in excerpts_s):
            next_s = -math.inf
            continue
        if abs(time_s - next_s) > steps.number("lies more than # s from"):
            pieces.append((time_s, []))
            next_s = time_s
        pieces[-1][1].append(frame)
        next_s += length_s
    return [(start_s, resample(steps, frames, rate_hz)) for start_s, frames in pieces]


def resample(steps, frames, rate_hz):
    options = {"rematrix_maxval": str(steps.number("rematrix_maxval=#"))}
    resampler = av.AudioResampler(format="flt", layout="mono", rate=rate_hz, options=options)
    return np.concatenate([each.to_ndarray()[0] for frame in [*frames, None] for each in resampler.resample(frame)])


def mono_samples(steps, track, rate_hz, duration_s, excerpts_s=WHOLE):
    """Return the samples of a file, and the time at which the audio ends in them; None for both without audio."""
    pieces = resampled_pieces(steps, track, rate_hz, excerpts_s)
    parts = []
    for start_s, end_s in excerpts_s:
        part = np.full(round((min(end_s, duration_s) - start_s) * rate_hz), np.nan)
        for piece_s, samples in pieces:
            numbers = round((piece_s - start_s) * rate_hz) + np.arange(len(samples))
            is_inside = (numbers >= 0) & (numbers < len(part))
            part[numbers[is_inside]] = samples[is_inside]
        parts.append(part)
    joined = np.concatenate(parts)
    (with_audio,) = np.nonzero(~np.isnan(joined))
    if not len(with_audio):
        return None, None
    return np.nan_to_num(joined).clip(-1, 1), (with_audio[-1] + 1) / rate_hz


def excerpts_of(steps, stated_s, duration_s):
    total_s = steps.number("which last # s together")
    if total_s is None:
        return WHOLE
    duration_s = planned_s(steps, stated_s, duration_s)
    if duration_s <= total_s:
        return [(0.0, total_s)]
    count = math.ceil(total_s / steps.number(f"ceil({total_s} / #)"))
    starts_s = ((np.arange(count) + 0.5) * duration_s - steps.number("d - # / 2) / c") / 2) / count
    return [(start_s, start_s + total_s / count) for start_s in starts_s]


def mel_filters(steps, bins_hz):
    def mel(hz):
        return steps.number("mel scale # ln") * np.log(1 + hz / steps.number("(1 + Hz / #)"))

    edges = np.linspace(mel(steps.number("lie from # Hz")), mel(steps.number("Hz to # Hz")), steps.number("# edges"))
    bins = mel(bins_hz)
    if "It is linear in Hz" in steps:
        edges = steps.number("(1 + Hz / #)") * (np.exp(edges / steps.number("mel scale # ln")) - 1)
        bins = bins_hz
    bands = range(steps.number("with # triangular"))
    filters = np.column_stack([np.interp(bins, edges[band : band + 3], [0, 1, 0]) for band in bands])
    return filters / filters.sum(axis=0) if "divided by their sum" in steps else filters


def whole_logmel(steps, samples, rate_hz, duration_s):
    if "Subtract the mean of all samples" in steps:
        samples = samples - samples.mean()
    hop_s = steps.number("h = # / r") / rate_hz
    count = max(1, math.ceil((duration_s - steps.number("ceil((d - #) / h)")) / hop_s))
    within = np.arange(steps.number("N = # samples"))
    numbers = steps.number("from number # i") * np.arange(count)[:, None] - (steps.number(" i - # on") or 0) + within
    frames = np.where((numbers >= 0) & (numbers < len(samples)), samples.take(numbers, mode="clip"), 0)
    if "Subtract from each frame its mean" in steps:
        frames = frames - frames.mean(axis=1, keepdims=True)
    if emphasis := steps.number("from each sample # times"):
        frames = frames - emphasis * frames[:, np.maximum(0, within - 1)]
    period = len(within) - ("k / (N - 1)" in steps)
    fft = steps.number("zeros up to # samples")
    spectrum = np.abs(np.fft.rfft(frames * (0.5 - 0.5 * np.cos(2 * np.pi * within / period)), fft))
    sums = spectrum ** (1 + ("squared magnitude" in steps)) @ mel_filters(steps, np.fft.rfftfreq(fft, 1 / rate_hz))
    return logarithm(steps, sums).astype(np.float16).astype(float)


def logarithm(steps, sums):
    if gain := steps.number("Multiply each sum by #,"):
        return np.where(gain * sums > np.e, np.log(np.maximum(gain * sums, np.e)), gain * sums / np.e)
    if offset := steps.number("ln(x + #)"):
        return np.log(sums + offset)
    return np.log(np.maximum(sums, steps.number("ln(max(x, #))")))


def count_frames(steps, video):
    if "has n = f frames" in steps:
        return len(burst_times_s(steps, video))
    return max(1, math.ceil(steps.number("n = max(1, ceil(# (d") * (video.end_s - steps.number("(d - #))) frames"))))


def window_starts_s(steps, video, audio_end_s):
    if "All have the same audio" in steps:
        return np.zeros(steps.number("Cut # windows"))
    starts = None
    if video is not None and "A video has n" in steps:
        starts = video_starts(steps, count_frames(steps, video))
    if starts is None:
        last = steps.number("floor(# (E - L)") * (audio_end_s - steps.number("L = # s")) + steps.number("L) + #)")
        starts = spread_starts(steps, math.floor(last))
    return starts / steps.number("t = s / # s")


def logmel_window(steps, logmel, start_s):
    numbers = np.arange(steps.number("M = # frames"))
    if "modulo the number of its frames" in steps:
        return logmel[numbers % len(logmel)]
    hop_s = steps.number("h = # / r") / steps.number("For the log-mel, r = # Hz")
    if "number round(t / h) + i" in steps:
        positions = round(start_s / hop_s) + numbers[:, None]
    else:
        count = steps.number("Q = # positions") or 1
        parts = numbers[:, None] + np.arange(count) / count
        positions = (start_s + parts * steps.number("L = # s") / len(numbers)) / hop_s
    bands = np.vstack([logmel, np.full(logmel.shape[1], steps.number("all values are #"))]).T
    return np.column_stack([np.interp(positions, np.arange(len(band)), band).mean(axis=1) for band in bands])


def waveform_window(steps, waveform, start_s):
    count = steps.number("of a window has # samples")
    if "A shorter waveform repeats" in steps:
        return waveform[np.arange(count) % len(waveform)]
    samples = waveform[round(start_s * steps.number("For the waveform, r = # Hz")) :][:count]
    return np.pad(samples, (0, count - len(samples)))


def audio_inputs(metadata, path):
    """Return the windows of the log-mel and the waveform by name, without those that the file lacks."""
    steps = Steps(metadata["audio_steps"])
    audio = decode_track(path, "audio")
    if audio is None:
        return {}
    video = decode_track(path, "video")
    own_rate_hz = steps.number("end of its audio at # Hz")
    last_s, last = resampled_pieces(steps, audio, own_rate_hz)[-1]
    duration_s = last_s + len(last) / own_rate_hz if video is None else video.end_s
    whole = {}
    ends_s = {}
    if rate_hz := steps.number("For the log-mel, r = # Hz"):
        samples, ends_s["log-mel"] = mono_samples(steps, audio, rate_hz, duration_s)
        if samples is not None:
            whole["logmel"] = whole_logmel(steps, samples, rate_hz, duration_s)
    if rate_hz := steps.number("For the waveform, r = # Hz"):
        excerpts_s = excerpts_of(steps, (video or audio).stated_s, duration_s)
        samples, ends_s["waveform"] = mono_samples(steps, audio, rate_hz, duration_s, excerpts_s)
        if samples is not None:
            levels = steps.number("sample to a multiple of 1 / #")
            whole["waveform"] = np.rint(samples * levels) / levels
    if not whole:
        return {}
    end_s = next((end_s for name, end_s in ends_s.items() if f"in the samples for the {name}" in steps), None)
    starts_s = window_starts_s(steps, video, end_s)
    cut = {"logmel": logmel_window, "waveform": waveform_window}
    return {name: np.float32([cut[name](steps, values, at_s) for at_s in starts_s]) for name, values in whole.items()}
