"""Read an image as a video with one frame, so that whatever reads clips needs no special case.

Pillow decodes the image, because it handles what FFmpeg ignores: Exif orientation, transparency and CMYK. Transparent
parts are white, as on a page.

Names tell images from videos. Only for GIF, which can be either, the number of frames does.
"""

import re
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import numpy as np
from av import VideoFrame
from jaxtyping import UInt8
from PIL import Image, UnidentifiedImageError
from pillow_heif import register_heif_opener

from gblend.errors import InputError
from gblend.pipelines.decoding.clip_builder import DecodedClip
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, ClipResult, DecodeLimits, VideoLength
from gblend.pipelines.decoding.errors import BadSpanError, TooLargeError, UnreadableError
from gblend.pipelines.decoding.file_contents import A_DAMAGED_VIDEO, AN_IMAGE, describe_file
from gblend.pipelines.decoding.frame_sampler import DecodedVideo, check_size, check_stored_size
from gblend.pipelines.decoding.hdr import HDR_TRANSFERS, NOT_CONVERTED
from gblend.pipelines.decoding.scaler import Scaler
from gblend.pipelines.decoding.stored_shape import scaled_size
from gblend.pipelines.media.root import MediaEntry
from gblend.schemas.clip_notes import ClipNote
from gblend.schemas.features import FORMAT_VERSION, RgbSpec
from gblend.schemas.upgrades import format_rules

# libheif turns an image upright, and removes the orientation from its Exif.
register_heif_opener(thumbnails=False, depth_images=False, aux_images=False, decode_threads=1)

if Image.MAX_IMAGE_PIXELS is not None:  # Pillow's own limit is below what some phones write.
    Image.MAX_IMAGE_PIXELS = max(Image.MAX_IMAGE_PIXELS, DecodeLimits().max_pixels)

FORMATS = ("JPEG", "PNG", "WEBP", "GIF", "BMP", "TIFF", "AVIF", "HEIF", "JPEG2000", "PPM")
"""Formats that are read, by Pillow's names.
Other formats start external programs, or are too rare for the risk."""

ORIENTATION = 0x0112
"""Number of the Exif tag for the orientation."""

TURNS = {
    2: Image.Transpose.FLIP_LEFT_RIGHT,
    3: Image.Transpose.ROTATE_180,
    4: Image.Transpose.FLIP_TOP_BOTTOM,
    5: Image.Transpose.TRANSPOSE,
    6: Image.Transpose.ROTATE_270,
    7: Image.Transpose.TRANSVERSE,
    8: Image.Transpose.ROTATE_90,
}
"""Exif orientation -> the transpose that makes the image upright."""

FEW_BITS = 12
"""A 16-bit image that uses at most this many bits is nearly black.
Medical cameras and scanners make such files."""

SPARE = 4
"""A JPEG is decoded at a smaller size if its sides are still this many times the stored size.
On a photo of 10 megapixels, that changes the stored values by 1 of 256 on average and takes a fifteenth of the time."""

LARGE_PIXELS, REDUCIBLE_MODES = 40_000_000, ("RGB", "RGBA", "L", "LA", "CMYK")
"""An image with more pixels is reduced right after decoding, because every further step copies it."""

HEADER_BYTES = 1 << 16

COLOR_TAGS = {
    "AVIF": re.compile(rb"colr(?:nclx\0(.)\0(.)|prof|rICC)", re.DOTALL),
    "PNG": re.compile(rb"\0\0\0\x04cICP(.)(.).(?P<full_range>.)|IDAT", re.DOTALL),
}
"""Patterns for the color primaries and the transfer function, which Pillow does not expose.
The first match has these values, or shows that there are none. Later matches belong to a gain map."""

FULL_RANGE = np.clip(np.round((np.arange(256) - 16) * 255 / 219), 0, 255).astype(np.uint8)
"""Lookup table from narrow-range to full-range levels."""

UNREADABLE = {
    AN_IMAGE: "an image that is damaged at its start; download it again",
    A_DAMAGED_VIDEO: "a video, not an image; end its name as that of one, such as .mp4",
    None: "no image, or one that is damaged at its start",
}
"""Result of `describe_file` for an unreadable file with an image's name -> its description in the error message."""

