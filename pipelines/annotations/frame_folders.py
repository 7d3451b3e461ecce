"""Treat folders of numbered images as videos, and give each folder its frame rate.

Names cannot tell frames from numbered photos. So folders are videos only if the user or the annotations give a frame
rate. Otherwise images stay clips of their own, and where they look like frames, a message names the flag.

A listing has one path for such a folder, which ends with a slash, in place of its images. The images are replaced
folder by folder, because the frames of Kinetics have 70 million paths.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from fractions import Fraction
from typing import Any
from unicodedata import normalize

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.columns import pc, to_array, to_mask
from gblend.pipelines.annotations.files import (
    FLOW_IS_COMPUTED,
    HIDDEN,
    VIDEO_EXTENSIONS,
    are_media,
    is_utf8,
    list_files,
)
from gblend.pipelines.annotations.match_files import base_names, to_plain_paths
from gblend.pipelines.annotations.table import OWN_PREFIX, Annotations
from gblend.pipelines.annotations.text_files import plain_name
from gblend.pipelines.decoding.clip_types import IMAGE_EXTENSIONS
from gblend.pipelines.decoding.frame_names import find_frames, split_source
from gblend.schemas.checks import require
from gblend.schemas.tables import FRAME_RATE, FRAME_RATES_HZ

ADD_RATE = "add --frame-rate with their frames per second, which makes each folder of them one clip"

RATE_NAMES = (plain_name(FRAME_RATE), "fps", "framerate")
"""Plain names of a column with the frame rate of each folder, the preferred one first."""

FLOW_FOLDER = re.compile(r"(?i)(.*[_ .-])?(opt(ical)?)?flows?([_ .-]?([xyuv]|frames|images))?")
RGB_FOLDER = re.compile(r"(?i)(.*[_ .-])?(rgb|(raw)?frames|images|imgs?|jpe?gs?)([_ .-].*)?")
"""Match the names of the folders in which a dataset has its flow, and its frames."""

AXES = ({"u", "v"}, {"x", "y"})
"""Names of the two folders with the components of flow."""

VIDEOS = tuple(extension for extension in VIDEO_EXTENSIONS if extension != ".gif")

EXPLAINED_FOLDERS = 20
"""Number of folders that are inspected to tell whether images may be frames."""


class FrameFolders:
    """Lists a root with its folders of frames.

    ``takes`` selects folders by their paths; by default, all.
    """

    def __init__(self, takes: Callable[[str], bool] = lambda _: True) -> None:
        self.lengths: dict[str, int] = {}
        """Path of each folder -> its length in frames, from the first frame number to the last, including gaps."""
        self.root_has_frames = False
        """Whether frames lie directly in the root. They stay in the listing, because it has no path for them."""
        self._takes, self._images = takes, dict[str, int]()
        self._flow_images, self._flow_example = 0, ""
        self._unclear: dict[str, str] = {}

    def list_files(self, videos: str, **options: Any) -> pa.Array:
        """List files as `gblend.pipelines.annotations.files.list_files` does, with folders in place of their frames."""
        files: Any = list_files(videos, shorten_paths=self._collapse, **options)
        flow = _flow_folders(self.lengths)
        for folder in flow:
            self._leave_out_flow(self._images[folder], folder)
            del self.lengths[folder]
        return files.filter(pc.invert(pc.is_in(files, pa.array(flow, pa.string())))) if flow else files

    def _collapse(self, paths: Iterable[str]) -> list[str]:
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
                    self.root_has_frames = True
                elif found.rivals:
                    self._unclear[folder or "./"] = found.problem
                names = [name for name in names if name not in gone]
            kept += [folder + name for name in names]
        return kept

    def _leave_out_flow(self, count: int, example: str) -> None:
        self._flow_images += count
        self._flow_example = min(example, self._flow_example or example)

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
        remedy = "name the folder above it" if self.root_has_frames else "leave it out"
        return InputError("; ".join([problem, *(self.unclear_notes or self.flow_notes or [remedy])]))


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


def require_frame_rate(frame_rate: float | None) -> None:
    """Raise `InputError` for a value of the flag that is no frame rate."""
    lowest, highest = FRAME_RATES_HZ
    is_rate = frame_rate is None or lowest <= frame_rate <= highest
    require(is_rate, "frame_rate", f"between {lowest:g} and {highest:g} frames per second", frame_rate)


def rate_column(annotations: Annotations) -> str:
    """Return the column of a user's table that has frame rates; empty if there is none."""
    own = (name for name in annotations.table.column_names if name.startswith(OWN_PREFIX))
    plain = {plain_name(name.removeprefix(OWN_PREFIX)): name for name in own}
    return next((plain[name] for name in RATE_NAMES if name in plain), "")


def folders_of_table(annotations: Annotations, frame_rate: float | None) -> FrameFolders | None:
    """Return the lister for a table's root; None without a frame rate.

    If the table has the rates or names images, only the folders that it names are videos.
    """
    if frame_rate is None and not rate_column(annotations):
        return None
    paths = pc.utf8_normalize(to_plain_paths(to_array(annotations.table["name"])), "NFC")
    if frame_rate is not None and not are_media(paths, IMAGE_EXTENSIONS).any():
        return FrameFolders()
    named = {*pc.utf8_rtrim(base_names(paths), "/").to_pylist()}
    return FrameFolders(lambda folder: normalize("NFC", split_source(folder)[1][:-1]) in named)


def frame_rates(annotations: Annotations, rows: np.ndarray, uri: Any, frame_rate: float | None) -> Any:
    """Return the frame rate of ``rows``, whose paths are ``uri``; null for files.

    ``frame_rate`` fills empty cells.
    """
    table, rates = annotations.table, np.full(len(rows), np.nan)
    folders = np.flatnonzero(to_mask(pc.ends_with(uri, "/")))
    column = "frame_rate_hz" if "frame_rate_hz" in table.column_names else rate_column(annotations)
    cells = to_array(table[column]).take(rows[folders]).to_pylist() if column else [None] * len(folders)
    name = column.removeprefix(OWN_PREFIX)
    for at, cell in zip(folders.tolist(), cells, strict=True):
        if cell is None and frame_rate is None:
            raise InputError(f"{uri[at]} is a folder of frames whose rate the annotations lack; add --frame-rate")
        rates[at] = frame_rate if cell is None else _to_rate(cell, f"{name} of {uri[at]}")
    if frame_rate is not None and len(folders) and None not in cells and (rates[folders] != frame_rate).any():
        raise InputError(
            f"--frame-rate {frame_rate:g} changes nothing, because the column {name!r} has other rates for all "
            "folders; leave it out, or rename that column"
        )
    return pa.array(rates, mask=np.isnan(rates))


def _to_rate(cell: str | float, what: str) -> float:
    lowest, highest = FRAME_RATES_HZ
    # Fraction would compute any power of ten that a cell names.
    with suppress(ValueError, ZeroDivisionError, OverflowError):
        rate_hz = float(Fraction(cell) if isinstance(cell, str) and "/" in cell else cell)
        if lowest <= rate_hz <= highest:
            return rate_hz
    raise InputError(
        f"{what} must be between {lowest:g} and {highest:g} frames per second, such as 25 or 30000/1001, got {cell!r}"
    )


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
