"""Match the names of videos in annotations to files, for all readers of events.

Annotation tools name a video as their server or the annotator's machine has it: ``/data/upload/1/0a1b2c3d-match.mp4``,
``file:///C:/Users/me/match.mp4``, ``/data/local-files/?d=videos/match.mp4``, or the name without its extension. So the
file with the same name is meant, and of several such files the one whose folders agree best.

The video may also be missing, and then a file with a similar name must not get its events. So a file is not taken if

- the file lies in another folder, and folders count: the name is a relative path, its folder exists, or the folders of
  other names agree with their files
- the annotations name another video that fits the file at least as well

Names share a file only as spellings of one video, or as its copies of several annotators: in their home directories, or
as annotation files in a folder for each. Every match that is a guess gets a note.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from unicodedata import normalize
from urllib.parse import parse_qs, unquote

from gblend.errors import shorten
from gblend.pipelines.annotations.media_extensions import AUDIO_EXTENSIONS, MEDIA_EXTENSIONS, is_media
from gblend.pipelines.media.names import is_frame_folder, split_source

UPLOADED = r"[0-9a-f]{8}-(?=.)"
"""Matches the prefix that Label Studio gives the name of an uploaded file, and dates such as ``20240131-``."""

SEGMENT = r"([\w-]{11})_(\d+)"
"""Matches AudioSet's name of a segment of a video: its YouTube id, and the start in milliseconds."""

SUFFIX = r"(?i)\.(table\.\d+\.selections|[a-z]{2,}([-_][a-z]+)*)$"
"""Matches the suffix that an annotation file adds to its video's name: ``match.en.srt``, ``match.labels.txt``."""

LANGUAGE = r"ar|bg|bn|ca|cs|da|de|el|en|es|fa|fi|fr|he|hi|hu|id|it|ja|ko|nb|nl|pl|pt|ro|ru|sk|sv|th|tr|uk|ur|vi|zh"

OF_SAME_VIDEO = rf"(?i)(\.(({LANGUAGE})(-[a-z]+)?|labels|annotations|events|mp[34]|table\.\d+\.selections))*"
"""Matches suffixes that name no other video: common languages, words for annotations, and Raven's."""

ELSEWHERE = r"/|\.\./|[A-Za-z][\w+.-]*:"
"""Matches the start of paths that are not below the video root."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Match:
    """The file that fits a name best."""

    path: str
    folders: tuple[str, ...]
    """Folders of the name, the innermost first."""
    stem: str
    """The part of the name that stands for the video."""
    extension: str
    """The extension of the name, if it is a video extension."""
    fit: tuple[int, bool, bool, bool]
    """Number of folders that agree, and whether the name is complete, has the file's letter case, and its extension."""
    is_in_other_folder: bool
    origin: str
    """The annotator's home or annotation folder, if known.
    Two annotators keep the same video in different folders."""
    difference: str
    """How the file differs from the name.
    Empty if the two differ only in parts that the name omits."""

    def may_be_same_video(self, other: "Match") -> bool:
        """Whether two names can be spellings of one video."""
        have_same_folders = all(one == two for one, two in zip(self.folders, other.folders, strict=False))
        return (
            (have_same_folders or (self.origin != other.origin and self.fit[0] == other.fit[0]))
            and self.stem == other.stem
            and len({self.extension, other.extension} - {""}) < 2
        )


