"""A folder of frames is decoded as the video that it came from."""

import os
from fractions import Fraction
from typing import Any

import av
import numpy as np
import pytest
from PIL import Image

from gblend.pipelines.decoding.clip_types import ClipRequest, DecodeJob, DecodeLimits, SourceRequest
from gblend.pipelines.features.make_clips import make_clips
from gblend.pipelines.media.frame_names import find_frames
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from tests.support.frame_folders import write_frames

RAW = FeatureSpec(modalities=("rgb",), rgb=RgbSpec(fps=10.0, short_side_px=24, codec="raw"))


def clip_of(
    root,
    uri="v/",
    *,
    rate_hz: Any = 10.0,
    span: Any = (None, None),
    features=RAW,
    only_frames=None,
    follow_links=False,
    **job,
) -> Any:
    clip = ClipRequest(clip_id="a", start_s=span[0], end_s=span[1], only_frames=only_frames)
    entry = MediaRoot(url=str(root), follow_links=follow_links).entry(uri, frame_rate_hz=rate_hz)
    request = SourceRequest(entry=entry, clips=(clip,), modalities=features.modalities)
    (result,) = make_clips(request, DecodeJob(features=features, **job))
    return result.outcome


def numbers_in(clip):
    return [round(frame[0] / 5) for frame in clip.batches["rgb"]["frames"][0].as_py()]


@pytest.fixture(scope="module", params=[(Fraction(25), "L", "gray"), (Fraction(30000, 1001), "RGB", "rgb24")])
def twins(request, tmp_path_factory):
    """A root with a lossless video and its frames, and their rate."""
    root, (rate, mode, kind) = tmp_path_factory.mktemp("twins"), request.param
    (root / "v").mkdir()
    scene = Image.fromarray(np.random.default_rng(0).integers(0, 256, (6, 8, 3), np.uint8)).resize((64, 48))
    with av.open(str(root / "v.mov"), "w") as file:
        stream = file.add_stream("png", rate=rate, width=64, height=48, pix_fmt=kind)
        for at in range(75):
            pixels = np.roll(np.asarray(scene.convert(mode)), at, axis=1)
            Image.fromarray(pixels).save(root / f"v/{at + 1}.png")
            file.mux(stream.encode(av.VideoFrame.from_ndarray(pixels, format=kind)))
        file.mux(stream.encode())
    return root, float(rate)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"span": (0.5, 1.73)},
        {"span": (2.0, 9.0)},
        {"only_frames": (3, 4, 20)},
        {"rgb": RgbSpec(fps=2.0, short_side_px=32)},
        {"rgb": RgbSpec(fps=60.0, short_side_px=32), "span": (None, 0.5)},
        {"rgb": RgbSpec(fps=1.0, short_side_px=32, max_frames=4), "flow": FlowSpec(pairs=6)},
    ],
)
def test_lossless_frames_give_the_rows_of_their_video(twins, options):
    root, rate_hz = twins
    specs: Any = {"rgb": RgbSpec(short_side_px=32)} | {
        name: options[name] for name in ("rgb", "flow") if name in options
    }
    options = {name: value for name, value in options.items() if name not in specs}
    features = FeatureSpec(modalities=("rgb", "flow"), **specs)
    of_video = clip_of(root, "v.mov", rate_hz=None, features=features, **options)
    assert of_video.presence["has_rgb"]
    assert clip_of(root, rate_hz=rate_hz, features=features, **options) == of_video


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("name", ["{}.png", "img_{:05}.JPG", "take2_{:03}_cam1.png", "%d_%05d ({}).bmp"])
def test_frames_are_in_the_order_of_their_numbers(name, first, tmp_path):
    write_frames(tmp_path / "100%d", range(first, 12), name)
    write_frames(tmp_path / "100%d", [40], "cover.png")
    write_frames(tmp_path / "100%d", [41, 42], "._{}.png")
    clip = clip_of(tmp_path, "100%d/")
    assert (numbers_in(clip), clip.note) == ([*range(first, 12)], "no audio")


