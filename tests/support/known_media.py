"""Media files whose frames and audio are formulas, so that the right value is known at any place and time."""

from dataclasses import dataclass
from fractions import Fraction

import av
import numpy as np
from av.video.reformatter import ColorRange
from hypothesis import strategies as st
from PIL import ExifTags, Image

MILLISECOND = Fraction(1, 1000)

VIDEO_CODECS = {
    "libx264": ("yuv420p", {"crf": "8", "g": "6", "preset": "veryfast"}),
    "mpeg4": ("yuv420p", {"qmin": "1", "qmax": "1", "g": "6", "bf": "2"}),
    "libvpx-vp9": ("yuv420p", {"lossless": "1", "g": "6", "cpu-used": "8", "deadline": "realtime"}),
    "mjpeg": ("yuv422p", {"qmin": "1", "qmax": "1"}),
    "ffv1": ("yuv444p10le", {}),
}
"""The pixel format and options of each encoder."""

CONTAINERS = {
    "mp4": (("libx264", "mpeg4"), ("aac", "flac", "libmp3lame")),
    "mov": (("libx264", "mjpeg"), ("pcm_s16le", "aac")),
    "mkv": (("ffv1", "libvpx-vp9", "libx264"), ("pcm_s16le", "flac", "libopus")),
}
"""The video and audio codecs of each container."""

MATRICES = {"bt601": (6, 0.299, 0.114), "bt709": (1, 0.2126, 0.0722)}
"""FFmpeg's tag of each color matrix, and the shares of red and blue in its luma."""

SAMPLE_RATES_HZ = {"libopus": [48_000], "libmp3lame": [44_100, 22_050]}
"""Rates for the codecs that do not take every rate."""

MONO_MIX = {"mono": (1.0,), "stereo": (1.0, 1.0), "5.1": (0.5**0.5, 0.5**0.5, 1.0, 0.0, 0.5, 0.5)}
"""The relative weight of each channel of a layout in FFmpeg's downmix."""


@dataclass(frozen=True, kw_only=True)
class Source:
    """A media file. Its height, width and pixel aspect are those of the coded frames, before the rotation."""

    container: str = "mp4"
    video_codec: str = "libx264"
    height: int = 48
    width: int = 64
    pixel_aspect: Fraction = Fraction(1)
    rotation_deg: int = 0
    mirrored: bool = False
    matrix: str = "bt601"
    is_tagged: bool = True
    full_range: bool = False
    intervals_s: tuple[float, ...] = (0.04,)
    """The times between frames, which repeat."""
    duration_s: float = 1.2
    audio_codec: str = "aac"
    sample_rate_hz: int = 44_100
    layout: str = "stereo"
    audio_start_s: float = 0.0

    @property
    def pts_s(self):
        times_s = np.cumsum([0.0, *self.intervals_s * round(self.duration_s / min(self.intervals_s))])
        return times_s[times_s < self.duration_s - 1e-6].round(3)

    @property
    def shown_size(self):
        """Height and width on a screen with square pixels."""
        size = self.height, float(self.width * self.pixel_aspect)
        return size[::-1] if self.rotation_deg % 180 else size

    @property
    def has_lossy_audio(self):
        return self.audio_codec not in ("pcm_s16le", "flac")

    def frame_on_screen(self, time_s):
        return int(np.searchsorted(self.pts_s, time_s + 1e-9)) - 1

    def mono(self, times_s):
        """Return the downmix at some times."""
        weights = MONO_MIX[self.layout]
        mix = sum(weight * chirp(channel, times_s) for channel, weight in enumerate(weights)) / sum(weights)
        return np.where((times_s >= self.audio_start_s) & (times_s < self.duration_s), mix, 0.0)


