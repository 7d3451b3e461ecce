"""Make the manual's image of a report: ``python -m docs.make_report_image OUT``. It needs Chromium.

The demo's games are not ours to publish, so `auto` runs on rendered clips of a ball. One clip of each class is put
into the folder of another, for the report to find.
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path

import cv2
import numpy as np
from PIL import Image

import gblend
from benchmarks.shared.media import texture, write_video

CLASSES, CLIPS = ("bouncing", "rolling", "swinging"), 60
WIDTH_PX, HEIGHT_PX, FLOOR_PX, RADIUS_PX = 320, 180, 150, 22
DURATION_S, FPS, RATE_HZ = 2.0, 20, 16_000
IMAGE = Path(__file__).resolve().with_name("auto-report.png")
MISTAKES_PX = (10, 480, 1090, 900)
"""Left, top, right and bottom of that section."""


def center_px(action: str, time_s: float, period_s: float) -> tuple[int, int]:
    """Return where the ball is."""
    if action == "swinging":
        angle = 0.9 * np.cos(np.pi * time_s / period_s)
        return int(WIDTH_PX / 2 + 110 * np.sin(angle)), int(110 * np.cos(angle))
    phase = time_s / period_s % 1
    height_px = 400 * phase * (1 - phase) if action == "bouncing" else 0
    return int(30 + 75 * time_s / period_s), int(FLOOR_PX - RADIUS_PX - height_px)


def frames(action: str, period_s: float, rng: np.random.Generator) -> Iterator[np.ndarray]:
    """Yield the frames of a ball in a room, both of random colors."""
    room = 0.15 * texture(rng, HEIGHT_PX, WIDTH_PX).mean(2, keepdims=True) + rng.uniform(150, 215, 3)
    room[FLOOR_PX - 25 :] *= rng.uniform(0.55, 0.75, 3)
    color = rng.permutation([220, rng.uniform(30, 160), 30])
    for time_s in np.arange(0, DURATION_S, 1 / FPS).tolist():
        frame, (x, y) = room.astype(np.uint8), center_px(action, time_s, period_s)
        cv2.ellipse(frame, (x, FLOOR_PX), (RADIUS_PX, 5), 0, 0, 360, (0.6 * room[-1, 0]).tolist(), -1, cv2.LINE_AA)
        if action == "swinging":
            cv2.line(frame, (WIDTH_PX // 2, 0), (x, y), (50, 50, 50), 2, cv2.LINE_AA)
        for ring in range(RADIUS_PX):  # Smaller and lighter discs shade the ball.
            light = ring / RADIUS_PX
            shade = color * (0.6 + 0.5 * light) + 150 * light**4
            cv2.circle(frame, (x - ring // 3, y - ring // 3), RADIUS_PX - ring, shade.tolist(), -1, cv2.LINE_AA)
        yield frame


def audio(action: str, period_s: float, rng: np.random.Generator) -> np.ndarray:
    """Return knocks, a rumble or squeaks."""
    time_s = np.arange(0, DURATION_S, 1 / RATE_HZ)
    noise, since_s, pitch_hz = rng.normal(size=len(time_s)), time_s % period_s, rng.uniform(200, 400)
    sources = {
        "bouncing": np.exp(-25 * since_s) * (np.sin(2 * np.pi * pitch_hz * time_s) + 0.3 * noise),
        "rolling": np.convolve(noise, np.hanning(40) / 10, "same"),
        "swinging": np.sin(np.pi * since_s / period_s) ** 4 * np.sin(8 * np.pi * pitch_hz * (since_s + since_s**2)),
    }
    return 0.4 * sources[action] + 0.002 * noise


def main(out: Path) -> None:
    """Write the clips into ``out``, run `auto` there, and save the mistakes in its report."""
    for number in range(CLIPS):
        rng, is_misfiled = np.random.default_rng(number), number < len(CLASSES)
        action, label = (CLASSES[(number + shift) % len(CLASSES)] for shift in (0, is_misfiled))
        path, period_s = out / "videos" / label / f"{number}.mp4", rng.uniform(0.6, 0.9)
        path.parent.mkdir(parents=True, exist_ok=True)
        write_video(path, frames(action, period_s, rng), audio(action, period_s, rng), fps=FPS, rate_hz=RATE_HZ)
    with chdir(out):
        page = Path(gblend.auto("videos", out="auto-out", compare=False).report)
    flags = ["--headless", "--no-sandbox", "--hide-scrollbars", "--window-size=1100,1100", f"--screenshot={IMAGE}"]
    subprocess.run(["chromium", *flags, page.as_uri()], check=True)
    Image.open(IMAGE).crop(MISTAKES_PX).save(IMAGE, optimize=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
