"""Pair videos with audio that lies in files of its own, as many downloads of AudioSet have it.

- A table can name the file in a column ``audio``. That file replaces the audio track of the video.
- In datasets that name clips by an id, the audio file has this id, and lies in any folder.
- Otherwise the audio file has the path of the video, but for the extension, folders such as ``audio`` and ``video``,
  and suffixes such as ``_audio``.
- Or the audio file lies in a folder for audio, and only one video beside or below this folder has its stem. In other
  folders, the same stem means nothing: ``cat/1.wav`` is not the audio of ``dog/1.mp4``.

A file that is paired by its name is often only extracted from the video. So it is decoded only where the video has no
audio, or silence (`gblend.pipelines.decoding.paired_audio`).
"""

import re
import unicodedata
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.annotations.columns import pc, to_array, to_mask
from gblend.pipelines.annotations.match_files import (
    base_names,
    find_paths,
    index_in,
    match_stems,
    parent_folders,
    without_extensions,
)
from gblend.pipelines.annotations.media_extensions import VIDEO_EXTENSIONS, are_audio, are_media
from gblend.pipelines.annotations.table import OWN_PREFIX, Annotations
from gblend.pipelines.annotations.text_files import counted
from gblend.pipelines.media.names import are_frame_folders

VIDEO_WORD = r"video|mp4|flash|flv|avi"
MEDIA_FOLDER = rf"((audio|sound|wav|flac|mp3|m4a|{VIDEO_WORD})s?[_ .-]?)+(files?|only|\d+k(hz)?)?"
"""Matches folder names that only denote a kind of media, unless they are classes."""

FRAME_FOLDER = r"((videos?|rgb|raw|frames?|images?|imgs?|jpe?gs?|pngs?|visual)[_ .-]?)+(\d+([_ .-]?(fps|px))?)?"
"""Matches names of media folders above folders of frames, such as ``rgb_frames`` and ``Image-01-FPS``."""

AUDIO_FOLDER = r"([^/]*[_ .-])?((audio|wav|flac|mp3|m4a)s?)+([_ .-][^/]*)?"
"""Matches names of audio folders.
``sound`` does not match, because it may as well be a class."""

SUFFIX = (
    rf"(?i)({'|'.join(map(re.escape, VIDEO_EXTENSIONS))}|\.f\d{{2,3}}(-\w+)?|[_ .-](video|audio)([_ .-]?only)?)$"
    r"|(^|/)(video|audio)$"
)
"""Matches the suffix in which a pair's stems differ: ``1_audio``, ``1.mp4``, yt-dlp's ``1.f140``, and ``1/audio``."""


def _without_folders(paths: Any, pattern: str = MEDIA_FOLDER) -> Any:
    return pc.replace_substring_regex(paths, rf"(?i)(^|/)(({pattern})/)+", r"\1")


def _without_media_folders(names: Any, files: Any) -> Any:
    """Remove the folders that only name a kind of media. Above a file, ``images`` may be a class."""
    are_frames = are_frame_folders(files)
    if pc.any(are_frames).as_py():
        shorter = pc.replace_substring_regex(_without_folders(names, FRAME_FOLDER), rf"(?i)(^|/){FRAME_FOLDER}$", "")
        names = pc.if_else(are_frames, shorter, names)
    return _without_folders(names)


def folders_near(paths: Sequence[str], *, with_frames: bool = False) -> Callable[[str], bool]:
    """Return a predicate for the folders that may hold ``paths``, or their audio files.

    >>> [*map(folders_near(["video/dog/1.mp4"]), ["video", "audio/dog", "audio/cat", "archive"])]
    [True, True, False, False]
    """
    kinds = "|".join([MEDIA_FOLDER, AUDIO_FOLDER, *[FRAME_FOLDER] * with_frames])

    def key(path: str) -> tuple[str, ...]:
        parts = unicodedata.normalize("NFC", path).split("/")
        return tuple(part for part in parts if not re.fullmatch(kinds, part, re.IGNORECASE))

    stems = [path.rpartition(".")[0] or path for path in paths]  # 1.mp4 may have 1/audio.wav.
    stems += [path.rstrip("/") for path in paths if with_frames]
    keys = {key(each) for stem in stems for each in (stem, re.sub(SUFFIX, "", stem))}
    near = {each[:depth] for each in keys for depth in range(len(each) + 1)}
    return lambda folder: key(folder) in near


def pairs_by_stem(files: Any) -> bool:
    """Return whether any video is paired with audio by a unique stem alone, which unlisted folders may have as well."""
    return bool((_pair_by_path(files) != _pair_by_path(files, by_stem=False)).any())


