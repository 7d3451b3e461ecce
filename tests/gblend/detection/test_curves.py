"""A video gives what its clips would give one by one, in any number of parts, and known events come out."""

import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from gblend.config import OptimConfig
from gblend.data.choose_window import Views, choose_window
from gblend.data.stored_clip import StoredClip
from gblend.detection.curves import Curves, predict_curves, window_s
from gblend.detection.find_events import EventRules, find_events
from gblend.inference import video_parts
from gblend.inference.clip_prediction import clip_from_rows, load_encoders, predict_windows
from gblend.inference.file_prediction import decode_job
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, DecodeLimits, SourceRequest, VideoLength
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.media.root import MediaRoot
from gblend.runs.trained_network import TrainedNetwork, load_trained
from gblend.schemas import FeatureSpec, RgbSpec
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.noisy_dataset import ACTION, CONFIG, train_on
from tests.support.tone_dataset import write_tones

pytestmark = pytest.mark.slow

FEATURES = FeatureSpec(rgb=RgbSpec(fps=10.0, short_side_px=16))
LEARNS = replace(CONFIG, epochs=30, modalities=("rgb", "logmel"), optim=OptimConfig(name="adamw", learning_rate=0.02))
CLASSES = (0, 2, 1, 0, 2)
"""What happens in the video, for `SPAN_S` each."""
SPAN_S = 2.4
ROUNDING = float(np.finfo(np.float16).eps)
"""Largest difference of probabilities for the same window. Its log-mel is stored as float16, so rounding may differ."""


