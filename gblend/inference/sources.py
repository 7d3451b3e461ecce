"""The media files that a user names, also as folders."""

import logging
import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.audio_files import audio_beside, lie_beside_video
from gblend.pipelines.annotations.files import clip_paths, explain_left_out, is_utf8, list_files
from gblend.pipelines.decoding.clip_types import AudioFile, ClipFailure, DecodeJob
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
    audio: AudioFile | None = None
    """The audio file of a video, paired as `gblend manifest folder` does."""
    follow_links: bool = False
    """Whether links may leave ``root`` after all."""

    def in_job(self, job: DecodeJob) -> DecodeJob:
        """Return the settings for decoding this file."""
        return replace(job, videos=self.root, follow_links=self.follow_links)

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


def sources_below(root: str, uris: list[str], files: pa.Array, *, follow_links: bool) -> Iterator[Source]:
    """Yield some of the files below a root, named by their paths there, each with its audio among ``files``."""
    audio = {uri: AudioFile(uri=path) for uri, path in audio_beside(pa.array(uris, pa.string()), files).items()}
    return (Source(name=uri, root=root, uri=uri, audio=audio.get(uri), follow_links=follow_links) for uri in uris)


def sources_of(files: Iterable[PathLike | Source], *, follow_links: bool = False) -> Iterator[Source]:
    """Yield every file, those of a folder in the order of their paths."""
    audio_in = lru_cache(maxsize=16)(_audio_in)
    for file in files:
        if isinstance(file, Source):
            yield file
            continue
        name = os.fspath(file)
        refuse_credentials(name)
        remote = "://" in name
        if name.endswith("/") if remote else os.path.isdir(name):
            yield from _sources_in(name, follow_links=follow_links)
            continue
        # A link that the user names may lead anywhere. A link found in a folder must stay in it.
        root, _, uri = (name if remote else os.path.realpath(name)).rpartition("/")
        folder, own_name = os.path.split(os.path.abspath(name))
        audio = None if remote else audio_in(folder, _changed_ns(folder)).get(own_name)
        yield Source(name=name, root=root or "/", uri=uri, audio=audio, follow_links=follow_links)


def _sources_in(folder: str, *, follow_links: bool) -> Iterator[Source]:
    notes: list[str] = []
    files = list_files(folder, note=notes.append, follow_links=follow_links)
    clips = clip_paths(files)
    beside_video = lie_beside_video(clips)  # As for `gblend manifest folder`, these are no clips.
    if beside_video.any():
        notes.append(f"{beside_video.sum()} audio files beside a video of the same name are used where it has no audio")
    for note in (*notes, *explain_left_out(files)):
        logger.warning(f"note: {note}")
    uris = clips.filter(pa.array(~beside_video)).to_pylist()
    if not uris:
        yield Source(name=folder, root=folder, uri="")
    for source in sources_below(folder, uris, clips, follow_links=follow_links):
        yield replace(source, name=f"{folder.rstrip('/')}/{source.uri}")


def _changed_ns(folder: str) -> int:
    return os.stat(folder).st_mtime_ns if os.access(folder, os.R_OK) and os.path.isdir(folder) else 0


def _audio_in(folder: str, changed_ns: int) -> dict[str, AudioFile]:
    """Return the audio file of each video in a local folder. ``changed_ns`` is 0 if it cannot be listed."""
    names = pa.array(sorted(filter(is_utf8, os.listdir(folder) if changed_ns else ())), pa.string())
    return {video: AudioFile(uri=audio, root=folder) for video, audio in audio_beside(names, names).items()}


def find_sources(
    files: PathLike | Iterable[PathLike | Source], *, follow_links: bool = False
) -> tuple[Iterable[Source], int | None]:
    """Return the files and their number. An iterator may have no end, so it is not read ahead, and has no number."""
    if isinstance(files, Mapping) or (getattr(files, "ndim", 1) > 1):
        raise InputError(
            f"files must be paths, got a {type(files).__name__}; for arrays in memory, call the module that "
            "`load_model()` returns"
        )
    if isinstance(files, Iterator):
        return sources_of(files, follow_links=follow_links), None
    sources = list(sources_of([files] if isinstance(files, str | os.PathLike) else files, follow_links=follow_links))
    return sources, len(sources)
