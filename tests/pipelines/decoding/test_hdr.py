"""HDR copies of a scene give the frames of the scene in SDR."""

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
def test_hdr_is_converted_only_in_new_datasets(tmp_path, transfer):
    sdr, hdr = (write_colors(tmp_path / f"{each}.mp4", COLORS, transfer=each) for each in (1, transfer))
    new, old = decode(hdr), decode(hdr, format_version=5)
    assert cv2.PSNR(new.video.frames[0], decode(sdr).video.frames[0]) > 35
    assert cv2.PSNR(old.video.frames[0], decode(sdr).video.frames[0]) < 25
    assert (note_texts(new), note_texts(old)) == ((), ("HDR colors stored without tone mapping",))
    with MediaFile(str(hdr), media=("video",)) as one, MediaFile(str(sdr), media=("video",)) as other:
        assert (one.length.is_hdr, other.length.is_hdr) == (True, False)


@pytest.mark.parametrize("transfer", [16, 18])
def test_highlights_keep_their_color(tmp_path, transfer):
    sky = write_colors(tmp_path / "sky.mp4", np.full((360, 640, 3), (240, 320, 400)), transfer=transfer)
    assert decode(sky).video.frames[0][9, 9, ::-1].tolist() == pytest.approx([153, 204, 255], abs=3)
