"""`predict` decodes only what its windows read of a long file, and that changes no probability."""

from dataclasses import replace

import numpy as np
import pytest

import gblend
from gblend.embedding.extractor import MOTION
from gblend.inference import file_decoding
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.subprocess_client import DecoderClient
from gblend.schemas.features import FlowSpec, RgbSpec, WaveformSpec
from tests.support.camera_videos import write_camera_video
from tests.support.image_models import write_dinov2

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

LOW_RATE, PAIRS = RgbSpec(fps=2.0, short_side_px=32), FlowSpec(pairs=24)


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("long")
    whole = write_camera_video(root / "long.mp4", "h264-b", seconds=60, options={"movflags": "faststart"}).read_bytes()
    (root / "cut.mp4").write_bytes(whole[: len(whole) // 2])
    write_camera_video(root / "live.mkv", "h264-b", seconds=60, options={"live": "1"})
    (root / "dinov2").mkdir()
    write_dinov2(root / "dinov2")
    return root


def make_dataset(root, out, **specs):
    rows = [
        {"path": path, "start": 3 * at, "end": 3 * at + 3, "label": at % 2, "group": at, "split": split}
        for at, (path, split) in enumerate([("long.mp4", "train")] * 8 + [("live.mkv", "val")] * 2)
    ]
    return gblend.preprocess(
        gblend.Manifest.from_table(rows, videos=root), out=out, modalities=["rgb", "flow"], **specs
    )


def fit_embeddings(root, folder, *, options, **specs):
    dataset = make_dataset(root, folder / "data", flow=PAIRS, **specs)
    dataset.embed(f"transformers:{root}/dinov2", name="visual", **options)
    dataset.embed(MOTION, name="motion")
    return gblend.fit(dataset, replace(gblend.recipes.features(), epochs=1, min_epoch_steps=2), out=folder / "run")


def assert_skipping_changes_nothing(run, root, monkeypatch, *, frames):
    files, requested, clips = [root / "long.mp4", root / "cut.mp4"], [], DecoderClient.clips
    monkeypatch.setattr(DecoderClient, "clips", lambda *given: requested.extend(given[1].clips) or clips(*given))
    skipped = run.predict(files, views=3)
    assert len(requested[0].only_frames) < frames / 4
    monkeypatch.setattr(file_decoding, "MAX_READ", 0)
    for one, other in zip(skipped, run.predict(files, views=3), strict=True):
        assert one.error is None
        assert one.to_json() == other.to_json()


@pytest.mark.parametrize("codec", ["jpeg", pytest.param("h264", marks=pytest.mark.release)])
def test_a_model_of_frames_and_flow(root, tmp_path, monkeypatch, codec):
    dataset = make_dataset(root, tmp_path / "data", rgb=RgbSpec(short_side_px=64, codec=codec))
    run = gblend.fit(dataset, replace(gblend.recipes.small_cpu(), epochs=1), out=tmp_path / "run")
    assert_skipping_changes_nothing(run, root, monkeypatch, frames=900)


@pytest.mark.release
@pytest.mark.parametrize("options", [{"frames": 4, "fps": 2.0}, {"fps": 1.0}])
def test_a_model_of_embeddings_as_earlier_releases_trained_it(root, tmp_path, monkeypatch, options):
    run = fit_embeddings(root, tmp_path, rgb=LOW_RATE, options=options)
    assert_skipping_changes_nothing(run, root, monkeypatch, frames=120)


def test_a_model_of_bursts_predicts_each_window_as_a_clip(root, tmp_path):
    sparse = {"rgb": replace(LOW_RATE, max_frames=32), "waveform": WaveformSpec(max_duration_s=600)}
    run = fit_embeddings(root, tmp_path, options={"frames": 4, "max_frames": 32, "fps": 2.0}, **sparse)
    windows = run.predict([{"path": "long.mp4", "start": at, "end": at + 3} for at in (8.5, 28.5, 48.5)], videos=root)
    long, live, cut = run.predict([root / name for name in ("long.mp4", "live.mkv", "cut.mp4")], views=3)
    assert long.outputs["fused"] == pytest.approx(np.mean([each.outputs["fused"] for each in windows], 0), abs=1e-6)
    assert "longer than the training clips: mean of 3 windows of 3 s, spread over its 60 s" in long.note
    assert "3 windows" in live.note
    assert (live.duration_s, cut.duration_s) == (pytest.approx(60, abs=0.1), pytest.approx(25, abs=8))
    assert "cannot be read to its end" in cut.note
    assert run.detect_events(root / "cut.mp4", stride_s=5.0)[0].error is None
    (limited,) = run.iter_predictions(root / "long.mp4", limits=DecodeLimits(max_duration_s=50))
    assert limited.reason == "too-long"
