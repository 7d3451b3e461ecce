"""Make one mono array of the decoded audio of a clip.

Every piece of audio is placed where its time stamp says. A gap in the audio therefore stays a gap, and nothing after it
shifts.

FFmpeg's resampler mixes all usual layouts to mono, but not nine unnamed channels or ambisonic audio. Channels in an
unusual order crash PyAV, which frees their list twice. Editing programs and FFmpeg itself write such orders for
uncompressed audio in QuickTime files. `unmixable_channels` therefore removes the order from the decoder before the
first frame, and `MonoMixer` applies the weights of the resampler.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import accumulate, pairwise, product
from typing import Any

import av
import numpy as np
from av.audio.fifo import AudioFifo
from av.audio.resampler import AudioResampler
from av.error import FFmpegError
from jaxtyping import Float32

from gblend.pipelines.decoding.clip_types import SILENT_PEAK

MAX_JITTER_S = 0.1
"""Time stamps that jump by more than this mark a gap. Smaller jumps are rounding."""

SAMPLES_AT_ONCE = 32_768
"""Samples that are resampled together, because a call takes as long as resampling a few hundred."""

CANCELLED_POWER, CANCELLED_FRACTION = 0.2, 0.25
"""Channels cancel if their mix has less than `CANCELLED_POWER` of the power that unrelated channels would give.
That is 10 dB below the mix of equal channels. It must hold for `CANCELLED_FRACTION` of the audio, because effects in
music cancel for moments."""

FAR_BEYOND_FULL_SCALE = 1.5
"""Float audio that was made from a loud MP3 exceeds 1 by less. Clipping such peaks changes little."""

LOUDEST_CLICK, MAX_CLICKS_FRACTION = 4.0, 0.01
"""Up to this peak, so few samples beyond full scale are clicks, and no sign of a wrong scale."""

SAMPLE_TYPES = {"u8": np.uint8, "s16": np.int16, "s32": np.int32, "s64": np.int64, "flt": np.float32, "dbl": np.float64}

EVERY_NTH = 13
"""Stride of the samples from which the power is estimated.
A prime, because the periods of test tones are round numbers."""

MAX_PLANES = 7
"""Most planar channels that PyAV can read.
One inverted channel among more cancels little."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodedAudio:
    """The audio of a clip, mixed to mono."""

    samples: Float32[np.ndarray, " sample"]
    """Values in [-1, 1], from the start of the clip to its end. Samples without audio are 0."""
    start_s: float
    """Start of the audio, in seconds from the start of the clip. Samples before it are padding."""
    end_s: float
    """End of the audio. Samples after it are padding."""


@dataclass(slots=True)
class _Segment:
    """Audio without a gap."""

    start_s: float
    pieces: list[np.ndarray] = field(default_factory=list)
    samples: int = 0


