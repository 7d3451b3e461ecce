"""Flow of a bounded number of pairs, and the modality that describes it."""

import cv2
import numpy as np
import pytest

import gblend as gb
from gblend.data.decoded_clip import decode_clip
from gblend.data.stored_clip import decode_clip_rows
from gblend.embedding.extractor import MOTION
from gblend.embedding.motion import Motion, describe_flow
from gblend.embedding.presets import FAST, stored_features
from gblend.pipelines.decoding.clip_types import ClipRequest, DecodeJob, SourceRequest
from gblend.pipelines.features.make_clips import make_clips
from gblend.pipelines.media.root import MediaRoot
from tests.support.media import steady, write_media

STORED = stored_features(FAST)


def write_pan(path, *, seconds=1.0, fps=10, side_px=56, widths_per_s=0.2, seed=0, pts_s=None):
    coarse = np.random.default_rng(seed).integers(256, size=(10, 10, 3), dtype=np.uint8)
    texture = cv2.resize(coarse, (side_px, side_px), interpolation=cv2.INTER_CUBIC)

    def frame(at):
        shift = np.float32([[1, 0, side_px * widths_per_s * at / fps], [0, 1, 0]])
        return cv2.warpAffine(texture, shift, (side_px, side_px), borderMode=cv2.BORDER_WRAP)

    return write_media(path, pts_s=pts_s or steady(seconds, fps), image=frame)


def decoded(path, window_s=None, end_s=None, features=STORED):
    clips = (ClipRequest(clip_id="a", start_s=None, end_s=end_s),)
    job = DecodeJob(features=features, window_s=window_s)
    (result,) = make_clips(
        SourceRequest(entry=MediaRoot(url=str(path.parent)).entry(path.name), clips=clips, modalities=("flow",)), job
    )
    return decode_clip(decode_clip_rows(result.outcome.batches, {}), STORED)


@pytest.mark.parametrize(("fps", "side_px"), [(4, 56), (12, 80), (25, 112), (60, 160)])
def test_flow_is_the_displacement_in_a_tenth_of_a_second_at_any_rate_and_size(tmp_path, fps, side_px):
    flow_px = decoded(write_pan(tmp_path / "a.mkv", fps=fps, side_px=side_px)).flow
    two_levels_px = 2 * 40 / 255
    assert np.median(flow_px, axis=(0, 2, 3)) == pytest.approx([0.1 * 0.2 * 112, 0], abs=two_levels_px)


def test_a_long_video_has_few_pairs_and_the_same_motion_if_it_is_decoded_for_windows(tmp_path):
    video = write_pan(tmp_path / "a.mkv", seconds=12.0)
    whole, for_windows = (decoded(video, window_s, features=STORED.as_dense()) for window_s in (None, 2.0))
    assert len(whole.flow) == 15  # Every eighth of 119.
    assert len(for_windows.flow) > 110
    np.testing.assert_array_equal(Motion()(whole), Motion()(for_windows))


@pytest.mark.parametrize("seconds", [2.5, 3.0, 4.9, 5.3, 10.1])
def test_a_stream_that_states_its_length_has_the_pairs_of_one_that_does_not(tmp_path, seconds):
    stated, unknown = (decoded(write_pan(tmp_path / name, seconds=seconds, fps=25)) for name in ("a.mp4", "a.mkv"))
    np.testing.assert_array_equal(stated.flow, unknown.flow)


@pytest.mark.parametrize(("features", "moving"), [(STORED.as_dense(), 5), (STORED, 6)])
def test_nothing_moves_while_a_recording_holds_its_frame(tmp_path, features, moving):
    flow_px = decoded(write_pan(tmp_path / "a.mkv", pts_s=[*steady(1.0, 10), 9.0]), end_s=4.0, features=features).flow
    assert (np.median(flow_px[:, 0], axis=(1, 2)) > 1).tolist() == [True] * moving + [False] * 3 * moving


def test_a_video_of_one_stored_frame_has_motion_and_an_image_has_none(tmp_path):
    write_pan(tmp_path / "a.mkv", seconds=0.5)
    cv2.imwrite(str(tmp_path / "b.png"), np.zeros((56, 56, 3), np.uint8))
    (tmp_path / "clips.csv").write_text("path,label,split\na.mkv,a,train\nb.png,b,train\n")
    clips = gb.Manifest.from_table(tmp_path / "clips.csv", videos=tmp_path)
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb", "flow"], rgb=STORED.rgb, flow=STORED.flow)
    assert data.counts["present"] == {"rgb": 2, "flow": 1}
    assert len(gb.ClipDataset(data.path, modalities=["flow"], missing="drop")) == 1
    assert len(gb.ClipDataset(data.path, window=gb.InputConfig(frames=1, crop_px=32), missing="drop")) == 2
    assert data.extract(MOTION, name="motion").counts["present"] == 1


def test_the_values_of_a_square_that_moves_right_while_the_camera_tilts():
    flow_px = np.zeros((2, 40, 40), np.float32)
    flow_px[0, :10, 30:], flow_px[1] = 1.1, 2.0
    _, values, _ = describe_flow(np.stack([-flow_px, flow_px, 3 * flow_px]))
    assert values == pytest.approx(describe_flow(flow_px[None])[0], abs=1e-5)
    assert values[:32] == pytest.approx(([np.sqrt(25 / 101)] + [0] * 7) * 4, abs=1e-5)
    assert values[48:56] == pytest.approx(np.eye(8)[4] * np.sqrt(100 / 101), abs=1e-5)
    assert values[[56, 57, 60, 61, 62]] == pytest.approx([75 / 101, -75 / 101, np.log(101), 0, np.arcsinh(2)], abs=1e-5)


@pytest.mark.slow
@pytest.mark.in_process
def test_a_model_of_motion_predicts_short_and_long_files_and_detects_events(tmp_path):
    for seed, (name, speed) in enumerate([("left", -0.2), ("right", 0.2)] * 12):
        write_pan(tmp_path / f"media/{name}/{seed}.mkv", widths_per_s=speed, seed=seed)
    clips = gb.Manifest.from_folder(tmp_path / "media")
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb", "flow"], rgb=STORED.rgb, flow=STORED.flow)
    run = gb.fit(data.extract(MOTION, name="motion"), "features", method="linear", out=tmp_path / "run")
    for name, speed, seconds in (("left", -0.2, 1.0), ("right", 0.2, 8.0)):
        video = write_pan(tmp_path / f"{name}.mkv", widths_per_s=speed, seconds=seconds, seed=99)
        assert run.predict(video)[0].label == name
    assert run.detect_events(video)[0].error is None
    with pytest.raises(gb.InputError, match="only 24 flow fields"):
        gb.fit(data, gb.recipes.small_cpu().with_settings({"modalities": ("flow",)}), out=tmp_path / "cnn")
