"""The media files that a user names, also as folders."""

import logging
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import pyarrow as pa

from gblend.pipelines.annotations.files import clip_paths, list_files
from gblend.pipelines.annotations.folder import lie_beside_video
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.storage.paths import PathLike
from gblend.storage.store_errors import refuse_credentials

logger = logging.getLogger(__name__)

EMPTY_FOLDER = ClipFailure(stage="open", reason="missing-file", message="the folder holds no media file")
"""Outcome of a `Source` without ``uri``."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Source:
    """A media file to predict."""

    name: str
    """Path as the user gave it, or as it was found in a folder."""
    root: str
    """Directory, as a path or URL, that links must not leave."""
    uri: str
    """Path below ``root``. Empty for a folder without media files."""

    @property
    def root_and_name(self) -> tuple[str, str]:
        """The folder in which the user sees the file, and its path there. A link leads elsewhere."""
        if "://" in self.name or self.name == f"{self.root.rstrip('/')}/{self.uri}":
            return self.root, self.uri
        folder, name = os.path.split(os.path.abspath(self.name))
        return folder, name

    def error_text(self, failure: ClipFailure) -> str:
        """Explain why the file cannot be predicted."""
        is_missing = failure.reason == "missing-file" and self.uri
        return f"there is no file {self.name}" if is_missing else failure.message


def sources_of(files: Iterable[PathLike | Source]) -> Iterator[Source]:
    """Yield every file, those of a folder in the order of their paths."""
    for file in files:
        if isinstance(file, Source):
            yield file
            continue
        name = os.fspath(file)
        refuse_credentials(name)
        remote = "://" in name
        if name.endswith("/") if remote else os.path.isdir(name):
            folder = name.rstrip("/")
            clips = clip_paths(list_files(name, note=lambda line: logger.warning(f"note: {line}")))
            beside_video = lie_beside_video(clips)  # As for `gblend manifest folder`, these are no clips.
            if beside_video.any():
                logger.warning(f"note: {beside_video.sum()} audio files beside a video of the same name are left out")
            uris = clips.filter(pa.array(~beside_video)).to_pylist()
            if not uris:
                yield Source(name=name, root=name, uri="")
            yield from (Source(name=f"{folder}/{uri}", root=name, uri=uri) for uri in uris)
            continue
        # A link that the user names may lead anywhere. A link found in a folder must stay in it.
        root, _, uri = (name if remote else os.path.realpath(name)).rpartition("/")
        yield Source(name=name, root=root or "/", uri=uri)


def find_sources(files: PathLike | Iterable[PathLike | Source]) -> tuple[Iterable[Source], int | None]:
    """Return the files and their number. An iterator may have no end, so it is not read ahead, and has no number."""
    if isinstance(files, Iterator):
        return sources_of(files), None
    sources = list(sources_of([files] if isinstance(files, str | os.PathLike) else files))
    return sources, len(sources)