def write_scenes(path: Path, *, audio: bool = True) -> Path:
    """Write a video of scenes like the clips of `write_tones`."""
    frames, samples = round(25 * SPAN_S), round(16_000 * SPAN_S)
    tones = [tone(300.0 * (1 + at), seconds=SPAN_S) for at in CLASSES]
    assert all(len(each) == samples for each in tones)
    return write_media(
        path,
        pts_s=steady(len(CLASSES) * SPAN_S),
        image=lambda i: gray_level(40 + 60 * CLASSES[i // frames] + i % frames % 20, height=24, width=32),
        waveform=np.concatenate(tones) if audio else None,
    )


@pytest.fixture(scope="module")
def trained(tmp_path_factory) -> TrainedNetwork:
    root = tmp_path_factory.mktemp("scenes")
    data, _ = write_tones(root, FEATURES, train=24)
    return load_trained(train_on(data, root / "run", "equal", LEARNS))


@pytest.fixture(scope="module")
def video(tmp_path_factory) -> Path:
    return write_scenes(tmp_path_factory.mktemp("video") / "video.mkv")


def curves_of(trained: TrainedNetwork, video: Path, every_s: float, **options) -> Curves | ClipFailure:
    job = decode_job(trained, limits=DecodeLimits())
    encoders = load_encoders(trained, device="cpu")
    return predict_curves(
        MediaRoot(url=str(video.parent)).entry(video.name), trained, job, encoders, every_s=every_s, **options
    )


def test_a_step_says_what_the_clip_of_its_window_says(trained, video):
    curves = curves_of(trained, video, every_s=0.6)
    assert isinstance(curves, Curves)
    assert curves.length_s == pytest.approx(12.0)
    assert len(curves.edges_s) == 21
    job = decode_job(trained, limits=DecodeLimits())
    length_s = window_s(trained)
    for step in (3, 4, 12):
        # The log-mel at the ends of a clip is computed from padding. With a margin, the model gets the same input.
        centre_s, half_s = (step + 0.5) * 0.6, length_s / 2 + 0.2
        clip = ClipRequest(clip_id="", start_s=round(centre_s - half_s, 6), end_s=round(centre_s + half_s, 6))
        request = SourceRequest(
            entry=MediaRoot(url=str(video.parent)).entry(video.name), clips=(clip,), modalities=job.features.modalities
        )
        (result,) = shared_decoder().clips(request, job)
        assert not isinstance(result.outcome, ClipFailure)
        rows = {str(name): row for name, row in result.outcome.batches.items()}
        alone = clip_from_rows(rows, trained, frames=result.outcome.presence["frames"])
        (heads,) = predict_windows(trained, [[alone]], views=Views(windows_in_time=1), spec=trained.inputs.features)
        expected = heads.probabilities["stack"]
        np.testing.assert_allclose(curves.probabilities[""][step], expected, atol=ROUNDING)


def test_the_length_of_the_parts_changes_nothing(trained, video, monkeypatch):
    whole, seen = curves_of(trained, video, every_s=0.5), []
    monkeypatch.setattr(video_parts, "PART_S", 2.0)
    monkeypatch.setattr(video_parts, "WINDOWS_PER_PART", 1)
    parts = curves_of(trained, video, every_s=0.5, report=lambda done_s, video_s: seen.append((done_s, video_s)))
    assert isinstance(whole, Curves)
    assert isinstance(parts, Curves)
    np.testing.assert_allclose(parts.probabilities[""], whole.probabilities[""], atol=ROUNDING)
    assert seen == [(pytest.approx(min(12.0, 2.0 * part)), pytest.approx(12.0, abs=0.1)) for part in range(1, 7)]


def test_threads_of_the_decoder_change_no_bit(trained, tmp_path, monkeypatch):
    audio = tone(300.0, seconds=6.0)
    video = write_media(
        tmp_path / "video.mp4",
        pts_s=steady(6.0),
        image=lambda i: gray_level(40 + i, height=64, width=96),
        waveform=audio,
        video_codec="libx264",  # With frames that refer to later ones, and some that no other refers to.
    )
    together = curves_of(trained, video, every_s=0.5)
    monkeypatch.setattr(video_parts, "DECODER_THREADS", 1)
    alone = curves_of(trained, video, every_s=0.5)
    assert isinstance(together, Curves)
    assert isinstance(alone, Curves)
    assert together.probabilities[""].tobytes() == alone.probabilities[""].tobytes()
    assert (together.length_s, together.notes) == (alone.length_s, alone.notes)


def test_a_video_that_states_a_wrong_length_is_predicted_to_its_end(trained, video, monkeypatch):
    monkeypatch.setattr(video_parts, "PART_S", 2.0)
    for stated_s in (None, 3.0, 4000.0):
        monkeypatch.setattr(
            video_parts.DecoderClient, "measure", lambda *_, stated_s=stated_s, **__: VideoLength(length_s=stated_s)
        )
        curves = curves_of(trained, video, every_s=0.5)
        assert isinstance(curves, Curves)
        assert (len(curves.edges_s), curves.length_s, curves.notes) == (25, pytest.approx(12.0), ())


def test_audio_that_lasts_longer_than_the_frames_lies_within_the_window(trained):
    settings = replace(trained.config.input, mel_alignment="exact", mel_frames=150)  # 1.5 s
    length_s = window_s(replace(trained, config=replace(trained.config, input=settings)))
    clip = StoredClip(rgb=[b""] * round(10 * length_s), audio_end_s=length_s)
    start_s = choose_window(clip, settings, None, spec=FEATURES).start_frame / 10
    assert start_s + 1.5 <= length_s + 0.01


def test_known_events_come_out(trained, video):
    curves = curves_of(trained, video, every_s=0.4)
    assert isinstance(curves, Curves)
    events = find_events(curves, EventRules(smooth=1))
    assert [event.label for event in events] == [ACTION.classes[at] for at in CLASSES]
    for number, event in enumerate(events):
        assert event.start_s == pytest.approx(SPAN_S * number, abs=0.41)
        assert event.end_s == pytest.approx(SPAN_S * (number + 1), abs=0.41)


@pytest.mark.parametrize("every_s", [20.0, 2000.0])
def test_a_video_that_ends_long_before_the_middle_of_a_step_has_one_prediction(trained, tmp_path, every_s):
    short = write_media(tmp_path / "short.mkv", pts_s=steady(3.0), waveform=tone(300.0, seconds=3.0))
    curves = curves_of(trained, short, every_s=every_s)
    assert isinstance(curves, Curves)
    assert curves.edges_s.tolist() == pytest.approx([0.0, 3.0], abs=0.05)
    assert np.isfinite(curves.probabilities[""]).all()


def test_a_video_shorter_than_a_step_and_one_that_cannot_be_read(trained, video, tmp_path):
    short = write_media(tmp_path / "short.mkv", pts_s=steady(0.2), waveform=tone(300.0, seconds=0.2))
    curves = curves_of(trained, short, every_s=1.0)
    assert isinstance(curves, Curves)
    assert curves.edges_s.tolist() == pytest.approx([0.0, 0.2])
    broken = tmp_path / "broken.mp4"
    broken.write_bytes(b"\0" * 5000)
    for path, reason in ((broken, "unreadable"), (tmp_path / "no.mkv", "missing-file")):
        failure = curves_of(trained, path, every_s=1.0)
        assert isinstance(failure, ClipFailure)
        assert failure.reason == reason
    cut = tmp_path / "cut.mkv"
    shutil.copy(video, cut)
    with cut.open("r+b") as file:
        file.truncate(video.stat().st_size // 2)
    curves = curves_of(trained, cut, every_s=0.5)
    assert isinstance(curves, Curves)
    assert 4 < curves.length_s < 8
    assert "the file cannot be read to its end" in curves.notes