Pixels = UInt8[np.ndarray, "height width 3"]
"""Channels are red, green, blue."""


@dataclass(frozen=True, kw_only=True, slots=True)
class UprightImage:
    """A decoded image without transparency."""

    pixels: Pixels
    notes: tuple[str, ...]
    """For the ledger."""
    hdr_colors: tuple[int, int] | None
    """FFmpeg's values for the primaries and the transfer function; None for SDR."""
    is_gray: bool = False
    has_narrow_range: bool = False
    """Whether black is 16 and white 235.
    Only the PNG decoder leaves a narrow range unexpanded."""


def is_image(path: str, entry: MediaEntry, *, format_version: int = FORMAT_VERSION) -> bool:
    """Tell whether an entry is an image. ``path`` is its local file, which may have another name behind a link."""
    if entry.kind != "file":
        return entry.kind == "image"
    if entry.uri.lower().endswith(".gif") and format_rules(format_version).has_still_gifs:
        with suppress(OSError, SyntaxError, ValueError), Image.open(path, formats=("GIF",)) as image:
            return not getattr(image, "is_animated", False)
    # A link that the user named may lead to a file without an extension.
    return "." not in entry.uri.rpartition("/")[2] and describe_file(path) == AN_IMAGE


def measure_image(path: str) -> VideoLength:
    """Return the size of an image from its header; an empty `VideoLength` if the header cannot be read."""
    unreadable = (OSError, SyntaxError, ValueError, EOFError, RuntimeError, Image.DecompressionBombError)
    with suppress(*unreadable), warnings.catch_warnings(action="ignore"), Image.open(path, formats=FORMATS) as image:
        return VideoLength(height_px=image.height, width_px=image.width)
    return VideoLength()


def decode_image(
    path: str, clips: Sequence[ClipRequest], *, rgb: RgbSpec, limits: DecodeLimits, format_version: int = FORMAT_VERSION
) -> Iterator[ClipResult[DecodedClip]]:
    """Yield the clips of an image, as `gblend.pipelines.decoding.decode_frames.decode_clips` does for a video.

    A clip lasts as long as one stored frame.
    """
    source, notes = read_frame(path, rgb, limits, format_version=format_version)
    frame = Scaler(format_version=format_version).scaled(source, _stored_size(source.height, source.width, rgb))
    clip = DecodedClip(
        duration_s=1 / rgb.fps,
        video=DecodedVideo(frames=(frame,), pts_s=np.zeros(1)),
        audio=None,
        no_audio="no-audio-stream",
        notes=tuple(ClipNote(what=note) for note in notes),
    )
    late = ClipFailure.from_error(BadSpanError("an image has no times; leave start and end empty"))
    for index, request in enumerate(clips):
        yield ClipResult(index=index, outcome=late if request.start_s else clip)


def read_frame(
    path: str, rgb: RgbSpec, limits: DecodeLimits, *, format_version: int, keeps_gray: bool = False
) -> tuple[Any, tuple[str, ...]]:
    """Return an image as a frame of PyAV, and notes for the ledger.

    FFmpeg's scaler rounds gray and RGB differently, so with ``keeps_gray`` a gray frame stays gray, and equals the same
    frame of a gray video.
    """
    image = read_image(path, limits, side_px=SPARE * max(rgb.fixed_size_px or (rgb.short_side_px,)))
    check_stored_size(1, *_stored_size(image.pixels.shape[0], image.pixels.shape[1], rgb), limits)
    is_expanded = image.has_narrow_range and format_rules(format_version).expands_narrow_range
    pixels = FULL_RANGE[image.pixels] if is_expanded else image.pixels
    pixels, kind = (pixels[..., 0].copy(), "gray") if keeps_gray and image.is_gray else (pixels, "rgb24")
    frame, notes = VideoFrame.from_ndarray(pixels, format=kind), image.notes
    if image.hdr_colors is not None and not format_rules(format_version).converts_hdr_images:
        notes += (NOT_CONVERTED,)
    elif image.hdr_colors is not None:
        frame.color_primaries, frame.color_trc = image.hdr_colors
    return frame, notes


