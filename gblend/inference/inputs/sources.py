"""The media files that a user gives: by path or pattern, in folders, as bytes or as open files."""

import inspect
import io
import logging
import os
import re
import shutil
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import unquote

import pyarrow as pa

from gblend.errors import InputError, shorten
from gblend.inference.inputs.audio_beside import AudioFinder, AudioLookup, names_in_store
from gblend.pipelines.annotations.audio_files import audio_beside, lie_beside_video
from gblend.pipelines.annotations.frame_folders import explain_frames, lie_beside_flow
from gblend.pipelines.annotations.match_files import index_in, without_extensions
from gblend.pipelines.annotations.media_extensions import (
    IMAGES_AND_GIF,
    MEDIA_EXTENSIONS,
    VIDEO_EXTENSIONS,
    are_audio,
    are_hidden,
    are_media,
    clip_paths,
    explain_files,
    is_utf8,
    media_paths,
)
from gblend.pipelines.annotations.source_names import are_frames
from gblend.pipelines.annotations.text_beside import ENDINGS
from gblend.pipelines.decoding.clip_types import AudioFile, ClipFailure
from gblend.pipelines.media.listing import Listing, list_root
from gblend.pipelines.media.names import is_frame_folder, split_source, without_extension
from gblend.pipelines.media.root import MediaEntry, MediaRoot
from gblend.pipelines.settings import TENSOR_EXTENSIONS
from gblend.process.threads import map_in_threads
from gblend.storage.files import is_directory, one_line_no_space
from gblend.storage.patterns import expand_pattern, has_wildcards
from gblend.storage.scratch import process_scratch
from gblend.storage.urls import WEB, check_url, hide_signature, whole_link

logger = logging.getLogger(__name__)

EMPTY_FOLDER = ClipFailure(stage="open", reason="missing-file", message="the folder holds no media file")
"""Outcome of a `Source` whose entry has no ``uri``."""

UNNAMED = "<bytes>"
"""Name of bytes or of an open file without a name."""

UPLOAD = "upload"
"""Name of the temporary file for bytes."""

EXTENSIONS = (
    (rb"GIF8", ".gif"),
    (rb"BM....\0\0\0\0", ".bmp"),
    (rb"II\*\0|MM\0\*", ".tif"),
    (rb"....jP  ", ".jp2"),
    (rb"P[56]\s", ".ppm"),
)
"""Magic bytes and extensions of the image formats that the decoder tells from videos by extension alone."""

HEAD_BYTES = 16


