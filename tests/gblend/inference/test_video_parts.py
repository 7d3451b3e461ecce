"""Only what windows and pages read is computed. Frames keep their bytes, and so does flow of wide frames."""

import pytest

from gblend.config import InputConfig
from gblend.detection.timeline_page import Timeline
from gblend.inference import video_parts
from gblend.inference.video_parts import SlidingWindow, decode_video, frames_read
from gblend.pipelines.decoding.clip_types import ClipFailure, DecodeJob, DecodeLimits, EncodedClip, VideoLength
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas import FeatureSpec, RgbSpec
from tests.support.media import gray_level, moving_square, steady, write_media

FPS, SECONDS = 10.0, 37
FEATURES = FeatureSpec(modalities=("rgb", "flow"), rgb=RgbSpec(fps=FPS))
WINDOW = SlidingWindow(every_s=2.0, length_s=0.8, reads=frames_read(0.8, InputConfig(frames=4, frame_step=2), FPS))


def images_of(clip: EncodedClip | ClipFailure) -> tuple[list[bytes], list[bytes]]:
    """Return the encoded frames and flow images of a part."""
    assert isinstance(clip, EncodedClip)
    return clip.batches["rgb"]["frames"][0].as_py(), clip.batches["flow"]["fields"][0].as_py()


def test_only_frames_that_windows_read_are_encoded_and_keep_their_bytes(tmp_path):
    write_media(tmp_path / "a.mp4", pts_s=steady(SECONDS, FPS), image=lambda i: moving_square(i % 12, width=114))
    job = DecodeJob(features=FEATURES)
    whole, *_, last_whole = (
        p.outcome
        for p in decode_video(
            MediaRoot(url=str(tmp_path)).entry("a.mp4"), job, SlidingWindow(every_s=2.0, length_s=0.8)
        )
    )
    first, *_, last = (part.outcome for part in decode_video(MediaRoot(url=str(tmp_path)).entry("a.mp4"), job, WINDOW))
    read = {round(FPS * (1.0 + 2 * step - 0.4)) + at for step in range(5) for at in (0, 2, 4, 6)}
    stills = set(range(0, len(images_of(first)[0]), int(FPS)))  # A page shows them, without flow.
    for images, expected, others in zip(images_of(first), images_of(whole), (stills, set()), strict=True):
        assert {at for at, image in enumerate(images) if image} == read | others
        assert all(images[at] == expected[at] for at in read)
    # The last windows move to the end of the video, which is known only then.
    assert images_of(last) == images_of(last_whole)


def test_a_page_finds_a_frame_for_every_second_at_any_rate(tmp_path):
    write_media(tmp_path / "a.mp4", pts_s=steady(SECONDS, FPS), image=lambda i: gray_level(6 * round(i / FPS)))
    features, window_s = FeatureSpec(modalities=("rgb",), rgb=RgbSpec(fps=7.5)), 18 / 7.5
    window = SlidingWindow(every_s=1.0, length_s=window_s, reads=frames_read(window_s, InputConfig(frames=18), 7.5))
    look = Timeline(features=features)
    for part in decode_video(MediaRoot(url=str(tmp_path)).entry("a.mp4"), DecodeJob(features=features), window):
        look.add(part)
    seconds = {number * look.every_s: round(image.mean() / 6) for number, image in look.images.items()}
    assert seconds == {second: second for second in range(0, SECONDS, int(look.every_s))}


def test_after_the_end_of_a_video_no_more_than_one_part_is_looked_for(tmp_path):
    write_media(tmp_path / "a.mp4", pts_s=steady(40, FPS), image=lambda i: moving_square(i % 12))
    job = DecodeJob(features=FeatureSpec(modalities=("rgb",), rgb=RgbSpec(fps=FPS)))
    parts = list(
        decode_video(MediaRoot(url=str(tmp_path)).entry("a.mp4"), job, SlidingWindow(every_s=5.0, length_s=0.8))
    )
    assert [isinstance(part.outcome, EncodedClip) for part in parts] == [True] * (len(parts) - 1) + [False]


@pytest.mark.parametrize("stated_s", [None, 40.0])
def test_steps_may_be_longer_than_any_clip_and_than_the_video(tmp_path, monkeypatch, stated_s):
    write_media(tmp_path / "a.mp4", pts_s=steady(40, FPS), image=lambda i: moving_square(i % 12))
    monkeypatch.setattr(video_parts.DecoderClient, "measure", lambda *_, **__: VideoLength(length_s=stated_s))
    job = DecodeJob(features=FEATURES, limits=DecodeLimits(max_duration_s=12.0))
    first, *others = decode_video(
        MediaRoot(url=str(tmp_path)).entry("a.mp4"), job, SlidingWindow(every_s=100.0, length_s=0.8)
    )
    assert isinstance(first.outcome, EncodedClip)
    assert first.start_s + first.outcome.presence["duration_s"] == pytest.approx(40.0, abs=0.1)
    assert not any(isinstance(part.outcome, EncodedClip) for part in others)
