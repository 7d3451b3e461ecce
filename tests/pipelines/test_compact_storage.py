"""Frames as H.264 and downscaled flow: what is stored, and what readers get."""

import io
import json
from dataclasses import replace
from types import SimpleNamespace

import av
import cv2
import numpy as np
import pyarrow as pa
import pytest

from gblend import ClipDataset
from gblend.config import InputConfig
from gblend.data.export_source import ExportSource
from gblend.data.image_reader import ImageReader
from gblend.data.stored_clip import StoredClip
from gblend.schemas.features import FeatureSpec, FlowSpec, RgbSpec
from gblend.storage import h264
from gblend.storage.h264 import H264Decoder, encode_h264
from tests.support.media import moving_square, steady, tone, write_media
from tests.support.small_jobs import config, contents, run

HEIGHT, WIDTH, FRAMES = 63, 95, 40
RGB = RgbSpec(fps=25.0, fixed_size_px=(HEIGHT, WIDTH))
COMPACT = FeatureSpec(rgb=replace(RGB, codec="h264"), flow=FlowSpec(downscale=4))
NAMES = ["a.mkv", "b.mkv"]
TEXTURE = cv2.resize(np.random.default_rng(0).integers(256, size=(8, 24, 3), dtype=np.uint8), (WIDTH + 80, HEIGHT))


