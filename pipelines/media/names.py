"""Tell the kind of an entry by its path.

A folder of frames has a path that ends with a slash, in listings and in manifests. So no store must be asked whether a
path is a folder.
"""

from typing import Any, Literal

from gblend.schemas.tables import pc
from gblend.storage.urls import hide_signature

EntryKind = Literal["file", "frames", "image"]
"""A file such as a video or audio, a folder of frames, or an image."""

IMAGE_EXTENSIONS = (
    *(".jpg", ".jpeg", ".jpe", ".jfif", ".png", ".apng", ".webp", ".bmp", ".tif", ".tiff"),
    *(".avif", ".heic", ".heif", ".hif", ".jp2", ".ppm", ".pgm"),
)
"""Extensions of images, in lower case. An image is a video with one frame."""


TABLE_EXTENSIONS = (".parquet", ".feather", ".arrow", ".csv", ".tsv")


def kind_of(uri: str) -> EntryKind:
    """Return the kind of an entry.

    >>> [kind_of(uri) for uri in ("dog/a.mp4", "dog/a.jpg/", "dog/a.JPG")]
    ['file', 'frames', 'image']
    """
    if is_frame_folder(uri):
        return "frames"
    return "image" if uri.lower().endswith(IMAGE_EXTENSIONS) else "file"


def is_frame_folder(uri: str) -> bool:
    """Whether a path is that of a folder of frames."""
    return uri.endswith("/")


def are_frame_folders(paths: Any) -> Any:
    """Apply `is_frame_folder` to an Arrow column."""
    return pc.ends_with(paths, "/")


def is_table(root: str) -> bool:
    """Whether the root of a dataset is a table of features instead of a directory.

    >>> is_table("s3://b/features.parquet"), is_table("videos")
    (True, False)
    """
    return hide_signature(root).rstrip("/").lower().endswith(TABLE_EXTENSIONS)


def split_source(path: str) -> tuple[str, str]:
    """Return the parent folder and the name of a file or of a folder of frames.

    >>> split_source("v/a.mp4"), split_source("v/a/"), split_source("a/")
    (('v', 'a.mp4'), ('v', 'a/'), ('', 'a/'))
    """
    parent, slash, name = path.removesuffix("/").rpartition("/")
    return parent or slash, f"{name}/" if is_frame_folder(path) else name


def without_extension(path: str) -> str:
    """Return the path of a file without its extension, or that of a folder of frames without its slash.

    >>> without_extension("v/a.1.mp4"), without_extension("v/a.1/")
    ('v/a.1', 'v/a.1')
    """
    return path[:-1] if is_frame_folder(path) else path.rpartition(".")[0]
