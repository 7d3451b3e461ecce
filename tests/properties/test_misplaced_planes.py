"""The frames of an older format tell whether 0.7.0 stored them with wrong colors, and intact frames never seem so."""

import av
import cv2
import numpy as np
from hypothesis import given, strategies as st

from gblend.storage.h264 import H264Decoder, encode_h264
from gblend.storage.wrong_colors import MIN_EVIDENCE, misplaced_planes_evidence
from tests.support.cases import examples


@st.composite
def images(draw):
    """Blurred patches of color or gray, with or without black bars, at a height that 0.7.0 stored wrongly."""
    rng = np.random.default_rng(draw(st.integers(0, 2**16)))
    height, width = 4 * draw(st.integers(16, 90)) + 2, 2 * draw(st.integers(16, 64))
    patches = rng.integers(0, 256, (draw(st.integers(1, 5)), 5, draw(st.sampled_from([3, 1]))), np.uint8)
    image = cv2.resize(np.broadcast_to(patches, (len(patches), 5, 3)).copy(), (width, height))
    if bar_px := draw(st.sampled_from([0, 4, 8, 20])):
        image[:bar_px] = image[-bar_px:] = 0
    return image


def as_release_stored_it(image, crf):
    """x264 got the planes as they lie in a frame that is two rows lower, and PyAV stretched that frame."""
    height, width = image.shape[:2]
    encoder = av.CodecContext.create("libx264", "w")
    encoder.height, encoder.width, encoder.pix_fmt, encoder.thread_count = height, width, "yuv420p", 1
    encoder.options = {"crf": str(crf), "preset": "veryfast", "bf": "0"}
    planes = cv2.cvtColor(image, cv2.COLOR_BGR2YUV_I420)[: (height - 2) * 3 // 2]
    packets = encoder.encode(av.VideoFrame.from_ndarray(planes, format="yuv420p")) + encoder.encode(None)
    return [bytes(packet) for packet in packets]


def evidence(packets):
    return misplaced_planes_evidence(*H264Decoder(packets).planes(0).arrays())


@examples(40)
@given(image=images(), crf=st.sampled_from([18, 23, 30]))
def test_only_misplaced_planes_give_evidence(image, crf):
    assert evidence(encode_h264([image], crf=crf)) < MIN_EVIDENCE
    bottom = cv2.cvtColor(image, cv2.COLOR_BGR2GRAY)[-1].reshape(2, -1).mean(axis=0)
    if np.abs(bottom - 128).mean() > 20:  # Luma whose left and right halves average to mid-gray looks like chroma.
        assert evidence(as_release_stored_it(image, crf)) > MIN_EVIDENCE


@given(level=st.integers(0, 255))
def test_a_flat_gray_frame_gives_no_evidence(level):
    assert evidence(encode_h264([np.full((34, 32, 3), level, np.uint8)], crf=23)) < MIN_EVIDENCE