def test_a_gap_in_the_numbers_is_a_gap_in_time(tmp_path):
    write_frames(tmp_path / "v", [11, 12, 16, 17])
    clip = clip_of(tmp_path)
    assert (numbers_in(clip), clip.presence["duration_s"]) == ([11, 12, 12, 12, 12, 16, 17], pytest.approx(0.7))
    assert "the one before is shown: 3" in clip.note
    assert "whose number is: 11" in clip.note
    assert numbers_in(clip_of(tmp_path, span=(0.3, 0.6))) == [12, 12, 16]
    assert clip_of(tmp_path, span=(0.8, 2.0)).reason == "bad-span"


@pytest.mark.parametrize(
    ("damaged", "span", "shown"),
    [([3], (None, None), [0, 2, 6]), ([0], (None, None), [1, 3, 6]), ([2, 3], (0.1, None), [1, 6])],
)
def test_the_last_intact_frame_stands_in_for_a_damaged_one_with_a_note(damaged, span, shown, tmp_path):
    write_frames(tmp_path / "v", range(9), "{}.png")
    for number in damaged:
        os.truncate(tmp_path / f"v/{number}.png", 50)
    clip = clip_of(tmp_path, rate_hz=30.0, span=span)
    assert numbers_in(clip) == shown
    assert f"{len(damaged)} damaged frames skipped" in clip.note


def test_frames_of_another_shape_are_scaled_like_the_first_with_a_note(tmp_path):
    write_frames(tmp_path / "v", [1], "{}.png")
    Image.new("L", (50, 90), 10).save(tmp_path / "v/2.jpg")
    clip = clip_of(tmp_path)
    assert (numbers_in(clip), clip.batches["rgb"]["width"][0].as_py()) == ([1, 2], 32)
    assert "squeezed" in clip.note


@pytest.mark.guarantee("hostile-input")
def test_a_bad_folder_is_a_failed_clip(tmp_path):
    root = tmp_path / "root"
    for name in ("v", "linked", "piped", "../outside"):
        write_frames(root / name, [1, 2], "{}.png")
    (root / "linked/3.png").symlink_to(tmp_path / "outside/2.png")
    (root / "away").symlink_to(tmp_path / "outside")
    os.mkfifo(root / "piped/3.png")
    write_frames(root / "endless", [1, 10**15], "{}.png")
    (root / "text").mkdir()
    (root / "text/1.jpg").write_text("ffconcat version 1.0\nfile ../v/1.png")
    reasons = {
        "linked/": "outside-root",
        "away/": "outside-root",
        "piped/": "not-a-file",
        "endless/": "too-large",
        "text/": "unreadable",
        "gone/": "missing-file",
    }
    assert {uri: clip_of(root, uri).reason for uri in reasons} == reasons
    assert numbers_in(clip_of(root, "linked/", follow_links=True)) == [1, 2, 2]
    assert clip_of(root, limits=DecodeLimits(max_pixels=100)).reason == "too-large"
    assert "--frame-rate" in clip_of(root, rate_hz=None).message


@pytest.mark.parametrize(
    ("names", "frames", "flow"),
    [
        ("img_{}.jpg flow_x_{}.jpg flow_y_{}.jpg", 2, 4),
        ("img_{}.jpg x_{}.jpg y_{}.jpg", 2, 4),
        ("AB-{}.jpg AB-{}x.jpg AB-{}y.jpg", 2, 4),
        ("flow_{}.png", 0, 2),
        ("lava_flow_{}.jpg", 2, 0),
        ("flower_{}.jpg thumb_1.jpg", 2, 0),
        ("v_Archery_g01_{}.jpg", 2, 0),
        ("x_{}.jpg", 2, 0),
        ("rgb_{}.png depth_{}.png", 0, 0),
        ("video1_{}.png video2_{}.png", 0, 0),
        ("{}.png {}.jpg", 0, 0),
    ],
)
def test_names_tell_frames_from_flow_and_from_other_series(names, frames, flow):
    found = find_frames({name.format(number) for name in names.split() for number in (1, 2)})
    assert (len(found.frames), len(found.flow)) == (frames, flow)
