"""Treat folders of numbered images as videos.

Names cannot tell frames from numbered photos. So folders are videos only if the user or the annotations give a frame
rate. Otherwise images stay clips of their own, and where they look like frames, a message names the flag.

A listing has one path for such a folder, which ends with a slash, in place of its images. The images are replaced
folder by folder, because the frames of Kinetics have 70 million paths.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.frame_views import is_view
from gblend.pipelines.annotations.match_files import base_names
from gblend.pipelines.annotations.media_extensions import (
    FLOW_IS_COMPUTED,
    HIDDEN,
    VIDEO_EXTENSIONS,
    are_audio,
    are_media,
    is_utf8,
)
from gblend.pipelines.media.frame_names import find_frames
from gblend.pipelines.media.names import IMAGE_EXTENSIONS

ADD_RATE = "add --frame-rate with their frames per second, which makes each folder of them one clip"

FLOW_FOLDER = re.compile(r"(?i)(.*[_ .-])?(opt(ical)?)?flows?([_ .-]?([xyuv]|frames|images))?")
RGB_FOLDER = re.compile(r"(?i)(.*[_ .-])?(rgb|(raw)?frames|images|imgs?|jpe?gs?)([_ .-].*)?")
"""Match the names of the folders in which a dataset has its flow, and its frames."""

AXES = ({"u", "v"}, {"x", "y"})
"""Names of the two folders with the components of flow."""

VIDEOS = tuple(extension for extension in VIDEO_EXTENSIONS if extension != ".gif")

MAX_PREVIEWS, FRAMES_PER_PREVIEW = 5, 10
"""Images above other folders of frames are previews if there are at most this many, or if those folders have more than
this many frames for each."""

EXPLAINED_FOLDERS = 20
"""Number of folders that are inspected to tell whether images may be frames."""


class FrameFolders:
    """Finds the folders of frames while a root is listed.

    ``takes`` selects folders by their paths; by default, all.
    """

    def __init__(self, takes: Callable[[str], bool] = lambda _: True) -> None:
        self.lengths: dict[str, int] = {}
        """Path of each folder -> its length in frames, from the first frame number to the last, including gaps."""
        self.root_frames = 0
        """Number of frames directly in the root. They stay in the listing, because it has no path for them."""
        self._takes, self._images = takes, dict[str, int]()
        self._flow_images, self._flow_example = 0, ""
        self._unclear: dict[str, str] = {}

    def without_flow_folders(self, files: Any) -> pa.Array:
        """Return a whole listing without the folders of flow images, which only their neighbours reveal."""
        flow = _flow_folders(self.lengths)
        for folder in flow:
            self._leave_out_flow(self._images[folder], folder)
            del self.lengths[folder]
        return files.filter(pc.invert(pc.is_in(files, pa.array(flow, pa.string())))) if flow else files

    def replace_frames(self, paths: Iterable[str]) -> list[str]:
        """Return the paths in whole folders, with each folder's path in place of its frames, and no flow images."""
        kept = []
        for folder, names in _by_folder(paths).items():
            if is_utf8(folder) and not re.search(HIDDEN, folder) and self._takes(folder):
                found = find_frames(names)
                gone = {*found.flow}
                if found.flow:
                    self._leave_out_flow(len(found.flow), folder + min(found.flow))
                videos = (name for name in names if name.lower().endswith(VIDEOS) and not name.startswith("."))
                if found.frames and (video := next(videos, None)):
                    self._unclear[folder or "./"] = f"holds the video {video}, beside which images count as previews"
                elif found.frames and folder:
                    self.lengths[folder] = found.frames[-1][0] - found.frames[0][0] + 1
                    self._images[folder] = len(found.frames)
                    gone |= {name for _, name in found.frames}
                    kept.append(folder)
                elif found.frames:
                    self.root_frames = len(found.frames)
                elif found.rivals:
                    self._unclear[folder or "./"] = found.problem
                names = [name for name in names if name not in gone]
            kept += [folder + name for name in names]
        return kept

    def _leave_out_flow(self, count: int, example: str) -> None:
        self._flow_images += count
        self._flow_example = min(example, self._flow_example or example)

    def without_previews(self, files: Any) -> pa.Array:
        """Return a whole listing without the folders whose images are covers or plots of the videos below them.

        Those are the folders with video files below them, or with few images above other folders of frames. Views such
        as ``faces`` do not count. If the root is such a folder, `root_frames` becomes 0.
        """
        images = {folder: self._images[folder] for folder in self.lengths}
        if self.root_frames:
            images[""] = self.root_frames
        if not images:
            return files
        problems, frames_below = dict[str, str](), Counter[str]()
        for path in files.filter(pa.array(are_media(files, VIDEO_EXTENSIONS) & ~are_audio(files))).to_pylist():
            for folder in _folders_above(path):
                if folder not in images or is_view(path.removeprefix(folder)):
                    continue
                if path in images:
                    frames_below[folder] += images[path]
                elif path.lower().endswith(VIDEOS):
                    problems.setdefault(folder, f"holds the video {path}, beside which images count as previews")
        for folder, frames in frames_below.items():
            if images[folder] <= MAX_PREVIEWS or FRAMES_PER_PREVIEW * images[folder] < frames:
                problems.setdefault(folder, "has few images beside the folders of frames in it, so they are previews")
        for folder, problem in problems.items():
            self._unclear[folder or "./"] = problem
            self.lengths.pop(folder, None)
        if "" in problems:
            self.root_frames = 0
        return files.filter(pc.invert(pc.is_in(files, pa.array([*problems], pa.string()))))

    @property
    def flow_notes(self) -> list[str]:
        """A note about the flow images, if there are any."""
        if not self._flow_images:
            return []
        return [f"{self._flow_images} flow images are left out, such as {self._flow_example}; {FLOW_IS_COMPUTED}"]

    @property
    def unclear_notes(self) -> list[str]:
        """A note about the folders whose numbered images are not taken for frames."""
        return [
            f"{len(self._unclear)} folders of images are no clips: {folder} {self._unclear[folder]}"
            for folder in sorted(self._unclear)[:1]
        ]

    def unused_rate_error(self, videos: str) -> InputError:
        """Return the error for a ``--frame-rate`` that applies to no folder."""
        problem = f"--frame-rate is for folders of numbered images, and there is none below {videos}"
        remedy = "name the folder above it" if self.root_frames else "leave it out"
        return InputError("; ".join([problem, *(self.unclear_notes or self.flow_notes or [remedy])]))