def _stored_size(height: int, width: int, rgb: RgbSpec) -> tuple[int, int]:
    return scaled_size(
        height=height, width=width, pixel_aspect=1.0, short_side_px=rgb.short_side_px, fixed_size_px=rgb.fixed_size_px
    )


def read_image(path: str, limits: DecodeLimits, *, side_px: int) -> UprightImage:
    """Decode an image. The size is checked first.

    A JPEG may be decoded at a half, a quarter or an eighth of its size, which is much faster. Its sides are then still
    at least ``side_px`` long.
    """
    try:
        with warnings.catch_warnings(action="ignore"), Image.open(path, formats=FORMATS) as image:
            check_size(*image.size, limits)
            image.draft(None, (side_px, side_px))
            # Phones store a second image, such as one of the depth, in what is a JPEG to everyone else.
            is_series = image.format != "MPO" and getattr(image, "is_animated", False)
            (hdr_colors, is_narrow), is_gray = _colors(image, path), image.mode == "L"
            is_large = image.width * image.height > LARGE_PIXELS and image.mode in REDUCIBLE_MODES
            pixels, notes = _to_rgb(image.reduce(max(1, min(image.size) // side_px)) if is_large else image)
            turn = TURNS.get(_orientation(image))
    except Image.DecompressionBombError as error:
        raise TooLargeError(f"Pillow reads no image with so many pixels ({error})") from error
    except UnidentifiedImageError as error:
        kind = describe_file(path)
        raise UnreadableError(f"this is {UNREADABLE.get(kind, kind)}") from error
    except (OSError, SyntaxError, ValueError, EOFError, RuntimeError) as error:
        raise UnreadableError(f"the image is damaged, or of a rare kind: {error}") from error
    if turn is not None:
        pixels = np.asarray(Image.fromarray(pixels).transpose(turn))
    notes += ("only the first image of several in a file stored",) if is_series else ()
    return UprightImage(pixels=pixels, notes=notes, hdr_colors=hdr_colors, is_gray=is_gray, has_narrow_range=is_narrow)


def _colors(image: Any, path: str) -> tuple[tuple[int, int] | None, bool]:
    """Return `UprightImage.hdr_colors` and `UprightImage.has_narrow_range`."""
    profile, is_narrow = image.info.get("nclx_profile", {}) if image.format == "HEIF" else {}, False
    primaries, transfer = profile.get("color_primaries", 0), profile.get("transfer_characteristics", 0)
    if image.format in COLOR_TAGS:
        with open(path, "rb") as file:
            if (tag := COLOR_TAGS[image.format].search(file.read(HEADER_BYTES))) and tag[1]:
                primaries, transfer = ord(tag[1]), ord(tag[2])
                is_narrow = tag.groupdict().get("full_range") == b"\0"
    return (primaries, transfer) if transfer in HDR_TRANSFERS else None, is_narrow


def _orientation(image: Any) -> int:
    with suppress(Exception):  # Programs write all kinds of Exif. An image whose field is damaged stays as it is.
        return int(image.getexif().get(ORIENTATION, 1))
    return 1


def _to_rgb(image: Any) -> tuple[Pixels, tuple[str, ...]]:
    if image.mode == "F" or image.mode.startswith("I"):
        return _from_16_bits(np.asarray(image))
    if "A" in image.mode or "a" in image.mode or "transparency" in image.info:
        over = image.convert("RGBA")
        image = Image.alpha_composite(Image.new("RGBA", over.size, "white"), over)
    return np.asarray(image.convert("RGB")), ()


def _from_16_bits(levels: np.ndarray) -> tuple[Pixels, tuple[str, ...]]:
    """Return gray values of 16 bits as 8 bits. Pillow would clip them."""
    if not np.issubdtype(levels.dtype, np.integer) or levels.min() < 0 or levels.max() > 65_535:
        raise InputError("its values have no fixed range; save it with 8 or 16 bits")
    gray = np.round(levels / 257).astype(np.uint8)
    is_dark = 0 < levels.max() < 2**FEW_BITS
    notes = (f"nearly black, because it uses {FEW_BITS} of 16 bits or fewer",) if is_dark else ()
    return np.repeat(gray[..., None], 3, axis=2), notes