@dataclass(frozen=True, kw_only=True, slots=True)
class Source:
    """A media file to predict."""

    name: str
    """Path as the user gave it, or as it was found in a folder."""
    entry: MediaEntry
    """Where it lies. Its ``uri`` is empty for a folder without media files, and for a bad row."""
    audio: AudioFile | None = None
    """The audio file of a video, paired as `gblend manifest folder` does."""
    lookup: AudioLookup | None = None
    """In place of ``audio``, if nobody has looked for that yet."""
    contents: Any = None
    """The bytes, or an open file, in place of a root. The entry then only has the extension."""
    clip_id: str | None = None
    """The id of the clip, if it comes from a table."""
    start_s: float | None = None
    end_s: float | None = None
    text: str | None = None
    """The clip's text in its table, for a text encoder.
    None: the text of a sidecar file."""
    failure: ClipFailure | None = None
    """Why its row of a table is bad."""

    @property
    def is_tensors(self) -> bool:
        """Whether the file holds feature tensors."""
        return self.entry.uri.lower().endswith(TENSOR_EXTENSIONS)

    @property
    def is_segment(self) -> bool:
        """Whether the clip is a part of a media file."""
        return (self.start_s is not None or self.end_s is not None) and not self.is_tensors

    @property
    def is_remote(self) -> bool:
        """Whether the file is given by a URL."""
        return "://" in self.entry.root.url

    @property
    def shared_file(self) -> tuple[MediaEntry, AudioFile | None] | None:
        """A key that is equal for clips that can share a pass or a download. None for a whole local file."""
        return (self.entry, self.audio) if self.is_segment or self.is_remote else None

    def paired(self) -> "Source":
        """Return the source with its audio file, if it has one. This may list its folder."""
        if self.lookup is None:
            return self
        return replace(self, audio=self.lookup.find(), lookup=None)

    def files(self, *, with_text: bool) -> list[MediaEntry]:
        """Return the entries of the file, of its audio file, and of its possible sidecar text files."""
        files = [self.entry]
        if self.audio is not None:
            files.append(self.audio.entry_beside(self.entry))
        if with_text:
            named = self.named_entry
            files += [named.root.entry(without_extension(named.uri) + ending) for ending in ENDINGS]
        return files

    @contextmanager
    def on_disk(self) -> Iterator["Source"]:
        """Yield the source as a file that a decoder process can open: ``contents`` are written to a temporary file."""
        if self.contents is None:
            yield self
            return
        if getattr(self.contents, "closed", False):
            raise InputError(f"{self.name} was closed before it was predicted; keep it open, or pass its bytes")
        uri = self.entry.uri
        with tempfile.TemporaryDirectory(dir=process_scratch()) as folder:
            with one_line_no_space(folder, "make room or set TMPDIR to where there is some"):
                with open(f"{folder}/{uri}", "wb") as file:
                    shutil.copyfileobj(_as_file(self.contents), file)
                if "." not in uri:
                    with open(file.name, "rb") as written:
                        uri += _extension_by_content(written.read(HEAD_BYTES))
            os.rename(file.name, f"{folder}/{uri}")
            yield replace(self, entry=MediaRoot(url=folder).entry(uri), contents=None)

    def for_workers(self) -> "Source":
        """Return the source in a form that can be sent to other machines."""
        if self.contents is None:
            return replace(self, entry=self.entry.absolute())
        return replace(self, contents=_as_file(self.contents).read())

    @property
    def named_entry(self) -> MediaEntry:
        """The entry in the folder in which the user sees it. Symbolic links are not resolved."""
        root, uri = self.entry.root, self.entry.uri
        if "://" in self.name or self.name == f"{root.url.rstrip('/')}/{uri}":
            return self.entry
        folder, name = os.path.split(os.path.abspath(self.name))
        return replace(self.entry, root=root.at(folder), uri=f"{name}/" if self.entry.kind == "frames" else name)

    def error_text(self, failure: ClipFailure) -> str:
        """Explain why the file cannot be predicted."""
        is_missing = failure.reason == "missing-file" and self.entry.uri
        if is_missing and self.clip_id is None and has_wildcards(self.name):
            return f"there is no file {self.name}; a pattern needs a match, and cannot come from stdin or an iterator"
        return f"there is no file {self.name}" if is_missing else failure.message


def sources_below(media: MediaRoot, uris: list[str], files: pa.Array) -> Iterator[Source]:
    """Yield a source for each of ``uris`` below a root, paired with its audio file among ``files``."""
    audio = {uri: AudioFile(uri=path) for uri, path in audio_beside(pa.array(uris, pa.string()), files).items()}
    for uri in uris:
        yield Source(name=uri, entry=media.entry(uri), audio=audio.get(uri))


def expand_patterns(given: Any) -> Any:
    """Return a path, a list or a tuple as a list, with the matches of each pattern in its place.

    Other inputs stay as they are: whoever feeds an iterator may wait for one prediction of each file.
    """
    if isinstance(given, str | os.PathLike):
        given = [given]
    if not isinstance(given, list | tuple):
        return given
    files = []
    for file in given:
        is_path = isinstance(file, str | os.PathLike) and not _has_contents(file)
        files += expand_pattern(os.fsdecode(file)) if is_path else [file]
    return files


def sources_of(
    files: Iterable[Any], media: MediaRoot, *, tensors: bool = False, pairs_at_once: bool = False
) -> Iterator[Source]:
    """Yield a source for each file, a folder's files ordered by path.

    The rules of ``media`` apply to each. ``tensors``: folders may hold feature files. A video that is named
    itself is not yet `Source.paired`; ``pairs_at_once`` says that the caller does that right away.
    """
    finder = AudioFinder(at_once=pairs_at_once)
    real_paths = _real_paths_of_files(files) if isinstance(files, list | tuple) else {}
    for file in files:
        if isinstance(file, Source):
            yield file
            continue
        if _has_contents(file):
            yield _source_of_contents(file)
            continue
        if not isinstance(file, str | os.PathLike):
            raise InputError(f"a file must be a path, a URL, bytes or an open binary file, got {type(file).__name__}")
        name = hide_signature(os.fsdecode(file))
        check_url(name)
        remote = "://" in name
        if name not in real_paths and is_folder(name):
            yield from _sources_in(media.at(name), tensors=tensors)
            continue
        if name.startswith(WEB):
            yield _source_on_web(name)
            continue
        # A link that the user names may lead anywhere. A link found in a folder must stay in it.
        root, _, uri = (name if remote else real_paths.get(name) or os.path.realpath(name)).rpartition("/")
        is_video = name.lower().endswith(VIDEO_EXTENSIONS)
        lookup = AudioLookup(finder=finder, video=name if remote else os.path.abspath(name)) if is_video else None
        yield Source(name=name, entry=media.at(root or "/").entry(uri), lookup=lookup)


