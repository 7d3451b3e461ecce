"""`gblend inspect` counts the clips whose flow has gaps because their frames repeat, and no others."""

import json

import cv2
import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from tests.support.media import steady, write_media
from tests.support.small_jobs import config, run

SCENE = cv2.resize(np.random.default_rng(0).integers(256, size=(8, 40, 3), dtype=np.uint8), (200, 40))

SAVED_FPS = 30
TIMES_S = np.arange(36) / SAVED_FPS


def camera(fps):
    """The positions of a pan of 30 px a second, by a camera of this rate whose frames were repeated."""
    return np.arange(len(TIMES_S)) * fps // SAVED_FPS * (30 // fps), SAVED_FPS


REPEATING = {"10 saved at 30": camera(10), "5 saved at 30": camera(5)}

STEADY = {
    "still": (np.zeros(36, int), 30),
    "pauses": (np.cumsum(np.arange(36) // 6 % 2), 30),
    "waving": (np.tile([0, 4, 4], 6), 15),
    "10": (3 * np.arange(12), 10),
    "25": (np.arange(30), 25),
}


def inspect(videos, folder, capsys, *, fps=15, flow=None):
    """Return the findings on these videos, and their number of clips with repeated frames."""
    for name, (positions_px, rate) in videos.items():
        frames = [SCENE[:, position : position + 48].copy() for position in positions_px]
        write_media(folder / f"videos/{name}.mkv", pts_s=steady(len(frames) / rate, rate), image=frames.__getitem__)
    rows = [{"path": f"{name}.mkv", "label": "ab"[at % 2], "split": "train"} for at, name in enumerate(videos)]
    manifest = gb.Manifest.from_table(rows, videos=folder / "videos")
    rgb = RgbSpec(fps=fps, short_side_px=40)
    gb.preprocess(manifest, out=folder / "data", modalities=["flow"], rgb=rgb, flow=flow or FlowSpec())
    assert main(["inspect", str(folder / "data"), "--json"]) == 0
    result = json.loads(capsys.readouterr().out.splitlines()[-1])
    return " ".join(result["findings"]), result["content"]["train"]["clips_with_repeated_frames"]


def test_clips_of_a_slow_camera_are_counted_among_others(tmp_path, capsys):
    findings, count = inspect(REPEATING | STEADY, tmp_path, capsys)
    assert count == 2
    assert "frames repeat in 2 of 7 measured clips" in findings
    assert "--rgb.fps of at most the camera's rate" in findings


@pytest.mark.parametrize(
    ("videos", "settings"), [(STEADY, {}), (REPEATING, {"fps": 5}), (REPEATING, {"flow": FlowSpec(pairs=12)})]
)
def test_other_videos_the_advised_rate_and_fields_that_are_not_consecutive_get_no_note(
    videos, settings, tmp_path, capsys
):
    findings, count = inspect(videos, tmp_path, capsys, **settings)
    assert count == 0
    assert "repeat" not in findings


def test_the_empty_fields_of_an_earlier_format_are_not_blamed_on_the_video(tmp_path):
    write_media(tmp_path / "a.mkv", pts_s=steady(1.2, 10), image=lambda at: SCENE[:, 3 * at :][:, :48].copy())
    features = FeatureSpec(modalities=("flow",), rgb=RgbSpec(short_side_px=40), format_version=9)
    run(config(tmp_path, tmp_path, ["a.mkv"], features=features))
    assert not any("repeat" in finding for finding in gb.Dataset(tmp_path / "data").summary().findings)
