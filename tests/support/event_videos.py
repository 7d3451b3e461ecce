"""Videos with known events, which are seen and heard: for each class, the frame has a level and the audio a pitch."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from tests.support.media import steady, tone, write_media

CLASSES = {"bell": (170, 880.0), "car": (230, 220.0)}
"""Class -> gray level of the frame, and frequency of the tone."""

FPS, RATE = 10.0, 16_000


def random_events(rng: np.random.Generator, *, seconds: float) -> list[tuple[float, float, str]]:
    """Return events of 2 to 5 s with gaps of at least 2 s, as start, end and class."""
    events, time_s = [], 2.0
    while (end_s := time_s + rng.uniform(2.0, 5.0)) < seconds - 2.0:
        events.append((round(time_s, 2), round(end_s, 2), str(rng.choice(list(CLASSES)))))
        time_s = end_s + rng.uniform(2.0, 5.0)
    return events


def write_event_video(path: Path, events: Sequence[tuple[float, float, str]], *, seconds: float, seed: int = 0) -> Path:
    """Write a noisy video in which events happen."""
    rng = np.random.default_rng(seed)
    levels = np.full(round(seconds * FPS), 80.0)
    audio = rng.normal(0, 0.02, round(seconds * RATE)).astype(np.float32)
    for start_s, end_s, label in events:
        level, hz = CLASSES[label]
        levels[round(start_s * FPS) : round(end_s * FPS)] = level
        first, last = round(start_s * RATE), round(end_s * RATE)
        audio[first:last] += tone(hz, seconds=seconds)[first:last]

    def frame(i: int) -> np.ndarray:
        noise = rng.normal(0, 12, (40, 48, 1)).repeat(3, axis=2)
        return np.clip(levels[i] + noise, 0, 255).astype(np.uint8)

    return write_media(
        path, pts_s=steady(seconds, FPS), image=frame, waveform=audio, video_codec="libx264", audio_codec="aac"
    )
