"""Write media files for tests. They are lossless unless a test asks for other codecs, so that it can compare values."""

from collections.abc import Callable, Sequence
from fractions import Fraction
from pathlib import Path

import av
import numpy as np

MILLISECOND = Fraction(1, 1000)


def gray_level(level: int, *, height: int = 48, width: int = 64) -> np.ndarray:
    """Return a flat gray image. Tests give every source frame a level of its own and so recognize it."""
    return np.full((height, width, 3), level, np.uint8)


def moving_square(
    i: int, *, height: int = 64, width: int = 96, side: int = 24, step_px: tuple[int, int] = (3, 0)
) -> np.ndarray:
    """Return frame i of a textured square that moves by ``step_px`` (right, down) a frame over a dark background."""
    image = np.full((height, width, 3), 32, np.uint8)
    texture = np.random.default_rng(0).integers(64, 255, (side, side, 1)).repeat(3, axis=2).astype(np.uint8)
    x, y = 8 + step_px[0] * i, 20 + step_px[1] * i
    image[y : y + side, x : x + side] = texture
    return image


def tone(hz: float, *, seconds: float, rate: int = 16_000, peak: float = 0.25) -> np.ndarray:
    """Return a sine wave."""
    return (peak * np.sin(2 * np.pi * hz * np.arange(round(seconds * rate)) / rate)).astype(np.float32)


