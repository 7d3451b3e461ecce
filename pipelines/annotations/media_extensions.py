"""Tell media files from others by their names.

Images are clips, too, but only where there are no videos: beside videos, images are covers or previews. A folder of
frames is a video whose path ends with a slash (frame_folders.py).

Manifest and prediction use this one list of extensions. Files that operating systems and archives hide are no media,
whatever their extension: the resource forks of macOS (``._a.mp4``, ``__MACOSX/``), hidden folders, and the thumbnails
of network drives.
"""

import re
from collections.abc import Iterable
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.annotations.columns import pc, to_mask
from gblend.pipelines.media.names import IMAGE_EXTENSIONS
from gblend.pipelines.settings import TENSOR_EXTENSIONS

VIDEO_EXTENSIONS_BY_FORMAT = {
    "mov,mp4": ".mp4 .m4v .mov .qt .3gp .3gpp .3g2 .f4v .mj2 .insv .lrv",
    "matroska,webm": ".mkv .webm .mk3d",
    "avi": ".avi .divx",
    "mpegts": ".ts .mts .m2ts .m2t .trp .tod",
    "mpeg": ".mpg .mpeg .mpe .vob .mod .m2p",
    "mpegvideo": ".m1v .m2v .mpv",
    "flv": ".flv",
    "asf": ".wmv .asf",
    "ogg": ".ogv .ogm",
    "gif": ".gif",
    "mxf": ".mxf",
    "dv": ".dv .dif",
    "rm": ".rm .rmvb",
}
"""FFmpeg's names of the formats, and the extensions of files that can have a video stream."""

AUDIO_EXTENSIONS_BY_FORMAT = {
    "wav": ".wav .wave",
    "mp3": ".mp3 .mp2 .mpga",
    "flac": ".flac",
    "aac": ".aac .adts",
    "mov,mp4": ".m4a .m4b .3ga",
    "ogg": ".ogg .oga .opus .spx",
    "asf": ".wma",
    "matroska,webm": ".mka .weba",
    "aiff": ".aif .aiff .aifc",
    "caf": ".caf",
    "amr": ".amr .awb",
    "au": ".au .snd",
    "nistsphere": ".sph .nist",
    "wv": ".wv",
    "rm": ".ra",
    "w64": ".w64",
    "ape": ".ape",
    "tta": ".tta",
    "voc": ".voc",
    "ac3,eac3": ".ac3 .eac3 .ec3",
}
"""FFmpeg's names of the formats, and the extensions of audio-only files."""

VIDEO_EXTENSIONS = tuple(" ".join(VIDEO_EXTENSIONS_BY_FORMAT.values()).split())
AUDIO_EXTENSIONS = tuple(" ".join(AUDIO_EXTENSIONS_BY_FORMAT.values()).split())
MEDIA_EXTENSIONS = frozenset(VIDEO_EXTENSIONS + AUDIO_EXTENSIONS)
"""Extensions of media files, in lower case."""

UNSEEKABLE_EXTENSIONS = tuple(
    extension for name in ("mpegts", "mpeg", "mpegvideo") for extension in VIDEO_EXTENSIONS_BY_FORMAT[name].split()
)
"""Extensions of the formats without an index, which are always decoded from their start."""

IMAGES_AND_GIF = (*IMAGE_EXTENSIONS, ".gif")
"""A GIF is an image or a video."""

ARCHIVE_EXTENSIONS = (".zip", ".tar", ".gz", ".tgz", ".bz2", ".xz", ".zst", ".rar", ".7z", ".001", ".z01", ".partaa")
"""Extensions of archives, and of the first part of one that is split."""

UNPACK_FRAMES = ", each into a folder of its own if it holds the frames of one video"

FLOW_IS_COMPUTED = "gblend reads no precomputed flow, and computes its own from videos or frames"

MEDIA_INSIDE = "media inside a table are not read: write the bytes of each clip to a file with its name"

OTHER_FILES = {
    "images of other formats": (
        ".jxl .svg .psd .dcm .dicom .dng .cr2 .nef .arw",
        "save them as .jpg or .png",
    ),
    "archives": (" ".join(ARCHIVE_EXTENSIONS), f"unpack them{UNPACK_FRAMES}"),
    "files of PyTorch, pickle, HDF5 or MATLAB": (
        ".pt .pth .pkl .pickle .h5 .hdf5 .mat .safetensors",
        "save the features of each clip as .npy or .npz, or its media as a file or a folder of frames",
    ),
    "unfinished downloads": (".part .crdownload .ytdl", "download them again"),
    "files of optical flow": (".flo", f"{FLOW_IS_COMPUTED}: name the root that has those"),
    "Parquet, Arrow, TFRecord or LMDB files": (
        ".parquet .arrow .tfrecord .tfrecords .mdb",
        MEDIA_INSIDE,
    ),
}
"""Kinds of files that users mistake for clips -> their extensions, and a hint."""

HIDDEN = r"(^|/)(\.|(__MACOSX|@eaDir|\$RECYCLE\.BIN|lost\+found)/)"
"""Matches paths of files that are hidden or lie in a hidden folder."""