class VideoNames:
    """Finds the media files below a video root by the names that annotations give them."""

    def __init__(self, paths: Iterable[str], *, root: str = "") -> None:
        self.ambiguous: dict[str, tuple[str, str]] = {}  # Names that two files fit equally well.
        self.refused: dict[str, str] = {}  # Names whose most similar file is another video -> the reason.
        self.annotation_files: set[str] = set()  # Names that are their paths, so the folders are not the video's.
        self._root = _folders(f"{root}/video")
        self._matches: dict[str, Match | None] = {}
        self._by_stem: dict[str, list[str]] = defaultdict(list)
        self._by_upload: dict[str, list[str]] = defaultdict(list)
        self._folders: set[str] = set()
        for path in sorted(filter(is_media, paths)):
            stem = _folded(_split_name(path)[0])
            self._by_stem[stem].append(path)
            self._by_upload[_as_uploaded(stem)].append(path)
            self._folders.update(_folders(path)[:1])

    def find(self, name: str) -> str | None:
        """Return the path of the video that annotations call ``name``; None if there is none.

        >>> videos = VideoNames(["a/match 1.mp4", "b/match 1.mp4", "a/match 1.wav"])
        >>> videos.find("file:///C:/x/b/match%201.MP4"), videos.find("/data/local-files/?d=v/a/match 1.mp4")
        ('b/match 1.mp4', 'a/match 1.mp4')
        >>> videos.find("a/match 1.wav"), videos.find("a/match 1.2.mp4")
        ('a/match 1.wav', None)
        >>> videos.find("match 1"), videos.ambiguous
        (None, {'match 1': ('a/match 1.mp4', 'b/match 1.mp4')})
        """
        match = self._match(name)
        return None if match is None or name in self.refused else match.path

    def compare_names(self, names: Iterable[str]) -> None:
        """Reject the matches whose file, judged by the other names in the annotations, is another video.

        >>> videos = VideoNames(["monday/cam.mp4"])
        >>> videos.compare_names(["C:/monday/cam.mp4", "C:/tuesday/cam.mp4"])
        >>> videos.find("C:/monday/cam.mp4"), videos.find("C:/tuesday/cam.mp4")
        ('monday/cam.mp4', None)
        """
        matches = {name: match for name in names if (match := self._match(name)) and name not in self.refused}
        # Where the annotator had the tree that is now below the root.
        trees = {match.folders[match.fit[0] :] for match in matches.values() if match.fit[0] and "/" in match.path}
        by_path: dict[str, dict[str, Match]] = defaultdict(dict)
        for name, match in matches.items():
            if match.is_in_other_folder and match.folders[match.path.count("/") :] in trees:
                self.refused[name] = f"{match.path} lies in another folder"
            else:
                by_path[match.path][name] = match
        for path, rivals in by_path.items():
            for name, match in rivals.items():
                for other_name, other in rivals.items():
                    if other.fit >= match.fit and not match.may_be_same_video(other) and name != path:
                        how = "is" if other.fit > match.fit else "may as well be"
                        self.refused[name] = f"{path} {how} {other_name} of the annotations"

    def inexact_notes(self, names: Iterable[str]) -> list[str]:
        """Return a note for each way in which files differ from the names that they are taken for."""
        by_difference: dict[str, list[str]] = defaultdict(list)
        for name in names:
            if (match := self._match(name)) and match.difference and name not in self.refused:
                by_difference[match.difference].append(f"{match.path} for {name}")
        return [
            f"{len(pairs)} videos of the annotations are taken to be files {difference}: {shorten(pairs)}"
            for difference, pairs in by_difference.items()
        ]

    def _match(self, name: str) -> Match | None:
        if name not in self._matches:
            paths = [path_of(name)] if "?d=" in name else [name, path_of(name)]
            spellings = dict.fromkeys(path.replace("\\", "/") for path in paths)
            match = self._matches[name] = next(filter(None, (self._best(name, each) for each in spellings)), None)
            if match is not None and match.is_in_other_folder:
                is_relative = name not in self.annotation_files and not re.match(ELSEWHERE, name.replace("\\", "/"))
                if is_relative or (match.folders[0] in self._folders and not match.fit[0]):
                    self.refused[name] = f"{match.path} lies in another folder"
        return self._matches[name]

    def _best(self, name: str, spelling: str) -> Match | None:
        whole, extension = _split_name(spelling)
        stem, candidates, is_upload = self._candidates(whole, spelling, has_extension=bool(extension))
        if not candidates:
            return None
        folders = () if is_upload else _folders(spelling)

        def rank(path: str) -> tuple[bool, int, bool, bool, bool]:
            own_stem, own_extension = _split_name(path)
            agreeing = _common(folders, (*_folders(path), *self._root))
            return path == spelling, agreeing, own_stem == stem, own_extension == extension, _is_video(own_extension)

        path, *others = sorted(candidates, key=rank, reverse=True)
        if others and rank(path) == rank(others[0]):
            self.ambiguous[name] = (path, others[0])
            return None
        _, agreeing, has_same_case, has_same_extension, _ = rank(path)
        is_complete = not is_upload and re.fullmatch(OF_SAME_VIDEO, whole[len(stem) :]) is not None
        is_segment = re.fullmatch(SEGMENT, stem) is not None  # A whole video can have several.
        is_in_other_folder = agreeing < min(len(folders), path.count("/") - is_frame_folder(path))
        differences = {
            "in another folder": is_in_other_folder,
            "without the prefix of an upload": is_upload,
            "with a shorter name": not is_complete,
            "with another spelling": not has_same_case,
            "with another extension": bool(extension) and not has_same_extension,
            "without the outer folders": agreeing < len(folders),
        }
        return Match(
            path=path,
            folders=folders,
            stem=whole if not is_complete else _split_name(path)[0] if is_segment else stem,
            extension=extension if _is_video(extension) else "",
            fit=(agreeing, is_complete, has_same_case, has_same_extension),
            is_in_other_folder=is_in_other_folder,
            origin=name.rpartition("/")[0] if name in self.annotation_files else _home(spelling),
            difference=next((text for text, differs in differences.items() if differs), ""),
        )

    def _candidates(self, stem: str, spelling: str, *, has_extension: bool) -> tuple[str, list[str], bool]:
        """Return the part of a stem that files have, these files, and whether the stem has an upload prefix."""
        if paths := self._by_stem.get(_folded(stem)):
            return stem, paths, False
        prefix = re.match(UPLOADED, stem)
        if prefix and ("upload/" in spelling or not stem[:8].isdecimal()):
            stem = stem[prefix.end() :]
            return stem, self._by_upload.get(_as_uploaded(_folded(stem)), []), True
        if has_extension:
            return stem, self._of_downloaders(stem), False
        while not (paths := self._by_stem.get(_folded(stem)) or self._of_downloaders(stem)):
            stem, dropped = re.subn(rf"{SUFFIX}|\.mp[34]$", "", stem)
            if not dropped:
                break
        return stem, paths, False

    def _of_downloaders(self, stem: str) -> list[str]:
        """Return the files of a YouTube video, as the downloaders of ActivityNet and AudioSet call them."""
        names = [f"v_{stem}"]
        if clip := re.fullmatch(SEGMENT, stem):
            video, start_ms = clip[1], int(clip[2])
            start_s = start_ms // 1000
            spans = [f"_{start_ms}", f"_{start_ms}_{start_ms + 10_000}", f"_{start_s}_{start_s + 10}", ""]
            names += [f"{prefix}{video}{span}" for span in spans for prefix in ("", "y")]
        return next(filter(None, (self._by_stem.get(_folded(name)) for name in names)), [])


