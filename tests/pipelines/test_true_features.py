"""Flow and log-mel show known motion and audio, as the loader returns them. Earlier datasets keep their features."""

import json
from dataclasses import replace

import cv2
import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.pipelines.decoding.clip_types import ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.features.flow import frames_for_field
from gblend.pipelines.features.flow_timing import frames_ahead
from gblend.pipelines.features.make_clips import encode_clip
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from tests.support.media import steady, write_media
from tests.support.small_jobs import config, run

FLOW = FeatureSpec(modalities=("rgb", "flow"))
LEVEL_PX = 40 / 255


def texture(seed, height, width):
    rng = np.random.default_rng(seed)
    layers = [rng.integers(256, size=(height // size + 2, width // size + 2, 3)) for size in (4, 8, 16)]
    mean = np.mean([cv2.resize(each.astype(np.float32), (width, height)) for each in layers], axis=0)
    return (128 + 2 * (mean - 128)).clip(0, 255).astype(np.uint8)


def write_pan(folder, *, fps, step_px, seconds=1.0, pts_s=None, name="a.mkv"):
    """Write a video of 128 px whose content moves left."""
    pts_s = pts_s or steady(seconds, fps)
    scene = texture(0, 128, 160 + step_px * len(pts_s))
    return write_media(folder / name, pts_s=pts_s, image=lambda at: scene[:, at * step_px :][:, :160].copy())


def loaded(folder, features, window=None, name="a.mkv"):
    run(config(folder, folder, [name], features=features))
    return {key: each.numpy() for key, each in gb.ClipDataset(str(folder / "data"), window=window)[0]["inputs"].items()}


def speeds_px(flow_px):
    return -np.median(flow_px[:, 0], axis=(1, 2))


@pytest.mark.parametrize(("side_px", "downscale"), [(64, 1), (128, 1), (256, 2), (320, 1)])
def test_the_default_flow_keeps_the_motion_of_a_small_object_at_any_stored_size(tmp_path, side_px, downscale):
    scene, thing = texture(1, 320, 400), texture(2, 40, 40)

    def image(at):
        frame = scene.copy()
        frame[120:160, 120 + 5 * at : 160 + 5 * at] = thing
        return frame

    write_media(tmp_path / "a.mkv", pts_s=steady(4 / 15, 15), image=image)
    features = replace(FLOW, rgb=RgbSpec(short_side_px=side_px), flow=FlowSpec(downscale=downscale))
    scale, kept = side_px / 320, []
    for at, field in enumerate(loaded(tmp_path, features)["flow"]):
        top, left, size = (round(each * scale) for each in (120, 120 + 5 * at, 40))
        kept.append(field[0, top : top + size, left : left + size].mean() / (5 * scale))
    assert 0.75 <= np.mean(kept) <= 1.2


@pytest.mark.parametrize(
    ("fps", "step_px", "flow"),
    [
        *((fps, step_px, FlowSpec()) for fps, step_px in ((25, 3), (24, 3), (30, 2), (10, 6), (4, 9))),
        (25, 3, FlowSpec(stride=2)),
        (10, 6, FlowSpec(preset="fast")),
        (25, 3, FlowSpec(algorithm="farneback")),
    ],
)
@pytest.mark.guarantee("true-features")
def test_steady_motion_has_steady_flow_at_any_frame_rate(tmp_path, fps, step_px, flow):
    write_pan(tmp_path, fps=fps, step_px=step_px)
    speeds = speeds_px(loaded(tmp_path, replace(FLOW, flow=flow))["flow"])
    moving = speeds[: int((fps - 2) / fps * 15)]  # The last source frames have no stored successor.
    # Time stamps are rounded to milliseconds, and 2 % are not corrected.
    assert moving == pytest.approx(step_px * fps / 15 * flow.stride, abs=2 * LEVEL_PX, rel=0.05)


def test_frames_that_are_held_for_seconds_stand_still_and_then_jump(tmp_path):
    write_pan(tmp_path, fps=1, step_px=4, pts_s=[0.0, 2.0, 4.0])
    speeds = speeds_px(loaded(tmp_path, replace(FLOW, rgb=RgbSpec(fps=5.0)))["flow"])
    assert speeds[:11] == pytest.approx([0] * 9 + [4, 0], abs=2 * LEVEL_PX)


@pytest.mark.parametrize("fps", [2, 10, 25])
def test_a_field_is_the_same_if_only_its_frames_are_decoded(tmp_path, fps):
    """That is how ``predict`` reads long videos."""
    path, features = write_pan(tmp_path, fps=fps, step_px=2, seconds=3.0), replace(FLOW, rgb=RgbSpec(short_side_px=32))

    def fields(only_frames):
        clip = ClipRequest(clip_id="a", start_s=None, end_s=None, only_frames=only_frames)
        (decoded,) = decode_clips(str(path), [clip], rgb=features.rgb, sample_rate_hz=16_000)
        return encode_clip(clip, decoded.outcome, features, ("flow",)).batches["flow"]["fields"][0].as_py()

    whole = fields(None)
    for field in (0, 9, len(whole) - 4):
        assert (
            fields(
                [at for at in frames_for_field(field, features.flow, ahead=frames_ahead(features)) if at <= len(whole)]
            )[field]
            == whole[field]
        )


@pytest.mark.parametrize(("version", "frame_step", "moving"), [(10, 1, 5), (10, 2, 3), (9, 1, 8)])
def test_flow_stops_where_the_frames_of_a_window_freeze(tmp_path, version, frame_step, moving):
    write_pan(tmp_path, fps=15, step_px=4, seconds=0.4)
    window = gb.InputConfig(frames=8, frame_step=frame_step, crop_px=112)
    speeds = speeds_px(loaded(tmp_path, replace(FLOW, format_version=version), window)["flow"])
    assert speeds == pytest.approx([4] * moving + [0] * (8 - moving), abs=2 * LEVEL_PX)


@pytest.mark.parametrize(("step_px", "is_clipped"), [(14, True), (6, False)])
def test_inspect_names_clipped_flow_and_the_remedy(tmp_path, capsys, step_px, is_clipped):
    write_pan(tmp_path, fps=15, step_px=step_px, seconds=0.3)
    loaded(tmp_path, replace(FLOW, flow=FlowSpec(bound_px=8.0)))
    assert main(["inspect", str(tmp_path / "data")]) == 0
    text = " ".join(capsys.readouterr().out.split())
    assert ("flow is clipped in 1 of 1 measured clips" in text) == ("a higher --flow.bound-px" in text) == is_clipped


def knocks(folder, version, fps):
    """Return the level of each frame of a window, of 20 knocks of 3 ms in 8 s of faint noise."""
    rng = np.random.default_rng(0)
    samples = rng.normal(0, 0.0006, 8 * 16_000)
    for number in range(20):
        samples[round((0.3 + 0.373 * number) * 16_000) :][:48] += rng.normal(0, 0.2, 48)
    write_media(folder / "a.mkv", waveform=samples.astype(np.float32))
    features = FeatureSpec(modalities=("logmel",), rgb=RgbSpec(fps=fps), format_version=version)
    return loaded(folder, features, gb.InputConfig(frames=16))["logmel"]


@pytest.mark.guarantee("true-features")
def test_every_knock_leaves_a_trace_in_a_window_of_eight_seconds(tmp_path):
    def traces(version):
        level = knocks(tmp_path / str(version), version, fps=2.0)[:, 8:].mean(axis=1)
        frames = (int((0.3 + 0.373 * number) / 0.08) for number in range(20))
        return sum(level[at - 1 : at + 2].max() > np.median(level) + 0.6 for at in frames)

    assert traces(9) < 10 < traces(10) == 20


@pytest.mark.in_process
def test_a_run_of_an_earlier_format_reads_a_new_dataset_as_its_own(tmp_path):
    rng, names = np.random.default_rng(0), [f"{at}.mkv" for at in range(20)]
    for name in names:
        write_media(tmp_path / name, waveform=rng.normal(0, 0.1, 3 * 16_000).astype(np.float32))
    for version in (9, 10):
        features = FeatureSpec(modalities=("logmel",), rgb=RgbSpec(fps=2.0), format_version=version)
        run(config(tmp_path, tmp_path, names, features=features, out=str(tmp_path / str(version))))
    trained = gb.fit(tmp_path / "9", gb.recipes.small_cpu().with_settings({"epochs": 1}), out=tmp_path / "run")
    own, new = (trained.evaluate(tmp_path / name, views=1).to_arrow()["loss_nats"] for name in ("9", "10"))
    assert own == new
    own, new = (trained.load_model().open_clips(tmp_path / name, split="test")[0]["inputs"] for name in ("9", "10"))
    assert np.array_equal(own["logmel"], new["logmel"])


def test_the_window_of_the_paper_keeps_its_log_mel(tmp_path):
    np.testing.assert_array_equal(*(knocks(tmp_path / str(version), version, fps=15.0) for version in (9, 10)))


def test_clips_that_are_added_to_an_earlier_dataset_get_its_flow_and_its_h264(tmp_path):
    names = ["a.mkv", "b.mkv"]
    for name in names:
        write_pan(tmp_path, fps=25, step_px=3, seconds=0.4, name=name)
    features = replace(FLOW, rgb=RgbSpec(codec="h264"))
    run(config(tmp_path, tmp_path, names[:1], features=replace(features, format_version=9)))
    _, lines = run(config(tmp_path, tmp_path, names, features=features))
    assert any("has format 9, and so --flow.preset fast" in line for line in lines)
    first, added = (gb.ClipDataset(str(tmp_path / "data"), window=None)[at]["inputs"] for at in (0, 1))
    assert all(np.array_equal(first[name], added[name]) for name in first)
    assert np.ptp(speeds_px(added["flow"].numpy())) > 2  # Neighbours are one or two source frames apart.
    specs = json.loads((tmp_path / "data/train/00001/done.json").read_text())["specs"]
    assert (specs["flow"]["flow"]["preset"], specs["rgb"]["h264"]["preset"]) == ("fast", "veryfast")


def test_the_former_default_preset_is_still_accepted_with_other_algorithms_and_for_pairs():
    assert FlowSpec(algorithm="tvl1", preset="fast") == FlowSpec(algorithm="tvl1")
    assert FlowSpec(pairs=4).preset == "fast"