class AudioJoiner:
    """Mixes the audio of one clip to mono, resamples it and joins the pieces."""

    def __init__(
        self,
        *,
        start_s: float,
        span_s: float,
        rate_hz: int,
        other: "AudioJoiner | None" = None,
        excerpts_s: Sequence[tuple[float, float]] = ((0.0, np.inf),),
        is_float_pcm: bool = False,
    ) -> None:
        """Start a clip, of which only ``excerpts_s`` are kept. ``other`` gets the same audio, for another rate.

        With ``is_float_pcm``, samples beyond full scale are the file's own, and not those of a decoder.
        """
        self.is_clipped = False  # Whether `join` has cut off such samples far beyond full scale.
        self._is_float_pcm = is_float_pcm
        self._source_peak = 0.0  # Of float PCM.
        self._excerpts_s, self._excerpt = excerpts_s, 0
        self._dropped_until_s = 0.0
        self.done = False  # The clip needs no more audio.
        self._start_s, self._span_s, self._rate_hz = start_s, span_s, rate_hz
        self.other = other
        self._resampler: AudioResampler | None = None
        self._queue = AudioFifo()
        self._format: tuple[str, str, int] | None = None
        self._segments: list[_Segment] = []
        self._next_s = 0.0
        self._heard_s = self._cancelled_s = 0.0

    @property
    def cancelled_s(self) -> float:
        """For how long the channels cancel in the mix; 0 if they do so only for moments."""
        return self._cancelled_s if self._cancelled_s >= CANCELLED_FRACTION * self._heard_s else 0.0

    @property
    def end_s(self) -> float:
        """End of the audio so far, from the start of the clip."""
        return max([self._dropped_until_s, *(s.start_s + s.samples / self._rate_hz for s in self._segments)])

    @property
    def next_needed_s(self) -> float:
        """Start in the file of the excerpt that is not complete yet; the end of the clip if there is none."""
        is_complete = self._excerpt == len(self._excerpts_s)
        own_s = self._start_s + (self._span_s if is_complete else self._excerpts_s[self._excerpt][0])
        return own_s if self.other is None else min(own_s, self.other.next_needed_s)

    @property
    def gaps_s(self) -> float:
        """Total length of the gaps between the pieces, within the excerpts."""
        ends_s = [segment.start_s + segment.samples / self._rate_hz for segment in self._segments]
        starts_s = [segment.start_s for segment in self._segments[1:]]
        gaps_s = product(zip(ends_s, starts_s, strict=False), self._excerpts_s)
        return sum((max(0.0, min(gap[1], excerpt[1]) - max(gap[0], excerpt[0])) for gap, excerpt in gaps_s), start=0.0)

    def push(self, frame: Any, time_s: float) -> None:
        """Add the next piece of audio. ``time_s`` is its start, from the start of the file."""
        if self.other is not None:
            self.other.push(frame, time_s)
        time_s -= self._start_s
        lasts_s = frame.samples / frame.sample_rate
        if time_s >= self._span_s:
            self.done = True
            return
        if time_s + lasts_s <= 0:
            return
        while self._excerpt < len(self._excerpts_s) and time_s >= self._excerpts_s[self._excerpt][1]:
            self._excerpt += 1
        if self._excerpt == len(self._excerpts_s) or time_s + lasts_s <= self._excerpts_s[self._excerpt][0]:
            self._dropped_until_s, self._next_s = time_s + lasts_s, -np.inf
            return
        format = (frame.format.name, frame.layout.name, frame.sample_rate)
        if self._resampler is None or format != self._format or abs(time_s - self._next_s) > MAX_JITTER_S:
            self._end_segment()
            self._format = format
            # Without the option FFmpeg mixes loud stereo to 1.4 of full scale, and clipping would distort it.
            self._resampler = AudioResampler(
                format="flt", layout="mono", rate=self._rate_hz, options={"rematrix_maxval": "1.0"}
            )
            self._segments.append(_Segment(start_s=time_s))
            self._next_s = time_s
        self._next_s += lasts_s
        frame.pts = None  # The queue would refuse small gaps between time stamps.
        self._queue.write(frame)
        if self._queue.samples >= SAMPLES_AT_ONCE:
            self._resample(self._queue.read())

    def flush(self) -> None:
        """Add the audio that the resampler still holds."""
        if self.other is not None:
            self.other.flush()
        self._end_segment()

    def join(self, duration_s: float) -> DecodedAudio | None:
        """Return the excerpts of [0, duration_s), one after the other, or None if they have no sample."""
        counts = [max(0, round((min(end_s, duration_s) - at_s) * self._rate_hz)) for at_s, end_s in self._excerpts_s]
        samples = np.zeros(sum(counts), np.float32)
        first, last = len(samples), 0
        for segment in self._segments:
            if not segment.pieces:
                continue
            audio = np.concatenate(segment.pieces)
            for (at_s, _), (low, high) in zip(self._excerpts_s, pairwise(accumulate(counts, initial=0)), strict=True):
                offset = low + round((segment.start_s - at_s) * self._rate_hz)
                start, end = max(offset, low), min(offset + len(audio), high)
                if start < end:
                    samples[start:end] = audio[start - offset : end - offset]
                    first, last = min(first, start), max(last, end)
        if first >= last:
            return None
        # A damaged AAC packet can decode to NaN or to thousands; intact audio exceeds 1 by a little.
        np.nan_to_num(samples, copy=False, nan=0.0, posinf=0.0, neginf=0.0)
        # Neither peak is enough: resampling overshoots, and the pieces of the source reach beyond the clip.
        if self._source_peak > FAR_BEYOND_FULL_SCALE and (peak := peak_of(samples)) > FAR_BEYOND_FULL_SCALE:
            self.is_clipped = peak > LOUDEST_CLICK or bool(np.mean(np.abs(samples) > 1) > MAX_CLICKS_FRACTION)
        np.clip(samples, -1.0, 1.0, out=samples)
        return DecodedAudio(samples=samples, start_s=first / self._rate_hz, end_s=last / self._rate_hz)

    def _end_segment(self) -> None:
        if self._resampler is not None:
            rest = self._queue.read()
            if rest is not None:
                self._resample(rest)
            self._resample(None)
            self._resampler, self._queue = None, AudioFifo()

    def _resample(self, frame: Any) -> None:
        assert self._resampler is not None
        if frame is not None and (power := mixed_power(frame)) is not None:
            lasts_s = frame.samples / frame.sample_rate
            self._heard_s += lasts_s
            self._cancelled_s += lasts_s if power < CANCELLED_POWER else 0.0
        if frame is not None and self._is_float_pcm:  # Its channels are interleaved.
            count = frame.samples * len(frame.layout.channels)
            source = np.frombuffer(frame.planes[0], SAMPLE_TYPES[frame.format.name], count)
            self._source_peak = max(self._source_peak, peak_of(source))
        for piece in self._resampler.resample(frame):
            samples: Any = piece.planes[0]  # A buffer, which PyAV's types do not say.
            values = np.frombuffer(samples, np.float32, piece.samples)  # A view: copies would take a tenth of the time.
            self._segments[-1].pieces.append(values)
            self._segments[-1].samples += len(values)


def peak_of(samples: np.ndarray) -> float:
    """Return the largest magnitude of the finite samples.

    >>> peak_of(np.array([0.5, -2.0, np.inf, np.nan]))
    2.0
    """
    return float(np.abs(samples).max(where=np.isfinite(samples), initial=0.0))


