"""`auto` with its real encoders and recipe, on folders that are hard to learn or that mislead its score."""

from functools import partial
from pathlib import Path

import cv2
import numpy as np
import pytest

import gblend as gb
from gblend.api.training import train_comparison
from tests.support.media import steady, tone, write_media

pytestmark = [pytest.mark.slow, pytest.mark.in_process]


@pytest.fixture(autouse=True)
def rng(need_hub, tmp_path, monkeypatch):
    need_hub("facebook/dinov2-small")
    need_hub("openai/whisper-tiny")
    monkeypatch.setattr("gblend.api.auto.train_comparison", partial(train_comparison, methods=["linear"]))
    monkeypatch.chdir(tmp_path)
    return np.random.default_rng(0)


def clips(classes, *, train, test):
    for at, split in enumerate(["train"] * train + ["test"] * test):
        yield from ((name, Path("media", split, name, f"{name}{at}")) for name in classes)


def warnings_of(result):
    return {each.kind: each.text for each in result.scores[0].warnings}


@pytest.mark.release
def test_direction_the_edge_of_a_tall_frame_and_a_short_event_are_learned(rng):
    """Each pair of classes needs one of them. Four frames of a long clip would be those near 2, 6, 10 and 14 s."""
    for name, path in clips(["up", "down", "top-red", "top-blue", "brief-red", "brief-blue"], train=6, test=2):
        gray, x = int(rng.integers(100, 120)), int(rng.integers(26, 38))

        def frame(at, name=name, gray=gray, x=x):
            image = np.full((128, 64, 3), gray, np.uint8)
            y = {"up": 82 - 4 * at, "down": 46 + 4 * at}.get(name, 16 if "top" in name else 64)
            color = (30, 30, 230) if "blue" in name else (230, 30, 30)
            return image if "brief" in name and not 14 <= at < 18 else cv2.circle(image, (x, y), 13, color, -1)

        write_media(path.with_suffix(".mkv"), pts_s=steady(16, 2) if "brief" in name else steady(2, 5), image=frame)
    assert gb.auto("media", out="made").scores[0].value >= 11 / 12


@pytest.mark.release
def test_a_length_that_tells_the_class_is_named_and_hidden_from_the_model(rng):
    def write(path, seconds, has_call):
        noise = rng.normal(0, rng.uniform(0.02, 0.05), 16_000 * seconds).astype(np.float32)
        return write_media(path, waveform=noise + has_call * tone(rng.uniform(900, 1500), seconds=seconds))

    for name, path in clips(["call", "noise"], train=10, test=4):
        write(path.with_suffix(".wav"), 1 if name == "call" else 4, name == "call")
    result = gb.auto("media", out="made")
    assert "length alone predicts" in warnings_of(result)["shortcut"]
    assert "length alone predicts" in Path(result.report).read_text()
    new = [write(Path("long.wav"), 4, True), write(Path("short.wav"), 1, False)]
    assert [each.label for each in result.model.predict(new)] == ["call", "noise"]
