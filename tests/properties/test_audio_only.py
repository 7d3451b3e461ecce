"""A job that stores no frames skips them, and stores what it would after decoding them all."""

import random
from dataclasses import replace

import av
import pyarrow as pa
import pytest

import gblend as gb
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.schemas import RgbSpec
from tests.pipelines.decoding.test_lazy_decoder import FIXTURES, WHOLE, decode
from tests.support.cases import seeds, share
from tests.support.media import copy_video, gray_level, note_texts, ordinary_clip, steady, tone, write_media
from tests.support.small_jobs import FEATURES, config, run

FRAME_S = 1 / 25


def stored_without_frames(clip):
    if isinstance(clip, ClipFailure):
        return clip
    video = clip.video and (len(clip.video.frames), clip.video.is_still)
    return clip.duration_s, video, clip.audio and hash(clip.audio.samples.tobytes()), clip.notes


def begins_in_last_frame(clip):
    """Whether a clip that was decoded with frames begins during the last one, and loses the audio that goes on.

    The two paths differ there. The one that skips frames sees only this frame, takes it for the cover of the audio,
    and keeps the audio. Either correction would change stored clips, so it must wait for a new dataset format.
    """
    if isinstance(clip, ClipFailure) or clip.duration_s > FRAME_S + 1e-6:
        return False
    return any(note.what == "audio left out after the last frame" for note in clip.notes)


def assert_same_as_with_frames(path, clips=(WHOLE,), fps=15.0):
    rgb = RgbSpec(fps=fps, short_side_px=32)
    counted = decode(path, clips, rgb=rgb, counts_only=True)
    for clip, with_frames in zip(counted, decode(path, clips, rgb=rgb), strict=True):
        if not begins_in_last_frame(with_frames):
            assert stored_without_frames(clip) == stored_without_frames(with_frames)
    return counted


@pytest.mark.parametrize("seed", seeds(12))
def test_counted_frames_give_the_same_clip(seed, tmp_path):
    rng = random.Random(seed)
    gap = range(30, rng.choice([30, 33, 70]))
    moves_from = rng.choice([0, 0, 55, 1000])
    path = write_media(
        tmp_path / rng.choice(["a.mp4", "a.mp4", "a.mkv", "a.ts"]),
        pts_s=[time_s for at, time_s in enumerate(steady(rng.uniform(3, 5))) if at not in gap],
        image=lambda at: gray_level(7 * max(0, at - moves_from) % 256),
        waveform=tone(440, seconds=rng.uniform(2, 6)),
        video_codec="libx264",
        audio_codec="aac",
        gop=rng.choice([5, 25, 250]),
    )
    starts_s = [rng.uniform(0, 4) for _ in range(rng.randint(0, 3))]
    clips = [replace(WHOLE, start_s=start_s, end_s=start_s + rng.uniform(0.05, 3)) for start_s in starts_s]
    assert_same_as_with_frames(path, clips or [WHOLE], fps=rng.choice([2.0, 10.0, 15.0, 30.0]))


def test_a_clip_that_begins_in_the_last_frame_keeps_the_longer_audio_only_without_frames(tmp_path):
    path = write_media(
        tmp_path / "a.mp4", pts_s=steady(2), waveform=tone(440, seconds=4), video_codec="libx264", audio_codec="aac"
    )
    for before_end_s, is_excluded in ((0.008, True), (0.048, False)):
        clips = [replace(WHOLE, start_s=2 - before_end_s, end_s=3 - before_end_s)]
        (counted,) = decode(path, clips, rgb=RgbSpec(short_side_px=32), counts_only=True)
        (with_frames,) = decode(path, clips, rgb=RgbSpec(short_side_px=32))
        assert begins_in_last_frame(with_frames) == is_excluded
        assert with_frames.duration_s == pytest.approx(before_end_s)
        assert counted.duration_s == pytest.approx(1.0 if is_excluded else before_end_s)


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", [path for path in FIXTURES if path.parent.name != "broken"], ids=lambda path: path.name
)
def test_so_they_do_in_real_files(path):
    assert_same_as_with_frames(path)


def test_a_change_of_shape_between_skipped_frames_keeps_its_note(tmp_path):
    with (tmp_path / "joined.ts").open("wb") as joined:
        for second, width in enumerate([64, 64, 32, 64], 1):
            part = write_media(
                tmp_path / "part.ts",
                pts_s=[second + time_s for time_s in steady(1)],
                image=lambda at, width=width: gray_level(9 * at, width=width),
                video_codec="libx264",
            )
            joined.write(part.read_bytes())
    (clip,) = assert_same_as_with_frames(copy_video(tmp_path / "joined.ts", tmp_path / "joined.mkv"))
    assert "frames squeezed, because their shape changes within the clip" in note_texts(clip)


@pytest.mark.parametrize("damaged", share([slice(40, 60), slice(30, None), slice(2, None), slice(None)], 2), ids=str)
def test_frames_can_be_added_later_also_to_a_damaged_video(damaged, tmp_path, lines):
    names = [ordinary_clip(tmp_path / "videos" / name, seconds=4).name for name in ("bad.mp4", "good.mp4")]
    with av.open(tmp_path / "videos/bad.mp4") as file:
        places = [(packet.pos, packet.size) for packet in file.demux(video=0) if packet.size]
    with (tmp_path / "videos/bad.mp4").open("r+b") as file:
        for position, size in places[damaged]:
            file.seek(position)
            file.write(b"\xff" * size)
    settings = config(tmp_path / "videos", tmp_path, names)
    run(replace(settings, features=replace(FEATURES, modalities=("logmel",))))
    (logmel,) = tmp_path.glob("data/train/*/logmel.arrow")
    before = logmel.read_bytes()
    _, logged = run(settings)
    run(replace(settings, out=str(tmp_path / "at-once")))
    assert logmel.read_bytes() == before
    for name in ("rgb", "flow"):
        added, at_once = (pa.ipc.open_file(path).read_all() for path in tmp_path.glob(f"*/train/*/{name}.arrow"))
        assert added == at_once
    assert [line.split("'")[1] for line in [*lines, *logged] if "is damaged" in line] == ["bad.mp4"]
    clips = gb.ClipDataset(settings.out, split="train", missing="zero")
    assert len([clips[at] for at in range(len(clips))]) == 2
