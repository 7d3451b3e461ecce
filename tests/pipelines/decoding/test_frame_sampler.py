"""Videos are stored as players show them: upright, not mirrored, in their colors."""

from fractions import Fraction

import av
import numpy as np
import pytest

from gblend.pipelines.decoding.clip_types import ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.schemas.features import RgbSpec
from tests.support.media import note_texts, write_video

GREEN = (40, 180, 60)


def first_frame(path, rgb, **options):
    """Return the first stored frame, with channels red, green, blue."""
    clip = ClipRequest(clip_id="clip", start_s=None, end_s=None)
    (result,) = decode_clips(str(path), [clip], rgb=rgb, sample_rate_hz=16_000, **options)
    return result.outcome.video.frames[0][..., ::-1]


def quadrants(levels, *, height, width):
    """Return a frame with a gray level in each quarter."""
    return np.kron(np.array(levels, np.uint8), np.ones((height // 2, width // 2), np.uint8))[..., None].repeat(3, -1)


@pytest.mark.parametrize("hflip", [False, True])
@pytest.mark.parametrize("turns", [0, 1, 2, 3])
def test_rotated_and_mirrored_videos_are_shown_upright(tmp_path, turns, hflip):
    stored = quadrants([[30, 90], [150, 210]], height=48, width=64)
    with av.open(str(tmp_path / "video.mov"), "w") as container:
        stream = container.add_stream("libx264", rate=25, options={"qp": "4"})
        stream.width, stream.height, stream.pix_fmt = 64, 48, "yuv420p"
        stream.set_display_rotation(90 * turns, hflip=hflip)
        container.mux(stream.encode(av.VideoFrame.from_ndarray(stored, format="rgb24")))
        container.mux(stream.encode(None))
    shown = np.rot90(stored, turns)
    shown = np.fliplr(shown) if hflip else shown
    frame = first_frame(tmp_path / "video.mov", RgbSpec(fixed_size_px=shown.shape[:2]))
    np.testing.assert_allclose(frame[::47, ::47].astype(int), shown[::47, ::47], atol=4)


def write_coloured(path, *, width, height, matrix, flag, transfer=2):
    """Write a green video whose colors are coded with a matrix, and say so only if ``flag`` is set."""
    codes = {"bt709": 1, "smpte170m": 6}
    frame = av.VideoFrame.from_ndarray(np.full((height, width, 3), GREEN, np.uint8), format="rgb24")
    coded = frame.reformat(format="yuv420p", dst_colorspace={"bt709": "ITU709", "smpte170m": "ITU601"}[matrix])
    with av.open(str(path), "w") as container:
        stream = container.add_stream("libx264", rate=25, options={"qp": "4"})
        stream.width, stream.height, stream.pix_fmt = width, height, "yuv420p"
        stream.codec_context.colorspace = codes[matrix] if flag else 2
        stream.codec_context.color_trc = transfer
        coded.pts, coded.time_base, coded.colorspace = 0, Fraction(1, 25), codes[matrix] if flag else 2
        container.mux(stream.encode(coded))
        container.mux(stream.encode(None))
    return path


@pytest.mark.parametrize(
    ("width", "height", "matrix", "flag"),
    [
        (1280, 720, "bt709", True),
        (1280, 720, "bt709", False),
        (1280, 720, "smpte170m", True),
        (640, 480, "smpte170m", False),
        (640, 480, "bt709", True),
    ],
)
def test_colours_are_those_that_players_show(tmp_path, width, height, matrix, flag):
    path = write_coloured(tmp_path / "video.mp4", width=width, height=height, matrix=matrix, flag=flag)
    frame = first_frame(path, RgbSpec(short_side_px=16))
    assert frame[8, 8].tolist() == pytest.approx(GREEN, abs=9)  # The wrong matrix is off by 20.


def test_hd_without_a_flag_keeps_its_colours_in_a_dataset_of_format_3(tmp_path):
    path = write_coloured(tmp_path / "video.mp4", width=1280, height=720, matrix="bt709", flag=False)
    frame = first_frame(path, RgbSpec(short_side_px=16), format_version=3)
    assert frame[8, 8, 1] > GREEN[1] + 15


def test_a_recording_that_changes_its_shape_is_stored_in_the_shape_of_each_clip(tmp_path):
    videos = [
        write_video(tmp_path / f"{at}.ts", range(25), codec="mpeg2video", start_s=at, pixel_aspect=aspect)
        for at, aspect in ((0, Fraction(1)), (1, Fraction(4, 3)))
    ]
    (tmp_path / "tv.ts").write_bytes(b"".join(video.read_bytes() for video in videos))
    spans = [(0.2, 0.6), (1.0, 1.4), (0.6, 1.4)]
    clips_of = [ClipRequest(clip_id=str(start_s), start_s=start_s, end_s=end_s) for start_s, end_s in spans]
    results = decode_clips(str(tmp_path / "tv.ts"), clips_of, rgb=RgbSpec(short_side_px=48), sample_rate_hz=16_000)
    clips = {result.index: result.outcome for result in results}
    assert [clips[i].video.frames[0].shape[:2] for i in range(3)] == [(48, 64), (48, 86), (48, 64)]
    assert [any("shape changes" in note for note in note_texts(clips[i])) for i in range(3)] == [False, False, True]
    [kept] = decode_clips(
        str(tmp_path / "tv.ts"), [clips_of[1]], rgb=RgbSpec(short_side_px=48), sample_rate_hz=16_000, format_version=4
    )
    assert kept.outcome.video.frames[0].shape[:2] == (48, 64), "datasets of format 4 keep the shape of the start"
