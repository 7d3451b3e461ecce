"""Crops of H.264 frames: the pixels of whole frames, from any loader, and aligned with their flow."""

from dataclasses import replace
from functools import cache

import av
import cv2
import numpy as np
import pytest
import torch
from hypothesis import given, strategies as st

from gblend.config import InputConfig, TrainConfig
from gblend.data.batches import training_loader
from gblend.data.choose_window import Views, Window, choose_window
from gblend.data.clip_memory import decode_for_views
from gblend.data.inputs import cut_window
from gblend.data.run_data import load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.data.stored_clip import StoredClip
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from gblend.storage.h264 import encode_h264
from tests.support.cases import examples
from tests.support.shards import Clip, write_dataset

HEIGHT, WIDTH = 81, 151
SPEC = FeatureSpec(rgb=RgbSpec(short_side_px=HEIGHT, codec="h264"), flow=FlowSpec(codec="raw"))


def noise(seed, frames=20):
    coarse = np.random.default_rng(seed).integers(256, size=(frames, 20, 30, 3), dtype=np.uint8)
    return np.stack([cv2.resize(each, (WIDTH, HEIGHT)) for each in coarse])


@pytest.mark.parametrize("scale_px", [None, 70, 100])
@pytest.mark.parametrize("crop_px", [33, 64])
def test_a_crop_has_the_pixels_of_the_whole_frame(crop_px, scale_px):
    packets, decoder = encode_h264([*noise(0)], crf=23), av.CodecContext.create("h264", "r")
    planes = [decoder.decode(av.Packet(packet))[0].to_ndarray() for packet in packets]
    whole = [cv2.cvtColor(each, cv2.COLOR_YUV2RGB_I420)[:HEIGHT, :WIDTH] for each in planes[14:18]]
    if scale_px:
        interpolation = cv2.INTER_AREA if scale_px < HEIGHT else cv2.INTER_LINEAR
        size = (round(WIDTH * scale_px / HEIGHT), scale_px)
        whole = [cv2.resize(each, size, interpolation=interpolation) for each in whole]
    config, (height, width) = InputConfig(frames=4, crop_px=crop_px, scale_px=scale_px), whole[0].shape[:2]
    clip = StoredClip(rgb=packets, height=HEIGHT, width=WIDTH)
    for top, left, mirrored in ((0, 0, False), (3, 5, True), (2, 7, False), (height - crop_px, width - crop_px, True)):
        position = {"top": top / (height - crop_px), "left": left / (width - crop_px)}
        window = Window(start_frame=14, mirrored=mirrored, **position)
        expected = np.stack(whole)[:, top : top + crop_px, left : left + crop_px]
        crops = cut_window(clip, window, config, SPEC, ("rgb",))["rgb"]
        np.testing.assert_array_equal(crops, expected[:, :, ::-1] if mirrored else expected)


@given(
    frames=st.integers(1, 8),
    step=st.integers(1, 3),
    sampling=st.sampled_from(["consecutive", "segments"]),
    views=st.builds(Views, windows_in_time=st.integers(1, 6), crops=st.sampled_from(["centre", "three"])),
    scale_px=st.sampled_from([None, None, 70]),
)
@examples(25)
def test_views_that_share_a_decoder_equal_those_that_are_decoded_alone(frames, step, sampling, views, scale_px):
    step = 1 if sampling == "segments" else step
    config = InputConfig(
        frames=frames, frame_step=step, frame_sampling=sampling, mel_alignment="clip", crop_px=33, scale_px=scale_px
    )
    clip = noisy_clip()
    shared = decode_for_views(clip, ("rgb",), config, SPEC, views=views.count)
    for view in range(views.count):
        window = choose_window(clip, config, None, spec=SPEC, views=views, view=view)
        expected = cut_window(clip, window, config, SPEC, ("rgb",))["rgb"]
        np.testing.assert_array_equal(cut_window(shared, window, config, SPEC.as_raw(), ("rgb",))["rgb"], expected)


@cache
def noisy_clip() -> StoredClip:
    return StoredClip(rgb=encode_h264([*noise(0, 36)], crf=23), height=HEIGHT, width=WIDTH)


@pytest.mark.parametrize("short_side_px", [64, 81, 101])
def test_frames_and_flow_get_the_same_box_with_scale_jitter(short_side_px):
    """The vertical flow is a copy of the red channel, so their crops must be equal."""
    frames = noise(1, 3)
    flow = [np.concatenate([frame[..., 1], frame[..., 0]]).tobytes() for frame in frames]
    clip = StoredClip(rgb=[frame.tobytes() for frame in frames], flow=flow, height=HEIGHT, width=WIDTH)
    window = Window(start_frame=0, top=0.3, left=0.8, mirrored=True, short_side_px=short_side_px)
    arrays = cut_window(clip, window, InputConfig(frames=3, crop_px=48), SPEC.as_raw(), ("rgb", "flow"))
    np.testing.assert_array_equal(arrays["flow"][:, 1], arrays["rgb"][..., 0])
    side = round(48 * HEIGHT / short_side_px)
    top, left = round(0.3 * (HEIGHT - side)), round(0.8 * (WIDTH - side))
    box = frames[:, top : top + side, left : left + side]
    assert arrays["rgb"].mean(axis=(1, 2)) == pytest.approx(box.mean(axis=(1, 2)), abs=1.0)


@pytest.mark.guarantee("batches")
def test_batches_are_the_same_from_memory_and_from_reused_slots(tmp_path):
    clips = [Clip(name=f"c{at}", label=at % 3, frames=noise(at)) for at in range(6)]
    data = write_dataset(tmp_path, {"train": clips}, spec=replace(SPEC, modalities=("rgb",)))
    window = InputConfig(frames=3, crop_px=56, jitter_px=(64, 81, 101), flip="horizontal")
    config = TrainConfig(name="test", input=window).with_settings({"blend.holdout_share": 0.0})
    batches = [[0, 1], [2, 3]] * 4 + [[0, 1, 2, 3], [1]]  # A slot is used again, must grow, and is too large.
    settings = LoaderSettings(memory_bytes=0), LoaderSettings(), LoaderSettings(processes=1, memory_bytes=0)
    direct, *others = ([*training_loader(load_run_data(data, config, s).train, batches, (0,), 0)] for s in settings)
    assert not torch.equal(direct[0].arrays["rgb"], direct[2].arrays["rgb"])
    for other in others:
        assert all(torch.equal(a.arrays["rgb"], b.arrays["rgb"]) for a, b in zip(direct, other, strict=True))
