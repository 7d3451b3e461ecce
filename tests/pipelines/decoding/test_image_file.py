"""Images as clips. Every file of these tests shows the same: red on the left, blue on the right."""

import io
import struct
import zlib
from fractions import Fraction
from typing import Any

import av
import numpy as np
import pytest
from PIL import Image, ImageOps
from PIL.PngImagePlugin import PngInfo

from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, DecodeJob, DecodeLimits, SourceRequest
from gblend.pipelines.decoding.errors import TooLargeError
from gblend.pipelines.decoding.image_file import read_image
from gblend.pipelines.features.make_clips import make_clips
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.features import FeatureSpec, RgbSpec

RED, BLUE, WHITE = (220, 0, 0), (0, 0, 220), (255, 255, 255)
PIXELS = np.where(np.arange(80)[None, :, None] < 40, RED, BLUE).repeat(60, axis=0).astype(np.uint8)
IMAGE = Image.fromarray(PIXELS)


def decode(tmp_path, name, *, version=5, **span) -> Any:
    clip = ClipRequest(clip_id=name, start_s=span.get("start_s"), end_s=None)
    request = SourceRequest(
        entry=MediaRoot(url=str(tmp_path)).entry(name), clips=(clip,), modalities=("rgb", "flow", "logmel")
    )
    features = FeatureSpec(rgb=RgbSpec(codec="raw", short_side_px=16), format_version=version)
    (result,) = make_clips(request, DecodeJob(features=features))
    return result.outcome


def frames(clip):
    (row,) = clip.batches["rgb"].to_pylist()
    return [np.frombuffer(each, np.uint8).reshape(row["height"], row["width"], 3) for each in row["frames"]]


def exif(orientation):
    tags = Image.Exif()
    tags[0x0112] = orientation
    return tags


@pytest.mark.parametrize(
    ("name", "image", "options"),
    [
        ("a.jpg", IMAGE, {"quality": 95}),
        ("turned.jpg", IMAGE.transpose(Image.Transpose.ROTATE_90), {"exif": exif(6), "quality": 95}),
        ("mirrored.png", IMAGE.transpose(Image.Transpose.FLIP_LEFT_RIGHT), {"exif": exif(2)}),
        ("palette.png", IMAGE.quantize(4), {}),
        ("print.jpg", IMAGE.convert("CMYK"), {"quality": 95}),
        ("a.webp", IMAGE, {"lossless": True}),
        ("IMG_1.HEIC", IMAGE, {"quality": 95}),
        ("turned.heic", IMAGE.transpose(Image.Transpose.ROTATE_90), {"exif": exif(6).tobytes(), "quality": 95}),
        ("a.tif", IMAGE, {}),
        ("still.gif", IMAGE.quantize(4), {}),
    ],
)
def test_an_image_is_one_frame_as_people_see_it(tmp_path, name, image, options):
    image.save(tmp_path / name, **options)
    clip = decode(tmp_path, name)
    (frame,) = frames(clip)
    assert frame.shape == (16, 22, 3)
    np.testing.assert_allclose(frame[:, 2], [RED] * 16, atol=4)
    np.testing.assert_allclose(frame[:, -3], [BLUE] * 16, atol=4)
    assert (clip.presence["has_rgb"], clip.presence["frames"], clip.presence["has_audio"]) == (True, 1, False)
    assert clip.batches["flow"]["fields"].to_pylist() == clip.batches["logmel"]["values"].to_pylist() == [None]
    assert clip.note == "no audio"


def test_what_is_transparent_is_white(tmp_path):
    alpha = np.where(np.arange(80) < 40, 255, 0)[None].repeat(60, axis=0)
    Image.fromarray(np.dstack([PIXELS, alpha]).astype(np.uint8)).save(tmp_path / "a.png")
    (frame,) = frames(decode(tmp_path, "a.png"))
    assert (tuple(frame[8, 2]), tuple(frame[8, -3])) == (RED, WHITE)


@pytest.mark.parametrize(
    ("bits", "note"), [(16, "no audio"), (12, "nearly black, because it uses 12 of 16 bits or fewer; no audio")]
)
def test_gray_of_16_bits_keeps_its_brightness(tmp_path, bits, note):
    levels = np.linspace(0, 2**bits - 1, 80)[None].repeat(60, axis=0).astype(np.uint16)
    Image.fromarray(levels).save(tmp_path / "a.png")
    clip = decode(tmp_path, "a.png")
    assert frames(clip)[0][8, :, 0].mean() == pytest.approx(levels.mean() / 257, abs=1)
    assert clip.note == note


def test_of_several_images_the_first_is_stored_but_an_animated_gif_is_a_video(tmp_path):
    others = {"save_all": True, "append_images": [IMAGE.rotate(180)], "duration": 200}
    for name in ("a.webp", "a.gif"):
        IMAGE.save(tmp_path / name, **others)
    assert decode(tmp_path, "a.webp").note == "only the first image of several in a file stored; no audio"
    assert decode(tmp_path, "a.gif").presence["frames"] == 6


def test_older_datasets_have_every_gif_as_a_video(tmp_path):
    IMAGE.quantize(4).save(tmp_path / "a.gif")
    assert decode(tmp_path, "a.gif", version=4).presence["frames"] == 2


def png(width, height):
    """A PNG that states a size and is full of zeros."""
    chunks = [
        (b"IHDR", struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)),
        (b"IDAT", zlib.compress(bytes(1 << 20))),
        (b"IEND", b""),
    ]
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data)) for kind, data in chunks
    )