def path_of(name: str) -> str:
    """Return the path in a URL.

    Label Studio has the path of a local file after ``?d=``.
    """
    path, _, query = name.partition("?")
    return parse_qs(query).get("d", [unquote(path)])[0]


def is_other_format(name: str, other: str) -> bool:
    """Whether two names have the same stem and different extensions, as a video and its audio do.

    >>> is_other_format("/upload/0a1b2c3d-a.mp4", "x/a.wav"), is_other_format("mon/a.mp4", "tue/a.mp4")
    (True, False)
    """
    (stem, extension), (other_stem, other_extension) = (_split_name(path_of(each)) for each in (name, other))
    stems = {re.sub(rf"^(?!\d{{8}}){UPLOADED}", "", each) for each in (stem, other_stem)}
    return len(stems) == 1 and extension != other_extension


def _split_name(path: str) -> tuple[str, str]:
    """Return the name of a file without its extension, and the extension.

    Only media extensions count.
    """
    name = normalize("NFC", split_source(path)[1].removesuffix("/"))
    stem, dot, ending = name.rpartition(".")
    extension = f"{dot}{ending}".lower()
    return (stem, extension) if extension in MEDIA_EXTENSIONS else (name, "")


def _home(path: str) -> str:
    """Return the home directory in which a path lies; empty if there is none."""
    home = re.match(r"(?i).*?/(users|home)/[^/]+/", path)
    return home[0] if home else ""


def _is_video(extension: str) -> bool:
    return extension not in AUDIO_EXTENSIONS


def _as_uploaded(stem: str) -> str:
    """Return a name as Django stores it for Label Studio.

    >>> _as_uploaded("garden day (1)")
    'garden_day_1'
    """
    return re.sub(r"[^-\w.]", "", stem.strip().replace(" ", "_"))


def _folded(name: str) -> str:
    return normalize("NFC", name).casefold()


def _folders(path: str) -> tuple[str, ...]:
    """Return the folders of a file, the innermost first."""
    return tuple(
        folder
        for folder in reversed(_folded(path).removesuffix("/").split("/")[:-1])
        if folder not in ("", ".", "file:")
    )


def _common(one: tuple[str, ...], other: tuple[str, ...]) -> int:
    differing = (at for at, pair in enumerate(zip(one, other, strict=False)) if pair[0] != pair[1])
    return next(differing, min(len(one), len(other)))
