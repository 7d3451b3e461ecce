"""Properties of the source files of clips, which a model could use in place of their content."""

import math
from collections.abc import Sequence
from contextlib import closing

import numpy as np
import pyarrow as pa

from gblend.data.clip_index import ClipIndex
from gblend.data.shard_reader import ClipReader
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.pipelines.decoding.subprocess_client import DecoderClient
from gblend.pipelines.media.root import MediaRoot
from gblend.results.score_warnings import FileProperty
from gblend.schemas import DatasetInfo
from gblend.schemas.tables import AUDIO_URI

WIDTH_UNIT = 100_000
"""A resolution is one number: the width in this unit, plus the height."""


def are_portrait(data: str, info: DatasetInfo, clips: ClipIndex) -> list[bool]:
    """Tell which clips are higher than wide when they are upright. Phones store them on their side."""
    if "rgb" not in info.features.modalities:
        return [False] * len(clips)
    stored = map(ClipReader(data, info, ("rgb",)).read, clips.shards, clips.rows.tolist())
    return [clip.height > clip.width for clip in stored]


def length_property(contents: pa.Table) -> FileProperty:
    """Return the lengths, without differences that no model can notice. Images have none."""
    lengths_s = np.where(_are_images(contents), np.nan, contents["duration_s"].to_numpy().round(1))
    return FileProperty(name="length", values=lengths_s, format="{:g} s".format)


def _are_images(contents: pa.Table) -> np.ndarray:
    return (contents["frames"].to_numpy() == 1) & contents["still"].to_numpy() & ~contents["has_audio"].to_numpy()


def file_properties(
    contents: pa.Table, uris: Sequence[str], *, media: MediaRoot, is_portrait: Sequence[bool]
) -> list[FileProperty]:
    """Return what `read_contents` tells, and what the files state if they are local. Others would need a download."""
    has_rgb, has_audio, is_silent = (contents[name].to_numpy() for name in ("has_rgb", "has_audio", "silent"))
    is_audible = has_audio & ~(is_silent & has_rgb)  # Among audio files, silence may be a class.
    found = [
        length_property(contents),
        FileProperty(name="kind of file", values=1.0 * _are_images(contents), format=_kind_text),
        FileProperty(name="presence of audio", values=1.0 * is_audible, format=lambda has: "audio" if has else "none"),
    ]
    if not media.url or not media.is_local:
        return found
    paired = contents[AUDIO_URI].to_pylist() if AUDIO_URI in contents.column_names else [None] * len(uris)
    audio_uris = [audio or uri for audio, uri in zip(paired, uris, strict=True)]
    with closing(DecoderClient()) as decoder:
        stated = {uri: decoder.measure(media.entry(uri)) for uri in {*uris, *audio_uris}}
    files = [stated[uri] for uri in uris]
    sizes = [*map(_resolution, files, is_portrait)]
    rates = np.array([each.frames_per_s for each in files], dtype=float).round()
    are_hdr = np.array([each.is_hdr for each in files], dtype=float)
    sample_rates = np.array([stated[uri].sample_rate_hz for uri in audio_uris], dtype=float)
    return [
        *found,
        FileProperty(name="resolution", values=np.array(sizes, dtype=float), format=_resolution_text),
        FileProperty(name="frame rate", values=rates, format="{:g} fps".format),
        FileProperty(name="dynamic range", values=are_hdr, format=lambda is_hdr: "HDR" if is_hdr == 1 else "SDR"),
        FileProperty(name="sample rate", values=sample_rates, format="{:g} Hz".format),
    ]


def _kind_text(is_image: float) -> str:
    return "only an image" if is_image else "video or audio"


def _resolution(file: VideoLength, is_portrait: bool) -> float:
    height_px, width_px = sorted((file.height_px or math.nan, file.width_px or math.nan), reverse=is_portrait)
    return width_px * WIDTH_UNIT + height_px


def _resolution_text(value: float) -> str:
    return "{} x {} px".format(*divmod(int(value), WIDTH_UNIT))
