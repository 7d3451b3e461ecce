"""Find the file of every annotated clip.

The same path can be stored in several ways: macOS takes accents apart, Windows writes backslashes, ``find`` writes
``./a.mp4``, and scripts write paths that begin with the video root. All of these match. Names in another letter case or
with another extension are different files on some systems, so they only give a hint.

Copies of a dataset have different folders, so most readers of annotations name only the stem of a file. If several
files have this stem, the best one is the first in this order:

1. in a folder ``replacement*``, whose files replace corrupt ones
2. in a folder named after the clip's split
3. in a folder that is not named after a split
4. in a folder named after another split

A video file is preferred to a folder of frames, and both to audio, which is then paired with them (audio_files.py). If
several files are equally good, the first path is used and the clip is reported as ambiguous.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.annotations.columns import pc, release_memory, to_array, to_mask
from gblend.pipelines.annotations.media_extensions import MEDIA_EXTENSIONS, are_audio, are_media, media_paths, to_paths
from gblend.pipelines.annotations.splits import SPLIT_ALIASES
from gblend.pipelines.annotations.table import Annotations
from gblend.pipelines.media.names import are_frame_folders
from gblend.schemas.tables import SPLITS


def stems(paths: Any) -> Any:
    """Return the file names in a column of paths, without folder and extension.

    >>> stems(pa.array(["train/a b/-x_1.y.mp4", "z", "a/1.5/", "a/b.mp4/"])).to_pylist()
    ['-x_1.y', 'z', '1.5', 'b']
    """
    return without_extensions(base_names(paths))


def media_names(paths: Any) -> list[str]:
    """Return the different `stems` of the media files among some paths, sorted."""
    return sorted(set(stems(media_paths(to_paths(paths))).to_pylist()))


def base_names(paths: Any) -> Any:
    """Return the file names in a column of paths, without folder."""
    return pc.replace_substring_regex(paths, r"^.*/([^/]+/?)$", r"\1")


def parent_folders(paths: Any) -> Any:
    """Return the folders in which some files, or folders of frames, lie. They end with a slash, or are empty."""
    return pc.replace_substring_regex(paths, r"[^/]+/?$", "")


def without_extensions(paths: Any) -> Any:
    """Remove the extensions of files, and the slash of folders of frames, with a video extension before it."""
    return pc.replace_substring_regex(paths, r"(?i)\.[^./]*$|(\.(mp4|avi|mkv|mov|webm|flv))?/$", "")


def index_in(values: Any, value_set: Any) -> np.ndarray:
    """Return the position of each value in the value set; -1 if it is not there."""
    return pc.fill_null(pc.index_in(values, value_set), -1).to_numpy().astype(np.int64)


def find_paths(names: Any, paths: Any, *, root: str = "") -> np.ndarray:
    r"""Return the position of each annotated path in the list of files; -1 if there is no such file.

    >>> files = pa.array(["a b.mp4", "cafe\u0301/x.mp4"])
    >>> find_paths(pa.array(["./a b.mp4", "caf\u00e9\\x.mp4", "v/a b.mp4", "A b.mp4"]), files, root="v").tolist()
    [0, 1, 0, -1]
    """
    position = index_in(names, paths)
    missing = np.flatnonzero(position < 0)
    if not len(missing):
        return position
    existing, has_folders = pc.utf8_normalize(paths, "NFC"), pc.any(are_frame_folders(paths)).as_py()
    wanted = pc.utf8_normalize(to_plain_paths(names.take(pa.array(missing))), "NFC")
    for spelling in (without_root(wanted, root), wanted):
        index = index_in(spelling, existing)
        if has_folders:  # Tables name a folder of frames without its slash.
            index = np.where(index >= 0, index, index_in(spelling, pc.utf8_rtrim(existing, "/")))
        position[missing] = np.where(index >= 0, index, position[missing])
    return position


def to_plain_paths(names: Any) -> Any:
    r"""Replace backslashes by slashes, and remove ``./`` and repeated slashes.

    >>> to_plain_paths(pa.array(["./a//b.mp4", r".\a\.\b.mp4", "a/.b.mp4"])).to_pylist()
    ['a/b.mp4', 'a/b.mp4', 'a/.b.mp4']
    """
    slashed = pc.replace_substring_regex(pc.replace_substring(names, "\\", "/"), "//+", "/")
    return pc.replace_substring_regex(slashed, r"(^|/)(\./)+", r"\1")


def without_root(names: Any, root: str) -> Any:
    """Remove the video root from the start of paths, as it was given or as an absolute path.

    >>> without_root(pa.array(["videos/a.mp4", "s3://b/v/a.mp4", "c.mp4"]), "./videos/").to_pylist()
    ['a.mp4', 's3://b/v/a.mp4', 'c.mp4']
    """
    for prefix in root_spellings(root):
        starts = pc.starts_with(names, prefix + "/")
        names = pc.if_else(starts, pc.utf8_slice_codeunits(names, len(prefix) + 1), names)
    return names


def root_spellings(root: str) -> list[str]:
    """Return the ways to write the video root, without a slash at the end."""
    if not root:
        return []
    if "://" in root and not root.startswith("file://"):
        return [root.rstrip("/")]
    local = root.removeprefix("file://")
    full, real = os.path.abspath(local), os.path.realpath(local)
    spellings = [os.path.normpath(local), full, real, f"file://{full}", f"file:{full}"]
    return [each for each in dict.fromkeys(spellings) if each not in (".", "/")]


def similar_files(missing: Sequence[str], paths: Any) -> dict[str, str]:
    """Map missing files to existing ones that are probably meant.

    The name may differ in letter case or extension, or the only file with this name may lie in another folder. Numbers
    may lack their zeros, which spreadsheets remove.

    >>> similar_files(["a/x.mp4", "y.mp4", "z.mp4", "7"], pa.array(["a/x.MP4", "b/y.mp4", "0007"]))
    {'a/x.mp4': 'a/x.MP4', 'y.mp4': 'b/y.mp4', '7': '0007'}
    """
    if not missing:
        return {}
    similar: dict[str, str] = {}
    wanted = _folded(to_plain_paths(pa.array(missing, pa.string())))
    existing = _folded(paths)
    for key in (lambda text: text, without_extensions, base_names, _without_zeros):
        files = key(existing)
        first = index_in(key(wanted), files)
        last = len(files) - 1 - index_in(key(wanted), files[::-1])
        for name, position, other in zip(missing, first.tolist(), last.tolist(), strict=True):
            if position >= 0 and position == other:
                similar.setdefault(name, paths[position].as_py())
    return {name: similar[name] for name in missing if name in similar}


def _folded(text: Any) -> Any:
    return pc.utf8_lower(pc.utf8_normalize(text, "NFC"))


def _without_zeros(paths: Any) -> Any:
    return pc.replace_substring_regex(base_names(without_extensions(paths)), r"(^|\D)0+(\d)", r"\1\2")


REPLACEMENT = r"(?i)(^|/)replacements?[^/]*/"
"""Matches folders whose files replace corrupt ones of the same name, as in Kinetics-400."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FileMatches:
    """The file of every annotated clip."""

    position: np.ndarray
    """Position of each clip's file in the list of paths; -1 if there is no such file."""
    ambiguous: np.ndarray
    """Mask of the clips for which several files are equally good."""