def jpeg():
    data = io.BytesIO()
    IMAGE.save(data, "JPEG")
    return data.getvalue()


@pytest.mark.parametrize(
    ("name", "data", "reason", "message"),
    [
        ("bomb.png", png(60_000, 60_000), "too-large", "so many pixels"),
        ("large.png", png(20_000, 15_000), "too-large", "frames of 20000 x 15000 exceed"),
        ("thin.png", png(1, 3_000_000), "too-large", "exceed 32000 pixels a side"),
        ("cut.jpg", jpeg()[:400], "unreadable", "damaged"),
        ("empty.jpg", b"", "unreadable", "empty"),
        ("page.jpg", b"<html>404</html>", "unreadable", "a web page"),
        ("phone.jpg", b"\0\0\0\x18ftypheic" + bytes(99), "unreadable", "damaged"),
        ("video.jpg", b"\0\0\0\x18ftypisom" + bytes(99), "unreadable", "a video, not an image"),
        ("video.mp4", png(8, 8), "unreadable", "an image, not a video"),
    ],
)
def test_a_bad_image_is_a_failure_in_one_line(tmp_path, name, data, reason, message):
    (tmp_path / name).write_bytes(data)
    failure = decode(tmp_path, name)
    assert isinstance(failure, ClipFailure)
    assert failure.reason == reason
    assert message in failure.message


def test_an_image_has_no_times(tmp_path):
    IMAGE.save(tmp_path / "a.png")
    assert "leave start and end empty" in decode(tmp_path, "a.png", start_s=3.0).message


def test_heic_has_the_limits_of_other_images(tmp_path):
    IMAGE.save(path := tmp_path / "a.heic")
    with pytest.raises(TooLargeError, match="80 x 60"):
        read_image(str(path), DecodeLimits(max_pixels=4000), side_px=16)
    path.write_bytes(path.read_bytes()[:-30])
    assert decode(tmp_path, path.name).reason == "unreadable"


@pytest.mark.parametrize(("name", "size"), [("a.jpg", (16_320, 12_240)), ("a.tif", (8064, 6048))])
def test_the_largest_photos_of_phones_are_read(tmp_path, name, size):
    IMAGE.getchannel("R").resize(size, Image.Resampling.NEAREST).save(tmp_path / name, exif=exif(3))
    (frame,) = frames(decode(tmp_path, name))
    assert frame[8, [2, -2], 0].tolist() == pytest.approx([0, 220], abs=3)


def write_gray(path, level, *, transfer):
    image, tags = Image.new("RGB", (64, 64), (level,) * 3), PngInfo()
    if path.suffix == ".png":
        tags.add(b"cICP", bytes([9, transfer, 0, 1]))
        image.save(path, pnginfo=tags)
    elif path.suffix == ".avif":
        image.save(path, quality=100)
        start, tag, rest = path.read_bytes().partition(b"colrnclx")
        path.write_bytes(start + tag + bytes([0, 9, 0, transfer]) + rest[4:])
    else:
        image.save(path, "HEIF", quality=95, color_primaries=9, transfer_characteristics=transfer)


@pytest.mark.parametrize("name", ["a.heic", "a.HIF", "a.avif", "a.png"])
@pytest.mark.parametrize(("transfer", "level", "converted"), [(16, 148, 198), (18, 148, 157), (13, 148, 148)])
def test_hdr_photos_are_converted_in_new_datasets_and_noted_in_others(tmp_path, name, transfer, level, converted):
    write_gray(tmp_path / name, level, transfer=transfer)
    new, old = (decode(tmp_path, name, version=version) for version in (9, 8))
    assert [frames(each)[0].mean() for each in (new, old)] == pytest.approx([converted, level], abs=3)
    assert ["HDR" in each.note for each in (new, old)] == [False, transfer != 13]


@pytest.mark.parametrize(("transfer", "level", "converted"), [(18, 16, 0), (18, 180, 198), (13, 235, 255)])
def test_the_narrow_range_of_a_png_is_expanded_in_new_datasets(tmp_path, transfer, level, converted):
    (tags := PngInfo()).add(b"cICP", bytes([9, transfer, 0, 0]))
    Image.new("RGB", (64, 64), (level,) * 3).save(tmp_path / "a.png", pnginfo=tags)
    new, old = (frames(decode(tmp_path, "a.png", version=version))[0].mean() for version in (10, 9))
    assert new == pytest.approx(converted, abs=2)
    assert abs(old - converted) > 5


@pytest.mark.parametrize("orientation", [1, 2, 5, 6])
def test_photos_with_exif_in_a_video_are_upright(tmp_path, orientation):
    (tags := exif(orientation))[271] = "Maker"
    IMAGE.save(photo := io.BytesIO(), "JPEG", exif=tags)
    with av.open(str(tmp_path / "lapse.avi"), "w") as file:
        stream = file.add_stream("mjpeg", rate=5, width=80, height=60, pix_fmt="yuvj420p")
        for number in range(3):
            packet = av.Packet(photo.getvalue())
            packet.stream, packet.time_base, packet.pts, packet.dts = stream, Fraction(1, 5), number, number
            file.mux(packet)
    frame = frames(decode(tmp_path, "lapse.avi"))[0]
    assert (
        np.abs(np.asarray(ImageOps.exif_transpose(Image.open(photo)).resize(frame.shape[1::-1]), int) - frame).mean()
        < 12
    )
