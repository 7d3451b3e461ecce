"""Pair videos with audio that lies in files of its own, as many downloads of AudioSet have it.

- A table can name the file in a column ``audio``. It replaces the audio track of the video.
- In datasets that name clips by an id, it is the audio file with this id, in any folder.
- Otherwise it has the path of the video, but for the extension and for folders such as ``audio`` and ``video``.

A file that is paired by its name is often only extracted from the video. So it is decoded only where the video has no
audio, or silence (`gblend.pipelines.decoding.paired_audio`).
"""

from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.annotations.columns import pc, to_array, to_mask
from gblend.pipelines.annotations.files import are_audio, are_media
from gblend.pipelines.annotations.match_files import find_paths, index_in, match_stems
from gblend.pipelines.annotations.table import OWN_PREFIX, Annotations
from gblend.pipelines.annotations.text_files import counted

MEDIA_FOLDER = r"(?i)(^|/)((audio|sound|wav|flac|mp3|m4a|video|mp4)s?([_ .-]?(files?|only|\d+k(hz)?))?/)+"
"""Matches folders that only say what kind of media is in them."""


def without_media_folders(paths: Any) -> Any:
    """Remove such folders from a column of paths.

    >>> without_media_folders(pa.array(["audio/dog/1.wav", "dog/Videos/1.mp4", "sound of rain/1.wav"])).to_pylist()
    ['dog/1.wav', 'dog/1.mp4', 'sound of rain/1.wav']
    """
    return pc.replace_substring_regex(paths, MEDIA_FOLDER, r"\1")


def _shared_names(paths: Any) -> Any:
    return pc.replace_substring_regex(without_media_folders(paths), r"\.[^./]*$", "")


def lie_beside_video(files: Any) -> np.ndarray:
    """Tell which files are the audio of a video among them, by their paths."""
    is_audio = are_audio(files)
    if not is_audio.any():
        return is_audio
    names = _shared_names(files)
    return is_audio & to_mask(pc.is_in(names, names.filter(pa.array(are_media(files) & ~is_audio))))


def audio_beside(videos: Any, files: Any) -> dict[str, str]:
    """Map those of some paths that are videos with audio among the files to this file.

    >>> audio_beside(pa.array(["video/a.mp4", "b.mp4", "c.wav"]), pa.array(["audio/a.flac", "c.wav"]))
    {'video/a.mp4': 'audio/a.flac'}
    """
    position = _positions_beside(videos, files, are_audio(files))
    paired = np.flatnonzero(position >= 0)
    return dict(zip(videos.take(paired).to_pylist(), files.take(position[paired]).to_pylist(), strict=True))


def _positions_beside(videos: Any, files: Any, is_audio: np.ndarray) -> np.ndarray:
    candidates = np.flatnonzero(is_audio)
    index = index_in(_shared_names(videos), _shared_names(files.take(candidates)))
    return np.where(_are_videos(videos), np.append(candidates, -1)[index], -1)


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
    is_audio &= ~to_mask(pc.is_in(paths, uri))  # These are clips themselves.
    if annotations.matched_by == "stem":
        names = to_array(table["audio_name" if "audio_name" in table.column_names else "name"]).take(rows)
        matches = match_stems(names, to_array(table["split"]).take(rows), paths, np.flatnonzero(is_audio))
        position = np.where(_are_videos(uri), matches.position, -1)
    else:
        position = _positions_beside(uri, paths, is_audio)
    if len(paired := np.flatnonzero(position >= 0)):
        notes.append(
            f"{len(paired)} of {len(rows)} clips have an audio file, such as {paths[int(position[paired[0]])]} for "
            f"{uri[int(paired[0])]}; it is used where the video has no audio"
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
