"""Media files in odd formats, and damaged ones, generated with PyAV."""

import gzip
from dataclasses import dataclass, field
from fractions import Fraction
from pathlib import Path

import av
import numpy as np

from tests.support.media import gray_level, tone

SECONDS, TONE_HZ = 2, 440


def level_at(time_s):
    """Return the gray level of the frame that starts at a time."""
    return 40 + round(80 * time_s)


@dataclass(frozen=True, kw_only=True)
class Format:
    video: str | None = "libx264"
    pixels: str = "yuv420p"
    size_px: tuple[int, int] = (48, 64)
    fps: Fraction | int = 25
    audio: str | None = "aac"
    rate_hz: int = 48_000
    layout: str = "mono"
    start_s: int = 0
    options: dict[str, str] = field(default_factory=dict)


ODD = {
    "plain.mp4": Format(options={"movflags": "faststart"}),
    "index-last.mp4": Format(),
    "fragments.mp4": Format(options={"movflags": "frag_keyframe+empty_moov"}),
    "live.webm": Format(video="libvpx-vp9", audio="libopus", options={"live": "1"}),
    "late.ts": Format(video="mpeg2video", audio="ac3", start_s=10),
    "program.mpg": Format(video="mpeg1video", audio="mp2"),
    "phone.avi": Format(video="mjpeg", pixels="yuvj420p", audio="pcm_mulaw", rate_hz=8_000),
    "old.wmv": Format(video="wmv2", audio=None),
    "flash.flv": Format(video="flv", rate_hz=44_100),
    "ten-bits.mkv": Format(video="ffv1", pixels="yuv420p10le", audio="flac", rate_hz=96_000),
    "gray.mkv": Format(video="ffv1", pixels="gray", audio="pcm_u8", rate_hz=11_025),
    "odd-size.mp4": Format(pixels="yuv444p", size_px=(53, 37)),
    "surround.mov": Format(layout="5.1"),
    "ntsc.mp4": Format(fps=Fraction(24_000, 1_001), layout="stereo"),
    "slow.mp4": Format(fps=1),
    "fast.mp4": Format(fps=240),
    "audio.m4a": Format(video=None),
}


def write_odd(path: Path, form: Format) -> Path:
    """Write frames that get brighter (`level_at`), and a tone."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w", options=form.options) as container:
        video = form.video and container.add_stream(form.video, rate=form.fps)
        audio = form.audio and container.add_stream(form.audio, rate=form.rate_hz, layout=form.layout)
        if video:
            (video.height, video.width), video.pix_fmt = form.size_px, form.pixels
            for at in range(round(SECONDS * form.fps)):
                image = gray_level(level_at(at / form.fps), height=video.height, width=video.width)
                frame = av.VideoFrame.from_ndarray(image, format="rgb24")
                frame.pts, frame.time_base = at + round(form.start_s * form.fps), 1 / Fraction(form.fps)
                container.mux(video.encode(frame))
            container.mux(video.encode(None))
        if audio:
            waveform = tone(TONE_HZ, seconds=SECONDS, rate=form.rate_hz)
            samples = av.AudioFrame.from_ndarray(waveform[None], format="fltp", layout="mono")
            samples.sample_rate, samples.time_base = form.rate_hz, Fraction(1, form.rate_hz)
            samples.pts = form.start_s * form.rate_hz
            container.mux([*audio.encode(samples), *audio.encode(None)])
    return path


def write_corpus(root: Path) -> dict[str, str | None]:
    """Write odd/ and broken/, and return the ledger's reason for each file; None if something can be decoded."""
    odd = {name: write_odd(root / "odd" / name, form).read_bytes() for name, form in ODD.items()}
    plain, rng = odd["plain.mp4"], np.random.default_rng(0)
    first = plain.index(b"mdat") + 4
    middle = (first + len(plain)) // 2
    broken = {
        "empty.mp4": (b"", "unreadable"),
        "error-page.mp4": (b"<html><body>Too many requests</body></html>", "unreadable"),
        "zipped.mp4": (gzip.compress(b"text" * 999, mtime=0), "unreadable"),
        "index-lost.mp4": (odd["index-last.mp4"].partition(b"moov")[0], "unreadable"),
        "list.mp4": (b"ffconcat version 1.0\nfile neighbour.ts\n", "unreadable"),
        "playlist.m3u8": (
            b"#EXTM3U\n#EXT-X-TARGETDURATION:2\n#EXTINF:2,\nneighbour.ts\n#EXT-X-ENDLIST\n",
            "unreadable",
        ),
        "index-only.mp4": (plain[:first], "no-frames"),
        "no-tracks.mp4": (plain.replace(b"trak", b"free"), "no-streams"),
        "half.mp4": (plain[:middle], None),
        "hole.mp4": (plain[:middle] + bytes(900) + plain[middle + 900 :], None),
        "noise.mp4": (plain[:middle] + rng.bytes(900) + plain[middle + 900 :], None),
        "matroska.mp4": (odd["gray.mkv"], None),
        "neighbour.ts": (odd["late.ts"], None),
    }
    (root / "broken").mkdir()
    for name, (content, _) in broken.items():
        (root / "broken" / name).write_bytes(content)
    return {f"odd/{name}": None for name in odd} | {f"broken/{name}": reason for name, (_, reason) in broken.items()}