def match_files(annotations: Annotations, paths: Any) -> FileMatches:
    """Find the file of every clip among the paths below the video root."""
    names = to_array(annotations.table["name"])
    if annotations.matched_by == "path":
        return FileMatches(
            position=find_paths(names, paths, root=annotations.root), ambiguous=np.zeros(len(names), bool)
        )
    extensions = MEDIA_EXTENSIONS if annotations.extension is None else {annotations.extension.lower()}
    return match_stems(names, annotations.table["split"], paths, np.flatnonzero(are_media(paths, extensions)))


def match_stems(names: Any, splits: Any, paths: Any, candidates: np.ndarray) -> FileMatches:
    """Find the file of each stem in ``names``, for clips of these splits, among the paths at ``candidates``."""
    media = paths if len(candidates) == len(paths) else paths.take(pa.array(candidates))
    candidate_stems = stems(media)
    distinct = pc.count_distinct(candidate_stems).as_py()
    release_memory()
    if distinct == len(candidates):
        index = index_in(names, candidate_stems)
        position = np.where(index >= 0, candidates[index], -1) if len(candidates) else index
        return FileMatches(position=position, ambiguous=np.zeros(len(names), bool))
    return _best_matches(names, splits, candidate_stems, media, candidates)


def _best_matches(names: Any, splits: Any, candidate_stems: Any, paths: Any, candidates: np.ndarray) -> FileMatches:
    """Find the best file of every clip if some files have the same stem."""
    encoded = candidate_stems.dictionary_encode()
    codes = encoded.indices.to_numpy()
    stem_of_clip = index_in(names, encoded.dictionary)
    folders = parent_folders(paths)
    in_replacement = to_mask(pc.match_substring_regex(folders, REPLACEMENT))
    in_split = {split: to_mask(pc.match_substring_regex(folders, _folder_pattern(split))) for split in SPLITS}
    in_any_split = np.logical_or.reduce(list(in_split.values()))
    kind = np.where(are_audio(paths), 2, to_mask(are_frame_folders(paths)))
    position = np.full(len(names), -1, np.int64)
    ambiguous = np.zeros(len(names), bool)
    for split in SPLITS:
        rows = np.flatnonzero(to_mask(pc.equal(to_array(splits), split)) & (stem_of_clip >= 0))
        folder = np.where(in_replacement, 0, np.where(in_split[split], 1, np.where(in_any_split, 3, 2)))
        rank = folder + 4 * kind
        order = np.lexsort((np.arange(len(codes)), rank, codes))
        best = order[np.flatnonzero(np.diff(codes[order], prepend=-1))]  # The best file of every stem.
        ties = np.bincount(codes[rank == rank[best][codes]], minlength=len(best)) > 1
        position[rows] = candidates[best[stem_of_clip[rows]]]
        ambiguous[rows] = ties[stem_of_clip[rows]]
    return FileMatches(position=position, ambiguous=ambiguous)


def _folder_pattern(split: str) -> str:
    """Return a pattern for folders with a name of the split as a word, such as ``val/`` or ``videos_val/``.

    >>> folders = pa.array(["Val_256/", "k/validate/", "oval/", "eval/"])
    >>> pc.match_substring_regex(folders, _folder_pattern("val")).to_pylist()
    [True, True, False, False]
    """
    names = [split, *(alias for alias, name in SPLIT_ALIASES.items() if name == split)]
    return rf"(?i)(^|/|[^a-z/])({'|'.join(names)})([^a-z][^/]*)?/"
