"""HDR copies of a scene keep its shadows, its colors and the detail of its highlights."""

import cv2
import numpy as np
import pytest

from gblend.pipelines.decoding.clip_types import ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.schemas.features import RgbSpec
from tests.support.camera_videos import write_colors
from tests.support.media import note_texts

COLORS = cv2.resize(np.random.default_rng(0).integers(0, 256, (9, 16, 3), np.uint8), (640, 360))


def decode(path, **settings):
    whole = ClipRequest(clip_id="", start_s=None, end_s=None)
    return next(decode_clips(str(path), [whole], rgb=RgbSpec(), sample_rate_hz=16_000, **settings)).outcome


@pytest.mark.parametrize("transfer", [16, 18])
def test_hdr_keeps_its_conversion_in_datasets_of_earlier_formats(tmp_path, transfer):
    sdr, hdr = (write_colors(tmp_path / f"{each}.mp4", COLORS, transfer=each) for each in (1, transfer))
    new, old = decode(hdr, format_version=8), decode(hdr, format_version=5)
    assert cv2.PSNR(new.video.frames[0], decode(sdr).video.frames[0]) > 35
    assert cv2.PSNR(old.video.frames[0], decode(sdr).video.frames[0]) < 25
    assert (note_texts(new), note_texts(old)) == ((), ("HDR colors stored without tone mapping",))
    with MediaFile(str(hdr), media=("video",)) as one, MediaFile(str(sdr), media=("video",)) as other:
        assert (one.length.is_hdr, other.length.is_hdr) == (True, False)


@pytest.mark.parametrize("transfer", [16, 18])
def test_highlights_keep_their_color(tmp_path, transfer):
    sky = write_colors(tmp_path / "sky.mp4", np.full((360, 640, 3), (240, 320, 400)), transfer=transfer)
    pixel = decode(sky).video.frames[0][9, 9, ::-1]
    assert pixel / pixel.max() == pytest.approx([0.6, 0.8, 1], abs=0.015)


def eetf_level(nits):
    """The gray of SDR, by the formulas as BT.2390 prints them."""
    power = (np.array([nits, 203]) / 10_000) ** (2610 / 16384)
    signal, peak = ((3424 / 4096 + 2413 / 128 * power) / (1 + 2392 / 128 * power)) ** (2523 / 32)
    knee = 1.5 * peak - 0.5
    if (t := (signal - knee) / (1 - knee)) > 0:
        signal = (2 * t**3 - 3 * t**2 + 1) * knee + (t**3 - 2 * t**2 + t) * (1 - knee) + (3 * t**2 - 2 * t**3) * peak
    root = signal ** (32 / 2523)
    return 255 * (10_000 / 203 * ((root - 3424 / 4096) / (2413 / 128 - 2392 / 128 * root)) ** (16384 / 2610)) ** (
        1 / 2.4
    )


@pytest.mark.parametrize("transfer", [16, 18])
def test_highlights_roll_off_as_in_bt2390(tmp_path, transfer):
    nits = np.array([2, 20, 100, 203, 300, 450, 650, 1000])
    bars = np.broadcast_to((255 * (nits / 203) ** (1 / 2.4)).repeat(32)[:, None], (128, 256, 3))
    levels = decode(write_colors(tmp_path / "bars.mp4", bars, transfer=transfer)).video.frames[0][64, 16::32, 1]
    assert levels.tolist() == pytest.approx([*map(eetf_level, nits)], abs=1.5)