@st.composite
def sources(draw, *, min_side_px=24, intervals_s=None):
    container = draw(st.sampled_from(list(CONTAINERS)))
    video_codec, audio_codec = (draw(st.sampled_from(codecs)) for codecs in CONTAINERS[container])
    height, width = (draw(st.integers(min_side_px, 100)) for _ in range(2))
    if video_codec == "libx264":  # It refuses odd sizes in 4:2:0.
        height, width = height + height % 2, width + width % 2
    constant = st.sampled_from([25, 30, 30_000 / 1001, 24_000 / 1001, 10, 15, 60]).map(lambda fps: (1 / fps,))
    variable = st.lists(st.sampled_from([0.02, 0.033, 0.05, 0.13]), min_size=2, max_size=4).map(tuple)
    is_lossless = audio_codec in ("pcm_s16le", "flac")
    return Source(
        container=container,
        video_codec=video_codec,
        height=height,
        width=width,
        pixel_aspect=draw(st.sampled_from([Fraction(1), Fraction(4, 3)])) if video_codec == "libx264" else Fraction(1),
        rotation_deg=draw(st.sampled_from([0, 90, 180, 270])),
        mirrored=draw(st.booleans()),
        matrix="bt601" if video_codec == "mjpeg" else draw(st.sampled_from(list(MATRICES))),
        full_range=video_codec == "mjpeg" or (video_codec != "mpeg4" and draw(st.booleans())),
        intervals_s=draw(constant | variable if intervals_s is None else intervals_s),
        audio_codec=audio_codec,
        sample_rate_hz=draw(st.sampled_from(SAMPLE_RATES_HZ.get(audio_codec, [44_100, 48_000, 16_000, 8000]))),
        layout=draw(st.sampled_from(list(MONO_MIX)[: 3 if is_lossless else 2])),
        audio_start_s=draw(st.sampled_from([0.0, 0.25])) if is_lossless else 0.0,
    )


def chirp(channel, times_s):
    """Return a channel: a rising tone of its own, whose loudness changes within each hop of a log-mel."""
    envelope = 0.3 * (1.2 + np.sin(2 * np.pi * 11 * times_s + channel))
    return envelope * np.sin(2 * np.pi * ((300 + 170 * channel) * times_s + 80 * times_s**2))


def waves(number, time_s, y, x):
    """Return the red, green and blue of a frame at places from 0 to 1. Frames differ, and none is symmetric."""
    rng = np.random.default_rng(number)
    phases, tint = rng.uniform(0, 2 * np.pi, 5), rng.permutation([-55.0, 0.0, 55.0])
    luma = 24 * (np.sin(8 * x + phases[0]) + np.sin(8 * y + phases[1]))
    return 128 + luma[..., None] + tint + 22 * np.sin((2 * x - 3 * y)[..., None] + phases[2:])


def moving_texture(speed_y, speed_x):
    """Return a formula like `waves` for a gray texture that moves by these fractions of the frame in a second."""
    rng = np.random.default_rng(0)
    frequencies, phases = rng.uniform(-30, 30, (2, 12)), rng.uniform(0, 2 * np.pi, 12)

    def texture(number, time_s, y, x):
        places = np.stack([y - speed_y * time_s, x - speed_x * time_s], axis=-1)
        return (128 + 14 * np.sin(places @ frequencies + phases).sum(axis=-1, keepdims=True)).repeat(3, axis=-1)

    return texture


def pixel_centers(height, width):
    return np.meshgrid((np.arange(height) + 0.5) / height, (np.arange(width) + 0.5) / width, indexing="ij")