CHANNELS = (
    *("FL", "FR", "FC", "LFE", "BL", "BR", "FLC", "FRC", "BC", "SL", "SR", "TC", "TFL", "TFC", "TFR", "TBL", "TBC"),
    *("TBR", "DL", "DR", "WL", "WR", "SDL", "SDR", "LFE2", "TSL", "TSR", "BFC", "BFL", "BFR", "SSL", "SSR"),
    *("TTL", "TTR"),
)
"""FFmpeg's names of channels in their usual order."""

WEIGHTS = {"FC": 1.0, "FL": 0.5**0.5, "FR": 0.5**0.5, "LFE": 0.0, "LFE2": 0.0, "AMBI0": 1.0}
"""Weights of some channels in the mono mix.
The first ambisonic channel is the signal of a single microphone."""


def channel_weights(names: Sequence[str]) -> Float32[np.ndarray, " channel"]:
    """Return the weight of each channel in the mono mix.

    The weights sum to 1.

    >>> channel_weights(["FR", "FL"]).tolist(), channel_weights(["LFE", "FC"]).tolist()
    ([0.5, 0.5], [0.0, 1.0])
    >>> channel_weights(["AMBI0", "AMBI1", "AMBI2", "AMBI3"]).tolist()
    [1.0, 0.0, 0.0, 0.0]
    """
    weights = [WEIGHTS.get(name, 0.0 if name.startswith("AMBI") else 0.5) for name in names]
    return np.array(weights, np.float32) / np.float32(sum(weights) or 1.0)


def mixed_power(frame: Any) -> float | None:
    """Return the power of a frame's mono mix relative to a mix of unrelated channels; None for silence or mono."""
    names, kind = [channel.name for channel in frame.layout.channels], SAMPLE_TYPES[frame.format.packed.name]
    if len(names) < 2 or (frame.format.is_planar and len(names) > MAX_PLANES):
        return None
    if frame.format.is_planar:
        channels = [np.frombuffer(plane, kind, frame.samples) for plane in frame.planes]
    else:
        channels = np.frombuffer(frame.planes[0], kind, frame.samples * len(names)).reshape(-1, len(names)).T
    full_scale = 1.0 if np.issubdtype(kind, np.floating) else 2.0 ** (frame.format.bits - 1)
    with np.errstate(all="ignore"):  # Damaged packets decode to any number.
        audio = np.array([channel[::EVERY_NTH] for channel in channels], np.float32)
        audio -= audio.mean(axis=1, keepdims=True)
        audio *= channel_weights(names)[:, None] / np.float32(full_scale)
        unrelated, mixed = float(np.square(audio).sum()), float(np.square(audio.sum(axis=0)).sum())
    return mixed / unrelated if SILENT_PEAK**2 * audio.shape[1] < unrelated < np.inf else None


def unmixable_channels(codec_context: Any) -> list[str]:
    """Return the names of the channels if `MonoMixer` must mix them. The decoder must not be open yet."""
    layout = codec_context.layout
    names = [channel.name for channel in layout.channels]
    if "(" in layout.name and not _is_usual_order(names):
        # PyAV frees the old list together with `layout`, so the decoder must lose it before.
        codec_context.layout = f"{len(names)} channels"
        # Decoders of compressed audio put the channels into the usual order themselves.
        return names if codec_context.name.startswith("pcm_") else []
    return [] if not names or _can_resample(layout.name) else names


def _is_usual_order(names: Sequence[str]) -> bool:
    """Tell whether channels are in the order of `CHANNELS`.

    >>> _is_usual_order(["FL", "FR"]), _is_usual_order(["FR", "FL"]), _is_usual_order(["FL", "FL"])
    (True, False, False)
    """
    known = [CHANNELS.index(name) for name in names if name in CHANNELS]
    return known == sorted(set(known)) and len(known) == len(names)


@cache
def _can_resample(layout: str) -> bool:
    """Try whether the resampler can mix a layout to mono."""
    silence = av.AudioFrame(format="flt", layout=layout, samples=64)
    silence.sample_rate = 16_000
    try:
        AudioResampler(format="flt", layout="mono", rate=16_000).resample(silence)
    except FFmpegError:
        return False
    return True


class MonoMixer:
    """Mixes the frames of one stream to mono."""

    def __init__(self, channels: Sequence[str]) -> None:
        """Take the result of `unmixable_channels`."""
        self._weights = channel_weights(channels)
        self._to_packed: AudioResampler | None = None

    def mix(self, frame: Any) -> Any:
        """Return a frame as mono audio."""
        if self._to_packed is None:
            # PyAV cannot read frames that have eight channels or more, each in an array of its own.
            self._to_packed = AudioResampler(format="flt", layout=frame.layout.name, rate=frame.sample_rate)
        (packed,) = self._to_packed.resample(frame)
        audio = packed.to_ndarray().reshape(-1, len(self._weights)) @ self._weights
        mono = av.AudioFrame.from_ndarray(audio[None], format="flt", layout="mono")
        mono.sample_rate, mono.pts, mono.time_base = frame.sample_rate, frame.pts, frame.time_base
        return mono