def _pair_by_path(files: Any, *, by_stem: bool = True) -> np.ndarray:
    """Return the position of each video's audio file among the files; -1 for all others."""
    position = np.full(len(files), -1)
    is_audio = are_audio(files)
    if not is_audio.any() or not (is_video := _are_videos(files)).any():
        return position
    names = without_extensions(files)
    is_free = is_audio.copy()
    for shorten_names in (
        lambda same: same,
        lambda text: _without_media_folders(text, files),
        lambda text: pc.replace_substring_regex(text, SUFFIX, ""),
    ):
        names = shorten_names(names)  # Closer names come first.
        videos, audio = np.flatnonzero(is_video & (position < 0)), np.flatnonzero(is_free)
        position[videos] = np.append(audio, -1)[index_in(names.take(videos), names.take(audio))]
        is_free[position[position >= 0]] = False
        if not is_free.any() or (position[is_video] >= 0).all():
            return position
    if not by_stem:
        return position
    videos = np.flatnonzero(is_video)
    folders = parent_folders(files)
    is_free &= to_mask(pc.match_substring_regex(folders, rf"(?i)(^|/){AUDIO_FOLDER}/"))
    audio = np.flatnonzero(is_free & ~to_mask(pc.is_in(folders, folders.take(videos))))
    of_stem = np.append(audio, -1)[_by_unique_stem(names.take(videos), names.take(audio))]
    position[videos] = np.where(position[videos] < 0, of_stem, position[videos])
    return position


def _by_unique_stem(videos: Any, audio: Any) -> np.ndarray:
    """Return the position of each video's audio, which lacks the video's inner folders; -1 unless both are unique."""
    audio = _without_folders(audio, AUDIO_FOLDER)
    position = np.full(len(videos), -1)
    for depth in sorted(pc.unique(pc.count_substring(audio, "/")).to_pylist()):
        upper = pc.replace_substring_regex(parent_folders(videos), rf"^((?:[^/]*/){{{depth}}}).*", r"\1")
        names = pc.binary_join_element_wise(upper, base_names(videos), pa.scalar("", upper.type))
        index = index_in(names, audio)
        is_unique = _are_unique(names) & np.append(_are_unique(audio), False)[index]
        position[is_unique] = index[is_unique]
    return position


def _are_unique(names: Any) -> np.ndarray:
    first = index_in(names, names)
    return np.bincount(first)[first] == 1


def lie_beside_video(files: Any) -> np.ndarray:
    """Tell which files are the audio of a video among them, by their paths."""
    return _are_paired_audio(files, _pair_by_path(files))


def _are_paired_audio(files: Any, position: np.ndarray) -> np.ndarray:
    """Tell which files are the audio of a video, or the same audio in another format or folder for it."""
    if not (position >= 0).any():
        return np.zeros(len(files), bool)
    names = _without_folders(without_extensions(files))
    return are_audio(files) & to_mask(pc.is_in(names, names.take(position[position >= 0])))


def clips_and_folders(files: Any) -> tuple[Any, Any]:
    """Return the files that are not a video's audio, and their folders without the levels that separate the two media.

    >>> files = pa.array(["video/sound/1.mp4", "audio/sound/1.wav", "audio/owl/2.wav"])
    >>> [each.to_pylist() for each in clips_and_folders(files)]
    [['video/sound/1.mp4', 'audio/owl/2.wav'], ['sound/', 'owl/']]
    """
    position = _pair_by_path(files)
    paired, folders = np.flatnonzero(position >= 0), parent_folders(files)
    if not len(paired):
        return files, folders
    are_frames = are_frame_folders(files.take(paired))
    pairs = pa.table({"video": folders.take(paired), "audio": folders.take(position[paired]), "frames": are_frames})
    of_videos, of_audio = set[tuple[int, str]](), set[tuple[int, str]]()  # Level and name of each folder.
    for pair in pairs.group_by(["video", "audio", "frames"]).aggregate([]).to_pylist():
        video, audio = pair["video"].split("/"), pair["audio"].split("/")
        of_videos |= {
            (level, name)
            for level, name in enumerate(video)
            if name not in audio and _names_videos(name, of_frames=pair["frames"])
        }
        of_audio |= {(level, name) for level, name in enumerate(audio) if name not in video}
    encoded = folders.dictionary_encode()  # Few, even of millions of files.

    def without(separating: set[tuple[int, str]]) -> Any:
        parts = (enumerate(folder.split("/")) for folder in encoded.dictionary.to_pylist())
        kept = ["/".join(name for level, name in each if (level, name) not in separating) for each in parts]
        return pa.array(kept, pa.string()).take(encoded.indices)

    folders = pc.if_else(pa.array(are_audio(files)), without(of_videos | of_audio), without(of_videos))
    is_clip = pa.array(~_are_paired_audio(files, position))
    return files.filter(is_clip), folders.filter(is_clip)