def _folders_above(path: str) -> list[str]:
    """Return the folders that hold a file or folder, from the root on.

    >>> _folders_above("a/b/c/")
    ['', 'a/', 'a/b/']
    """
    return ["", *(path[: slash.end()] for slash in re.finditer("/", path.removesuffix("/")))]


def _by_folder(paths: Iterable[str]) -> dict[str, list[str]]:
    names = defaultdict[str, list[str]](list)
    for path in paths:
        folder, slash, name = path.rpartition("/")
        names[folder + slash].append(name)
    return names


def _flow_folders(folders: Iterable[str]) -> list[str]:
    """Return the folders of flow images, judged by their parents and siblings.

    A name alone may be a class name.

    >>> _flow_folders(["a/rgb/", "a/flow/", "b/u/", "b/v/", "c/u/", "c/v/", "c/w/", "lava_flow/1/", "rain/1/"])
    ['a/flow/', 'b/u/', 'b/v/']
    """
    paths = {folder: tuple(folder.split("/")[:-1]) for folder in folders}
    children = defaultdict[tuple[str, ...], set[str]](set)
    for path in paths.values():
        for depth, name in enumerate(path):
            children[path[:depth]].add(name)
    flow: set[tuple[str, ...]] = set()
    for parent, names in children.items():
        of_flow = {name for name in names if FLOW_FOLDER.fullmatch(name)}
        others = {name for name in names if name in of_flow or not RGB_FOLDER.fullmatch(name)}
        is_in_flow = any(map(FLOW_FOLDER.fullmatch, parent))
        are_leaves = all((*parent, name) not in children for name in others)
        if {name.removeprefix("flow_") for name in others} in AXES and (is_in_flow or are_leaves or of_flow):
            flow |= {(*parent, name) for name in others}
        elif others != names and (others == of_flow or not names.isdisjoint(("rgb", "rgb_frames"))):
            flow |= {(*parent, name) for name in of_flow}
    return [folder for folder, path in paths.items() if any(path[: at + 1] in flow for at in range(len(path)))]


def explain_frames(paths: Any, names: Any = None) -> str:
    """Return a hint about the folders of numbered images among ``paths``; empty if there are none.

    With ``names``, only folders count that have one of these names.

    >>> explain_frames(pa.array(["run/v1/img_1.jpg", "run/v1/flow_x_1.jpg"]))
    'folders of frames, such as run/v1/; add --frame-rate with their frames per second, ...'
    """
    images = paths.filter(pa.array(are_media(paths, IMAGE_EXTENSIONS)))
    parents = pc.replace_substring_regex(images, r"[^/]*$", "")
    folders = pc.unique(parents.filter(pc.not_equal(parents, "")))
    if names is not None and len(folders):
        folders = folders.filter(pc.is_in(*(pc.utf8_rtrim(base_names(each), "/") for each in (folders, names))))
    some = folders[:: max(1, len(folders) // EXPLAINED_FOLDERS)]
    found = {
        folder: find_frames(of_folder)
        for folder, of_folder in _by_folder(images.filter(pc.is_in(parents, some)).to_pylist()).items()
    }
    flow = {*_flow_folders(folders.to_pylist())}
    if with_frames := [folder for folder, each in found.items() if each.frames and folder not in flow]:
        return f"folders of frames, such as {with_frames[0]}; {ADD_RATE}"
    if with_flow := [folder for folder, each in found.items() if each.flow or folder in flow]:
        return f"flow images, such as in {with_flow[0]}; {FLOW_IS_COMPUTED}: name the root that has those"
    return ""


def lie_beside_flow(images: Sequence[str]) -> bool:
    """Return whether at least half of the images are flow images, or frames beside their flow.

    Photos have no flow.
    """
    by_folder = _by_folder(images)
    found = {folder: find_frames(names) for folder, names in by_folder.items()}
    flow = sum(len(each.flow) + len(each.frames) for each in found.values() if len(each.flow) > 1)
    flow += sum(len(found[folder].frames) for folder in _flow_folders(by_folder) if folder.count("/") > 2)
    return 2 * flow >= len(images)