def _real_paths_of_files(given: Sequence[Any]) -> dict[str, str]:
    """Return the real path of each local path that is no folder. A pattern may have matched a whole dataset."""
    paths = [os.fsdecode(each) for each in given if isinstance(each, str | os.PathLike) and not _has_contents(each)]
    local = [path for path in paths if "://" not in path]
    real = map_in_threads(lambda path: "" if os.path.isdir(path) else os.path.realpath(path), local, title="paths")
    return {path: real_path for path, real_path in zip(local, real, strict=True) if real_path}


def _source_on_web(url: str) -> Source:
    """Return the source for an HTTP URL.

    Its root keeps the whole query string, which may select the file.
    """
    address, mark, query = whole_link(url).partition("?")
    folder, _, name = address.rpartition("/")
    return Source(name=str(url), entry=MediaRoot(url=folder + mark + query).entry(unquote(name)))


def is_folder(name: str) -> bool:
    """Whether a path is a folder.

    A URL is a folder if it ends with a slash, or if its store has files below it.
    """
    if "://" not in name:
        return os.path.isdir(name)
    if name.endswith("/") or name.startswith(WEB) or os.path.splitext(name)[1]:
        return name.endswith("/")  # Asking for each of many files would take long.
    return is_directory(name)


def _has_contents(file: object) -> bool:
    return isinstance(file, bytes | bytearray | memoryview) or hasattr(file, "read")


def _as_file(contents: Any) -> Any:
    return contents if hasattr(contents, "read") else io.BytesIO(contents)


def _source_of_contents(contents: Any) -> Source:
    """Return the source for bytes or an open file. Anybody may have chosen its name, so only the extension is used."""
    read = _as_file(contents).read
    if getattr(contents, "closed", False) or inspect.iscoroutinefunction(read) or not isinstance(read(0), bytes):
        raise InputError(
            f"a file must be open in binary mode, and not asynchronous; got a {type(contents).__name__}: pass its bytes"
        )
    name = getattr(contents, "name", None)
    name = name if isinstance(name, str) else UNNAMED
    extension = re.search(r"\.[A-Za-z0-9]{1,5}$", name)
    uri = UPLOAD + extension[0] if extension else UPLOAD
    return Source(name=name, entry=MediaRoot().entry(uri), contents=contents)


def _extension_by_content(head: bytes) -> str:
    return next((extension for pattern, extension in EXTENSIONS if re.match(pattern, head, re.DOTALL)), "")


def _sources_in(media: MediaRoot, *, tensors: bool) -> Iterator[Source]:
    listing = list_root(media).without_previews()
    folder, files, frames, notes = media.url, listing.files, listing.frames, list(listing.notes)
    if frames is not None:
        notes += [*frames.flow_notes, *frames.unclear_notes]
    if frames is not None and frames.root_frames:
        source = _source_of_frames(listing)
        own_audio = source.audio.uri.removeprefix(source.named_entry.uri) if source.audio else None
        if inner := [path for path in media_paths(files).to_pylist() if path != own_audio]:
            notes.append(f"{folder} is a folder of frames, so the other media in it are left out: {shorten(inner)}")
        for note in notes:
            logger.warning(f"note: {note}")
        yield source
        return
    has_tensors = tensors and are_media(files, TENSOR_EXTENSIONS).any()
    clips = files.filter(pa.array(are_media(files, TENSOR_EXTENSIONS))) if has_tensors else clip_paths(files)
    beside_video = lie_beside_video(clips)  # As for `gblend manifest folder`, these are no clips.
    if beside_video.any():
        notes.append(f"{beside_video.sum()} audio files beside a video of the same name are used where it has no audio")
    if frames is None:
        notes += _frame_notes(folder, files, clips)
    for note in (*notes, *_left_out_notes(folder, files, clips)):
        logger.warning(f"note: {note}")
    uris = clips.filter(pa.array(~beside_video)).to_pylist()
    if not uris:
        yield Source(name=folder, entry=media.entry(""))
    for source in sources_below(media, uris, clips):
        yield replace(source, name=f"{folder.rstrip('/')}/{source.entry.uri}")