def write_source(path, source, content=waves):
    with av.open(str(path), "w") as file:
        pixel_format, options = VIDEO_CODECS[source.video_codec]
        video = file.add_stream(source.video_codec, rate=round(1 / source.intervals_s[0]), options=options)
        video.height, video.width, video.pix_fmt = source.height, source.width, pixel_format
        codec = video.codec_context
        video.time_base = codec.time_base = MILLISECOND
        codec.sample_aspect_ratio, codec.thread_count = source.pixel_aspect, 1
        codec.color_range = ColorRange.JPEG if source.full_range else ColorRange.MPEG
        if source.is_tagged:
            codec.colorspace = codec.color_primaries = codec.color_trc = MATRICES[source.matrix][0]
        video.set_display_rotation(source.rotation_deg, hflip=source.mirrored)
        audio = file.add_stream(source.audio_codec, rate=source.sample_rate_hz, layout=source.layout)
        audio.bit_rate = min(192_000, 4 * source.sample_rate_hz * len(MONO_MIX[source.layout]))
        if source.audio_codec == "aac":  # These tools keep the spectrum, but not the waveform.
            audio.codec_context.options = {"aac_is": "0", "aac_pns": "0", "aac_tns": "0"}
        ends_s = [*source.pts_s[1:], source.duration_s]
        for number, time_s in enumerate(source.pts_s):
            frame = _coded_frame(source, content, number, time_s).reformat(format=pixel_format, threads=1)
            frame.pts, frame.time_base = round(1000 * time_s), MILLISECOND
            frame.color_range, frame.colorspace = codec.color_range, codec.colorspace
            _mux_video(file, video.encode(frame), source, ends_s)
        _mux_video(file, video.encode(None), source, ends_s)
        _mux_audio(file, audio, source)
    return path


def write_frame_folder(folder, source, content=waves, *, extension):
    """Write the frames as numbered images, and the audio beside their folder. EXIF turns the images upright."""
    folder.mkdir()
    exif, turns = Image.Exif(), source.rotation_deg // 90
    exif[ExifTags.Base.Orientation] = (1, 8, 3, 6)[turns]
    for number, time_s in enumerate(source.pts_s):
        shown = content(number, time_s, *pixel_centers(*map(int, source.shown_size))).round().astype(np.uint8)
        Image.fromarray(np.rot90(shown, -turns)).save(folder / f"{number + 1}.{extension}", exif=exif, quality=98)
    with av.open(f"{folder}.wav", "w") as file:
        audio = file.add_stream("pcm_s16le", rate=source.sample_rate_hz, layout=source.layout)
        _mux_audio(file, audio, source)


def _mux_video(file, packets, source, ends_s):
    for packet in packets:
        end_s = ends_s[source.frame_on_screen(float(packet.pts * packet.time_base))]
        packet.duration = max(1, round(end_s / packet.time_base) - packet.pts)
        file.mux(packet)


def _coded_frame(source, content, number, time_s):
    turns = source.rotation_deg // 90
    size = (source.width, source.height) if turns % 2 else (source.height, source.width)
    shown = content(number, time_s, *pixel_centers(*size)).clip(0, 255)
    red, green, blue = np.rot90(shown[:, ::-1] if source.mirrored else shown, -turns).transpose(2, 0, 1)
    _, of_red, of_blue = MATRICES[source.matrix]
    luma = of_red * red + (1 - of_red - of_blue) * green + of_blue * blue
    chroma = np.stack([(blue - luma) / (2 - 2 * of_blue), (red - luma) / (2 - 2 * of_red)])
    if not source.full_range:
        luma, chroma = 16 + luma * 219 / 255, chroma * 224 / 255
    return av.VideoFrame.from_ndarray(np.rint([luma, *(128 + chroma)]).astype(np.uint8), format="yuv444p")


def _mux_audio(file, stream, source):
    rate_hz, time_base = source.sample_rate_hz, Fraction(1, source.sample_rate_hz)
    first, end = round(source.audio_start_s * rate_hz), round(source.duration_s * rate_hz)
    times_s = np.arange(first, end) / rate_hz
    channels = np.array([chirp(channel, times_s) for channel in range(len(MONO_MIX[source.layout]))], np.float32)
    for at in range(0, end - first, 2048):
        frame = av.AudioFrame.from_ndarray(channels[:, at : at + 2048].copy(), format="fltp", layout=source.layout)
        frame.sample_rate, frame.time_base, frame.pts = rate_hz, time_base, first + at
        file.mux(stream.encode(frame))
    file.mux(stream.encode(None))