def _names_videos(folder: str, *, of_frames: bool) -> bool:
    if of_frames and re.fullmatch(FRAME_FOLDER, folder, re.I):
        return True
    return bool(re.search(VIDEO_WORD, folder, re.I) and re.fullmatch(MEDIA_FOLDER, folder, re.I))


def audio_beside(videos: Any, files: Any) -> dict[str, str]:
    """Map each of ``videos`` to its audio file among ``files``, if it has one.

    >>> audio_beside(pa.array(["video/a.mp4", "c.wav"]), pa.array(["video/a.mp4", "audio/a.flac", "c.wav"]))
    {'video/a.mp4': 'audio/a.flac'}
    """
    position = np.append(_pair_by_path(files), -1)[index_in(videos, files)]
    paired = np.flatnonzero(position >= 0)
    return dict(zip(videos.take(paired).to_pylist(), files.take(position[paired]).to_pylist(), strict=True))


def _are_videos(paths: Any) -> np.ndarray:
    return are_media(paths) & ~are_audio(paths)


@dataclass(frozen=True, kw_only=True, slots=True)
class AudioFiles:
    """The audio files of some clips."""

    position: np.ndarray
    """Position of each clip's audio file in the list of paths; -1 if it has none."""
    replace_track: bool = False
    notes: tuple[str, ...] = ()


def pair_audio(annotations: Annotations, rows: np.ndarray, uri: Any, paths: Any) -> AudioFiles:
    """Find the audio files for some rows of annotations, whose media files are ``uri``."""
    table, notes = annotations.table, list[str]()
    if OWN_PREFIX + annotations.audio_column in table.column_names:
        names = to_array(table[OWN_PREFIX + annotations.audio_column]).take(rows)
        if are_media(pc.fill_null(names, "")).any():
            return _named_in_column(names, uri, paths, annotations)
        notes.append(f"the column {annotations.audio_column!r} is kept but not read, because it names no audio files")
    is_audio = are_audio(paths)
    if not is_audio.any() or not _are_videos(uri).any():
        return AudioFiles(position=np.full(len(rows), -1), notes=tuple(notes))
    is_clip = to_mask(pc.is_in(paths, uri))
    if annotations.matched_by == "stem":
        names = to_array(table["audio_name" if "audio_name" in table.column_names else "name"]).take(rows)
        is_audio &= ~is_clip  # Their ids have no video.
        matches = match_stems(names, to_array(table["split"]).take(rows), paths, np.flatnonzero(is_audio))
        position = np.where(_are_videos(uri), matches.position, -1)
        is_audio[position[position >= 0]] = False
        remedy = "the name of an audio file must have the id of its clip"
    else:
        of_files = _pair_by_path(paths)
        of_files[is_clip[of_files]] = -1  # Audio that is a clip itself.
        position = np.append(of_files, -1)[index_in(uri, paths)]
        is_audio &= ~_are_paired_audio(paths, of_files)
        remedy = "if they belong together, give them the same path but for the extension"
    if len(paired := np.flatnonzero(position >= 0)):
        notes.append(
            f"{len(paired)} of {len(rows)} clips have an audio file, such as {paths[int(position[paired[0]])]} for "
            f"{uri[int(paired[0])]}; it is used where the video has no audio"
        )
    videos, audio = np.flatnonzero(_are_videos(uri) & (position < 0)), np.flatnonzero(is_audio)
    if len(videos) and len(audio):
        notes.append(
            f"{len(audio)} audio files and {len(videos)} clips of videos are not paired, such as "
            f"{paths[int(audio[0])]} and {uri[int(videos[0])]}; {remedy}"
        )
    return AudioFiles(position=position, notes=tuple(notes))


def _named_in_column(names: Any, uri: Any, paths: Any, annotations: Annotations) -> AudioFiles:
    column, is_video, is_named = annotations.audio_column, _are_videos(uri), to_mask(pc.is_valid(names))
    position = find_paths(pc.fill_null(names, ""), paths, root=annotations.root)
    missing = np.flatnonzero(is_video & is_named & (position < 0))
    position[~is_video | to_mask(pc.equal(paths.take(pa.array(position, mask=position < 0)), uri))] = -1
    notes = counted(int((position >= 0).sum()), f"clips take their audio from the file in the column {column!r}")
    notes += counted(int((is_named & ~is_video).sum()), f"clips are no videos, so {column!r} is not read for them")
    if len(missing):
        notes.append(
            f"{len(missing)} files in the column {column!r} do not exist, such as {names[int(missing[0])]}; their "
            "clips have the audio of their video, if it has some"
        )
    return AudioFiles(position=position, replace_track=True, notes=tuple(notes))