def write_media(
    path: Path,
    *,
    pts_s: Sequence[float] | None = None,
    image: Callable[[int], np.ndarray] = lambda i: gray_level(min(255, 5 * i)),
    waveform: np.ndarray | None = None,
    audio_start_s: float = 0.0,
    rate: int = 16_000,
    video_codec: str = "ffv1",
    audio_codec: str = "pcm_s16le",
    gop: int = 12,
    title: str = "",
) -> Path:
    """Write one file and return its path.

    Frame i shows ``image(i)`` from ``pts_s[i]`` on. The file has no video without ``pts_s``,
    and no audio without ``sound``.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as container:
        video = audio = None
        if pts_s is not None:
            video = container.add_stream(video_codec, rate=Fraction(25))
            height, width = image(0).shape[:2]
            video.width, video.height, video.time_base = width, height, MILLISECOND
            video.codec_context.time_base = MILLISECOND
            video.pix_fmt = "bgr0" if video_codec == "ffv1" else "yuv420p"
            video.codec_context.gop_size = gop
        if waveform is not None:
            audio = container.add_stream(audio_codec, rate=rate, layout="mono")
        for tagged in (container, *container.streams) if title else ():
            tagged.metadata["title"] = title
        if video is not None:
            for i, time_s in enumerate(pts_s or ()):
                frame = av.VideoFrame.from_ndarray(image(i), format="rgb24")
                frame.pts, frame.time_base = round(time_s * 1000), MILLISECOND
                container.mux(video.encode(frame))
            container.mux(video.encode(None))
        if audio is not None and waveform is not None:
            for start in range(0, len(waveform), 1024):
                samples = np.round(waveform[start : start + 1024] * 32767).astype(np.int16)[None]
                frame = av.AudioFrame.from_ndarray(samples, format="s16", layout="mono")
                frame.sample_rate, frame.time_base = rate, Fraction(1, rate)
                frame.pts = start + round(audio_start_s * rate)
                container.mux(audio.encode(frame))
            container.mux(audio.encode(None))
    return path


def write_float_audio(
    path: Path, channels: Sequence[np.ndarray], *, codec: str = "pcm_f32le", rate: int = 16_000
) -> Path:
    """Write samples as they are, also beyond 1."""
    path.parent.mkdir(parents=True, exist_ok=True)
    layout = {1: "mono", 2: "stereo"}.get(len(channels), f"{len(channels)} channels")
    with av.open(str(path), "w") as container:
        audio = container.add_stream(codec, rate=rate, layout=layout)
        if codec == "wavpack":
            audio.format = "fltp"
        interleaved = np.stack(channels, axis=1).astype(np.float32).reshape(1, -1)
        frame = av.AudioFrame.from_ndarray(interleaved, format="flt", layout=layout)
        frame.sample_rate = rate
        container.mux(audio.encode(frame))
        container.mux(audio.encode(None))
    return path


def steady(seconds: float, fps: float = 25.0) -> list[float]:
    """Return the presentation times of frames at a constant rate."""
    return [i / fps for i in range(round(seconds * fps))]


def ordinary_clip(path: Path, *, seconds: float = 0.8, hz: float = 440.0) -> Path:
    """Write a small H.264 + AAC clip with a moving square and a tone."""
    return write_media(
        path,
        pts_s=steady(seconds),
        image=_small_moving_square,
        waveform=tone(hz, seconds=seconds),
        video_codec="libx264",
        audio_codec="aac",
    )


def _small_moving_square(i: int) -> np.ndarray:
    """Return frame i of a square that stays inside a small image."""
    return moving_square(i % 16, height=48, width=64, side=16, step_px=(2, 0))


def write_video(
    path: Path,
    numbers: Sequence[int],
    *,
    codec: str = "libx264",
    b_frames: int = 2,
    hz: float | None = None,
    audio_codec: str = "aac",
    start_s: float = 0.0,
    options: dict[str, str] | None = None,
    pixel_aspect: Fraction | None = None,
) -> Path:
    """Write a lossy video of 25 frames/s, with B-frames, and with a tone if ``hz`` is given.

    Frame i is flat gray of level ``8 * numbers[i]``. The numbers are below 32. ``options`` are those of the container.
    """
    with av.open(str(path), "w", options=options or {}) as container:
        video = container.add_stream(codec, rate=25, options={"bf": str(b_frames), "b_strategy": "0", "g": "12"})
        video.width, video.height, video.pix_fmt, video.bit_rate = 64, 48, "yuv420p", 1_000_000
        if pixel_aspect is not None:
            video.codec_context.sample_aspect_ratio = pixel_aspect
        audio = None if hz is None else container.add_stream(audio_codec, rate=16_000, layout="mono")
        for i, number in enumerate(numbers):
            frame = av.VideoFrame.from_ndarray(gray_level(8 * number), format="rgb24")
            frame.pts, frame.time_base = i + round(25 * start_s), Fraction(1, 25)
            container.mux(video.encode(frame))
            if audio is not None and hz is not None:
                waveform = tone(hz, seconds=len(numbers) / 25)[640 * i : 640 * (i + 1)]
                samples = av.AudioFrame.from_ndarray(waveform[None], format="fltp", layout="mono")
                samples.sample_rate, samples.time_base = 16_000, Fraction(1, 16_000)
                samples.pts = 640 * i + round(16_000 * start_s)
                container.mux(audio.encode(samples))
        for stream in (video, audio):
            if stream is not None:
                container.mux(stream.encode(None))
    return path


def copy_video(source: Path, target: Path, *, start_s: float = 0.0) -> Path:
    """Copy a video from a time on without decoding it, as ``ffmpeg -ss START -c copy`` does, and return its path.

    The first image is the next keyframe.
    """
    with av.open(str(source)) as video, av.open(str(target), "w") as copy:
        streams = {stream.index: copy.add_stream_from_template(stream) for stream in video.streams}
        begun = set()
        for packet in video.demux():
            if packet.dts is None or packet.time_base is None:
                continue
            start = round(start_s / packet.time_base)
            if packet.dts < start or (packet.stream.index not in begun and not packet.is_keyframe):
                continue
            begun.add(packet.stream.index)
            packet.dts -= start
            packet.pts = None if packet.pts is None else packet.pts - start
            packet.stream = streams[packet.stream.index]
            copy.mux(packet)
    return target


def note_texts(clip) -> tuple[str, ...]:
    """Return the notes of a decoded clip as the ledger shows them."""
    return tuple(map(str, clip.notes))