def pan(i: int) -> np.ndarray:
    """Return frame i of a smooth texture that moves left by 2 px a frame."""
    return np.ascontiguousarray(TEXTURE[:, 2 * i : 2 * i + WIDTH])


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Videos of an odd size, and their compact dataset."""
    root = tmp_path_factory.mktemp("compact")
    for name in NAMES:
        write_media(root / "videos" / name, pts_s=steady(FRAMES / 25), image=pan, waveform=tone(440, seconds=1.6))
    run(config(root / "videos", root, NAMES, features=COMPACT, clips_per_shard=1))
    return root


def whole_clip(folder) -> dict[str, np.ndarray]:
    inputs = ClipDataset(str(folder / "data"), split="train", window=None)[0]["inputs"]
    return {name: values.numpy() for name, values in inputs.items()}


def test_each_frame_is_closest_to_its_source_frame_and_keeps_the_order_of_colours(folder):
    frames = whole_clip(folder)["rgb"].transpose(0, 2, 3, 1).astype(float)
    candidates = np.stack([*map(pan, range(FRAMES)), *(pan(i)[..., ::-1] for i in range(FRAMES))])
    assert [np.abs(candidates - frame).mean((1, 2, 3)).argmin() for frame in frames] == list(range(FRAMES))


def test_ffmpeg_plays_the_packets_from_any_key_frame(folder):
    (packets,) = pa.ipc.open_file(folder / "data/train/00000/rgb.arrow").read_all()["frames"].to_pylist()
    with av.open(io.BytesIO(b"".join(packets[16:])), format="h264") as stream:
        frames = list(stream.decode(video=0))
    assert [frame.key_frame for frame in frames] == [i % 16 == 0 for i in range(16, FRAMES)]
    played = np.stack([frame.to_ndarray(format="rgb24")[:HEIGHT, :WIDTH] for frame in frames]).astype(int)
    # FFmpeg's conversion to RGB truncates each of up to three terms; OpenCV's rounds their sum.
    assert np.abs(played - whole_clip(folder)["rgb"][16:].transpose(0, 2, 3, 1)).max() <= 3


def test_downscaled_flow_is_in_pixels_of_the_frame(folder):
    (fields,) = pa.ipc.open_file(folder / "data/train/00000/flow.arrow").read_all()["fields"].to_pylist()
    assert cv2.imdecode(np.frombuffer(fields[0], np.uint8), cv2.IMREAD_UNCHANGED).shape == (2 * 16, 24)
    flow_px = whole_clip(folder)["flow"]
    assert flow_px.shape == (FRAMES - 1, 2, HEIGHT, WIDTH)
    assert np.median(flow_px, axis=(0, 2, 3)) == pytest.approx([-2, 0], abs=40 / 255)  # One level.


def test_a_window_has_the_images_of_the_whole_clip(folder):
    window = InputConfig(frames=8, frame_step=2, crop_px=HEIGHT, scale_px=HEIGHT, mel_frames=20)
    inputs, whole = ClipDataset(str(folder / "data"), split="train", window=window)[0]["inputs"], whole_clip(folder)
    for name in ("rgb", "flow"):  # Of 25 possible starts, 12 is the central one. The window crosses a key frame.
        np.testing.assert_allclose(inputs[name], whole[name][12:28:2, :, :, 16:79], atol=1e-5)


def test_exported_images_are_lossless_and_have_the_size_of_a_frame(folder):
    clip, whole = next(ExportSource(str(folder / "data")).clips("train", range(1))), whole_clip(folder)
    frames, levels = (
        np.stack([cv2.imdecode(np.frombuffer(png, np.uint8), cv2.IMREAD_UNCHANGED) for png in clip.images(name)])
        for name in ("rgb", "flow")
    )
    assert (clip.codec("rgb"), clip.codec("flow")) == ("png", "png")
    assert np.array_equal(frames[..., ::-1], whole["rgb"].transpose(0, 2, 3, 1))
    np.testing.assert_allclose(levels.reshape(whole["flow"].shape) / 255 * 40 - 20, whole["flow"], atol=1e-5)


def test_one_worker_that_adds_modalities_one_by_one_writes_the_same_bytes(folder, one_process, tmp_path):
    steps = FeatureSpec(modalities=("rgb",), rgb=COMPACT.rgb), replace(COMPACT, modalities=("flow",), rgb=RGB)
    for features in (*steps, FeatureSpec(modalities=("logmel",), rgb=RGB)):
        run(config(folder / "videos", tmp_path, NAMES, features=features, clips_per_shard=1))
    assert contents(tmp_path / "data") == contents(folder / "data")
    assert json.loads((tmp_path / "data/dataset.json").read_text())["format_version"] == 10


def test_the_bytes_do_not_depend_on_the_instruction_set(monkeypatch):
    class WithoutAssembly:
        def __init__(self, *arguments):
            vars(self)["encoder"] = av.CodecContext.create(*arguments)

        def __getattr__(self, name):
            return getattr(self.encoder, name)

        def __setattr__(self, name, value):
            if name == "options":
                value = {**value, "x264-params": f"{value['x264-params']}:asm=0"}
            setattr(self.encoder, name, value)

    frames = [moving_square(i % 20) // 2 + cv2.resize(pan(i), (96, 64)) // 2 for i in range(FRAMES)]
    expected = encode_h264(frames, crf=23)
    monkeypatch.setattr(
        h264, "av", SimpleNamespace(**vars(av) | {"CodecContext": SimpleNamespace(create=WithoutAssembly)})
    )
    assert encode_h264(frames, crf=23) == expected


def test_frames_are_the_same_in_any_order_and_a_window_decodes_each_packet_once():
    class Packets(list):
        def __getitem__(self, at):
            read.append(at)
            return super().__getitem__(at)

    read: list[int] = []
    decoder = H264Decoder(Packets(encode_h264([*map(pan, range(FRAMES))], crf=23)))
    for number in (20, 22, 30, 33, 33):
        decoder.planes(number)
    assert read == [*range(16, 31), 32, 33]
    whole = range(HEIGHT), range(WIDTH)
    in_order = [decoder.planes(number).to_rgb(*whole) for number in range(FRAMES)]
    for number in np.random.default_rng(0).integers(FRAMES, size=60).tolist():
        np.testing.assert_array_equal(decoder.planes(number).to_rgb(*whole), in_order[number])


@pytest.mark.parametrize("kept", [0.0, 0.5])
def test_a_cut_packet_is_an_error_for_the_frames_that_need_it(kept):
    packets = encode_h264([*map(pan, range(20))], crf=23)
    packets[0] = packets[0][: int(kept * len(packets[0]))]
    frames = ImageReader(StoredClip(rgb=packets, height=HEIGHT, width=WIDTH), "rgb", COMPACT)
    with pytest.raises(ValueError, match="a stored image cannot be decoded"):
        frames[3]
    assert frames[17].shape == (HEIGHT, WIDTH, 3)


def test_a_missing_encoder_stops_the_job_before_the_first_clip(folder, tmp_path, monkeypatch):
    monkeypatch.setattr(av, "codecs_available", set())
    with pytest.raises(ValueError, match=r"^rgb\.codec h264 needs the encoder libx264, .* --rgb\.codec jpeg$"):
        run(config(folder / "videos", tmp_path, NAMES, features=COMPACT))


@pytest.mark.parametrize("options", [{"h264_crf": 20}, {"codec": "h264", "jpeg_quality": 80}])
def test_the_quality_of_another_codec_is_rejected(options):
    with pytest.raises(ValueError, match="is an option of the codec"):
        RgbSpec(**options)