def is_media(path: str) -> bool:
    """Whether a path is that of a media file.

    >>> [is_media(path) for path in ("dog/a.MP4", "dog/notes.txt", "dog/._a.mp4", "__MACOSX/dog/a.mp4")]
    [True, False, False, False]
    """
    return re.search(_pattern(MEDIA_EXTENSIONS), path) is not None and re.search(HIDDEN, path) is None


def are_media(paths: Any, extensions: Iterable[str] = MEDIA_EXTENSIONS) -> np.ndarray:
    """Apply `is_media` to a column of paths, for all extensions or for some."""
    return to_mask(pc.match_substring_regex(paths, _pattern(extensions))) & ~are_hidden(paths)


def are_audio(paths: Any) -> np.ndarray:
    """Return a mask of the audio files.

    Downloaders also save audio as .webm or .mp4, in an audio folder.
    """
    youtube = r"\.f(249|250|251)(-\w+)?\.webm$"  # yt-dlp's names of the formats with Opus alone.
    pattern = rf"{_pattern(AUDIO_EXTENSIONS)}|(^|/)audios?/.*\.(webm|mp4)$|{youtube}"
    return to_mask(pc.match_substring_regex(paths, pattern)) & ~are_hidden(paths)


def media_paths(paths: Any) -> Any:
    """Return the media files of a column of paths."""
    return paths.filter(pa.array(are_media(paths)))


def are_clips(paths: Any) -> np.ndarray:
    """Tell which files of a folder are clips: videos and audio or, if there are none, images.

    >>> are_clips(pa.array(["a.mp4", "a.jpg", "a.txt"])).tolist(), are_clips(pa.array(["a.gif", "b.jpg"])).tolist()
    ([True, False, False], [True, True])
    """
    media, images = are_media(paths), are_media(paths, IMAGES_AND_GIF)
    return media if (media & ~images).any() else images


def clip_paths(paths: Any) -> Any:
    """Return the files of a folder that are clips (`are_clips`)."""
    return paths.filter(pa.array(are_clips(paths)))


def explain_left_out(paths: Any) -> list[str]:
    """Return a note if a few media files keep many images or files of features from being the clips of a folder.

    >>> explain_left_out(pa.array(["a.mov", "a.jpg", "b.jpg", "c.jpg"]))
    ['3 images are left out, because 1 files are video or audio, such as a.mov; to use the images, move those away']
    """
    media = paths.filter(pa.array(are_media(paths) & ~are_media(paths, [".gif"])))
    if not 0 < 2 * len(media) < len(paths):
        return []
    return [
        f"{count} {kind} are left out, because {len(media)} files are video or audio, such as {media[0]}; to use the "
        f"{kind}, move those away"
        for kind, extensions in (("images", IMAGE_EXTENSIONS), ("files of features", TENSOR_EXTENSIONS))
        if (count := int(are_media(paths, extensions).sum())) > len(media)
    ]


def are_hidden(paths: Any) -> np.ndarray:
    """Tell for a column of paths which files are hidden."""
    return to_mask(pc.match_substring_regex(paths, HIDDEN))


def count_other_files(paths: Any) -> dict[str, int]:
    """Count the files that are no media, by extension, the most frequent first.

    >>> count_other_files(pa.array(["a.mp4", "a.txt", "b.TXT", "README", "._a.mp4"]))
    {'.txt': 2, 'hidden': 1, 'without extension': 1}
    """
    others = paths.filter(pa.array(~are_media(paths)))
    kinds = pc.utf8_lower(pc.replace_substring_regex(others, r"^.*?(\.[^./]*)?$", r"\1"))
    kinds = pc.if_else(pc.equal(kinds, ""), "without extension", kinds)
    kinds = pc.if_else(pa.array(are_hidden(others)), "hidden", kinds)
    counts = {each["values"]: each["counts"] for each in pc.value_counts(kinds).to_pylist()}
    return dict(sorted(counts.items(), key=lambda item: (-item[1], item[0])))


def explain_files(paths: Any) -> str:
    """Describe the files that users mistake for clips, with a hint on what to do; empty if there are none.

    >>> explain_files(pa.array(["run/a.jxl", "notes.txt"]))
    'images of other formats (.jxl: 1); save them as .jpg or .png'
    """
    for kind, (extensions, hint) in OTHER_FILES.items():
        files = paths.filter(pa.array(are_media(paths, extensions.split())))
        if len(files):
            return f"{kind} (.{files[0].as_py().rpartition('.')[2]}: {len(files)}); {hint}"
    return ""


def _pattern(extensions: Iterable[str]) -> str:
    endings = "|".join(re.escape(extension.removeprefix(".")) for extension in sorted(extensions))
    folders = "|/$" if {*VIDEO_EXTENSIONS} <= {*extensions} else ""  # Whoever means all videos means these, too.
    return rf"(?i)[^/]\.({endings})${folders}"


def to_paths(files: Iterable[str] | pa.Array) -> Any:
    """Convert paths to an Arrow array, unless they are an Arrow array already."""
    return files if isinstance(files, pa.Array) else pa.array(list(files), pa.string())


def is_utf8(path: str) -> bool:
    """Whether Arrow can store a path.

    Python represents the non-UTF-8 bytes of a file name as surrogates.
    """
    return path.isascii() or not re.search("[\ud800-\udfff]", path)