def _source_of_frames(listing: Listing) -> Source:
    """Return the source of a folder of frames that the user names, with the audio file in it or beside it."""
    folder = listing.root.url
    is_remote = "://" in folder
    root, uri = split_source((folder.rstrip("/") if is_remote else os.path.realpath(folder)) + "/")
    parent, name = (root, uri) if is_remote else split_source(os.path.abspath(folder) + "/")
    beside = names_in_store(parent) if is_remote else os.listdir(parent) if os.access(parent, os.R_OK) else []
    inside = [name + path for path in media_paths(listing.files).to_pylist() if not is_frame_folder(path)]
    near = filter(is_utf8, [name, *beside, *inside])
    paths = pa.array(near, pa.string())
    paired = audio_beside(paths[:1], paths).get(name)
    audio = AudioFile(uri=paired, root="" if is_remote else parent) if paired else None
    return Source(name=folder, entry=listing.root.at(root).entry(uri), audio=audio)


def _frame_notes(folder: str, files: Any, clips: Any) -> list[str]:
    """Return a note if images are probably frames: they are left out beside audio, or are numbered like frames."""
    images = files.filter(pa.array(are_media(files, IMAGES_AND_GIF)))
    if len(images) < 2:
        return []
    name = os.path.basename(os.path.abspath(folder)).lstrip(".")
    paths = [f"{name}/{path}" for path in images.to_pylist()]
    if are_media(clips, IMAGES_AND_GIF).all():
        is_likely = are_frames(paths, in_own_folders=[True] * len(paths)) or lie_beside_flow(paths)
    else:
        is_likely = are_audio(clips).all()
    frames = is_likely and explain_frames(pa.array(paths))
    return [f"the images may be {frames}"] if frames else []


def _left_out_notes(folder: str, files: Any, clips: Any) -> list[str]:
    """Count the files of a folder that get no prediction, except hidden files and sidecar text files."""
    others = files.filter(pa.array(~are_hidden(files) & (index_in(files, clips) < 0)))
    stems = [without_extensions(paths) for paths in (others, clips)]
    others = others.filter(pa.array(~(are_media(others, ENDINGS) & (index_in(*stems) >= 0))))
    if not len(others):
        return []
    counts = Counter(os.path.splitext(path)[1].lower() or "no extension" for path in others.to_pylist())
    kinds = shorten([f"{count} {extension}" for extension, count in counts.most_common()])
    why = explain_files(others)
    if are_media(others, (*IMAGES_AND_GIF, *MEDIA_EXTENSIONS, *TENSOR_EXTENSIONS)).any():
        why = "a folder gives either videos and audio, or images, or features; name the others, or list them in a table"
    return [f"{len(others)} files of {folder} are left out ({kinds}), such as {others[0]}{why and f': {why}'}"]


def find_sources(
    files: Any, media: MediaRoot, *, tensors: bool = False, pairs_later: bool = False
) -> tuple[Iterable[Source], int | None]:
    """Return the files and their number. An iterator may have no end, so it is not read ahead, and has no number.

    ``pairs_later`` leaves the search for audio files to the code that decodes them in this process.
    """
    if isinstance(files, Mapping) or (getattr(files, "ndim", 1) > 1):
        raise InputError(f"files must be media files, got a {type(files).__name__}; `predict` also takes features")
    if isinstance(files, str | os.PathLike) or _has_contents(files) or not isinstance(files, Iterable):
        files = [files]
    is_endless = isinstance(files, Iterator)
    given = files if is_endless else list(files)
    found = sources_of(given, media, tensors=tensors, pairs_at_once=not (pairs_later or is_endless))
    if not pairs_later:
        found = (source.paired() for source in found)
    if is_endless:
        return found, None
    sources = list(found)
    return sources, len(sources)


def require_used_rate(media: MediaRoot, sources: Iterable[Source]) -> None:
    """Raise `InputError` if the user has given a frame rate, and no source is a folder of frames."""
    if media.frame_rate_hz is not None and not any(source.entry.kind == "frames" for source in sources):
        raise InputError(
            "--frame-rate changes nothing without --format label-studio or a folder of frames; leave it out"
        )
