"""Make annotations from a folder tree in which the folder names are the labels.

A level of folders that are all named after splits gives the splits, whether it lies above the classes or below them.
A tree that would give one class for everything, or the classes ``audio`` and ``video``, is an error that suggests
another root folder.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pyarrow as pa

from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.audio_files import clips_and_folders
from gblend.pipelines.annotations.class_names import class_names
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.frame_folders import ADD_RATE, explain_frames, lie_beside_flow
from gblend.pipelines.annotations.frame_views import Views, find_views, other_views
from gblend.pipelines.annotations.match_files import parent_folders, stems
from gblend.pipelines.annotations.media_extensions import (
    are_audio,
    are_media,
    clip_paths,
    count_other_files,
    explain_files,
    explain_left_out,
    to_paths,
)
from gblend.pipelines.annotations.notes import LeftOutNote, SplitNote
from gblend.pipelines.annotations.source_names import are_frames, join_groups, source_names
from gblend.pipelines.annotations.splits import check_shares, draw_splits, splits_of_folders
from gblend.pipelines.annotations.table import Annotations, clip_table, draw_validation
from gblend.pipelines.annotations.text_files import counted
from gblend.pipelines.media.names import IMAGE_EXTENSIONS, are_frame_folders, split_source
from gblend.pipelines.settings import TENSOR_EXTENSIONS
from gblend.schemas.tables import SPLITS
from gblend.schemas.task import Task

KINDS_OF_MEDIA = (
    r"(?i)^((audio|sound|video|wav|mp3|mp4|flac|avi|flv|flash|frame|image|img|photo|picture|jpe?g|png)s?[\W_\d]*)+$"
)
"""Matches folder names that only denote a kind of media."""

FEW, MORE = 20, 0.3
"""Number of test clips below which models cannot be compared, and the test fraction that is suggested then."""


def from_folder(
    paths: Iterable[str] | pa.Array,
    *,
    task: str = "label",
    shares: tuple[float, float] = (0.1, 0.1),
    seed: int = 0,
    groups: str = "names",
    copies: Mapping[str, str] | None = None,
    known: Mapping[str, str] | None = None,
) -> Annotations:
    """Make annotations from files at SPLIT/CLASS/FILE, CLASS/SPLIT/FILE or CLASS/FILE.

    Folders give the splits if all folders of a level have the name of a split. Otherwise, clips are split at random,
    and the clips of a group stay together. ``shares`` are the fractions of every class for val and test. Each of these
    splits gets at least one group if the class has three or more. Without a folder for val, its share of the training
    clips becomes val.

    ``groups`` says what clips of one group have in common: ``names`` as `source_names` reads them, ``folders``,
    ``files`` (every file for itself), or a regular expression for a part of the path. With the first two, the views
    of a video (`find_views`) are one group. ``copies`` are in the group of the file that they are a copy of. Groups in
    ``known`` keep the split that an earlier draw gave them.

    Files of features are clips if there are no media files, and images if there is neither. Images that are the
    frames of videos are an error, unless ``groups`` is changed from ``names``. Files outside of a class folder get no
    annotation. Nor does audio beside a video of the same name, which `gblend.pipelines.build_manifest` pairs with it.

    >>> from_folder(["train/dog/a.mp4", "valid/dog/b.mp4"]).table["split"].to_pylist()
    ['train', 'val']
    """
    check_shares(*shares)
    every_file = to_paths(paths)
    files = every_file.filter(pa.array(are_media(every_file, TENSOR_EXTENSIONS)))
    if not len(files) or are_media(every_file).any():
        files = clip_paths(every_file)
    files = files.take(pc.sort_indices(files))
    if not len(files) and (others := explain_files(every_file)):
        raise InputError(f"the folder holds no media file but {others}")
    media = files
    files, folders = clips_and_folders(media)
    beside_video = len(media) - len(files)
    folders = folders.dictionary_encode()  # Few, even of millions of files.
    # Only beside audio of the same name, because previews of videos are numbered images, too.
    unread = explain_frames(every_file, stems(media.filter(pa.array(are_audio(media)))))
    try:
        levels = find_levels(folders.dictionary.to_pylist())
    except InputError as error:
        if unread:
            raise InputError(f"beside the audio files are {unread}") from error
        raise
    label = pa.array(levels.label, pa.string()).take(folders.indices)
    in_class = pc.not_equal(label, "")
    if not pc.any(in_class).as_py():
        if beside_video:
            find_levels(pc.unique(parent_folders(media)).to_pylist())  # Names the cause.
        count = len(media)
        found_text = f"{count} media file{'s lie' if count > 1 else ' lies'} in it without a class"
        if not count:
            kinds = [f"{kind}: {number}" for kind, number in count_other_files(every_file).items()]
            found_text = f"it holds other files, {shorten(kinds)}" if kinds else "it is empty"
        raise InputError(
            f"the folder holds no media file as SPLIT/CLASS/FILE or CLASS/FILE ({found_text}); put the files of each "
            "class into a folder named for it, or list them in a table: gblend manifest csv"
        )
    files = files.filter(in_class)
    label = label.filter(in_class)
    notes = [*levels.notes, *_check_frames(files, label)] if groups == "names" else []
    notes += counted(beside_video, "audio files beside a video of the same name are no clips")
    left_out = explain_left_out(every_file)
    left_out += _folders_of_images(every_file, pc.unique(label).to_pylist(), has_splits=levels.split is not None)
    if unread:
        left_out = [f"the clips have audio alone, although there are {unread}"]
    elif left_out and (frames := explain_frames(every_file)):
        left_out.append(f"the images may be {frames}")
    notes += map(LeftOutNote, left_out)
    names = class_names(pc.unique(label).to_pylist())
    labels = [names[folder] for folder in label.to_pylist()]
    classes = sorted(set(labels))
    uris: list[str] = files.to_pylist()
    class_folders = label.to_pylist()
    if groups in ("names", "folders") and pc.any(are_frame_folders(files)).as_py():
        views = find_views(uris, class_folders)
        first_views = other_views(uris, views.sources)
        group = join_groups(_groups_of_views(uris, class_folders, groups, views), uris, first_views)
        notes += views.notes
    else:
        group = _groups(uris, class_folders, groups)
        first_views = dict[str, str]()
    with_copies = join_groups(group, uris, copies or {})
    if _single_groups(labels, with_copies).keys() == _single_groups(labels, group).keys():
        group = with_copies  # Otherwise, a class has one video alone, and could not be split.
    if levels.split is None:
        group, single = _split_up_single_groups([first_views.get(uri, uri) for uri in uris], labels, group)
        drawn = draw_splits(labels, group, val=shares[0], test=shares[1], seed=seed, known=known)
        split = pa.array(drawn)
        notes += single or _group_notes(group)
        if 0 < (tested := drawn.count("test")) < FEW and shares[1] < MORE:
            notes.append(
                SplitNote(
                    f"the test split has {tested} clip{'s' if tested > 1 else ''}, on which scores say little; "
                    f"`gblend manifest folder --val 0.2 --test {MORE}` gives it more, and so do folders SPLIT/CLASS"
                )
            )
        if known and (kept := sum(each in known for each in group)) and kept < len(group):
            notes.append(f"{kept} clips keep their split of the earlier manifest; to draw all again, delete it first")
    else:
        split = pa.array(levels.split, pa.string()).take(folders.indices).filter(in_class)
    single_task = Task(name=task, kind="single", classes=tuple(classes))
    columns = {"name": files, "split": split, "group": pa.array(group), "video": pa.array(group)}
    columns[single_task.column] = pc.index_in(pa.array(labels), pa.array(classes))
    annotations = Annotations(table=clip_table(columns), tasks=(single_task,), notes=tuple(notes))
    if levels.split is None:
        return replace(annotations, drawn=SPLITS)
    return draw_validation(annotations, shares[0], seed=seed, known=known)


def _folders_of_images(paths: Any, classes: Sequence[str], *, has_splits: bool) -> list[str]:
    """Return a note about folders that would be classes if their images were clips."""
    images = paths.filter(pa.array(are_media(paths, IMAGE_EXTENSIONS)))
    folders = pc.unique(pc.replace_substring_regex(images, r"[^/]*$", "")).to_pylist()
    names = [
        [name for name in each.split("/") if name and not (has_splits and splits_of_folders([name]))]
        for each in folders
    ]
    if not (others := sorted({each[0] for each in names if each} - {*classes})):
        return []
    return [
        f"folders with only images are left out, because the other classes have video or audio: {shorten(others)}; to "
        "mix both kinds, list the files in a table"
    ]


def _check_frames(files: Any, labels: Any) -> list[str]:
    """Raise `InputError` if images are frames, and return a note if they may be."""
    if not are_media(files, IMAGE_EXTENSIONS).any():
        return []
    paths = files.to_pylist()
    parents = [path.rpartition("/")[0].rpartition("/")[2] for path in paths]
    splits = splits_of_folders(sorted(set(parents)))
    in_own_folders = [
        parent != label and parent not in splits for parent, label in zip(parents, labels.to_pylist(), strict=True)
    ]
    frames = explain_frames(files.filter(pa.array(in_own_folders)))
    if are_frames(paths, in_own_folders=in_own_folders) or (frames and lie_beside_flow(paths)):
        frames = frames or f"frames, such as {paths[0]}; put those of each video into a folder, and {ADD_RATE}"
        raise InputError(
            f"the folder holds no video but {frames}; if each is an image of its own, add --groups folders or "
            "--groups files"
        )
    return [f"every image is a clip, but there may be {frames}"] if frames else []


def _groups(uris: Sequence[str], folders: Sequence[str], groups: str) -> list[str]:
    if groups == "files":
        return list(uris)
    if groups == "names":
        return source_names(uris)
    if groups == "folders":
        parents = [split_source(uri)[0].rpartition("/")[2] for uri in uris]
        return [
            uri if parent == folder or splits_of_folders([parent]) else parent
            for uri, parent, folder in zip(uris, parents, folders, strict=True)
        ]
    try:
        pattern = re.compile(groups)
    except re.error as error:
        raise InputError(
            f"--groups must be names, folders, files or a regular expression, got {groups!r} ({error})"
        ) from None
    matches = [pattern.search(uri) for uri in uris]
    if not any(matches):
        raise InputError(f"--groups {groups!r} matches no path, such as {uris[0]}")
    return [match[match.lastindex or 0] if match else uri for match, uri in zip(matches, uris, strict=True)]


def _groups_of_views(uris: Sequence[str], folders: Sequence[str], groups: str, views: Views) -> list[str]:
    """Apply ``names`` or ``folders`` to the paths of the videos that clips show, because a view's name tells nothing.

    A clip that the rule leaves alone has its own path as group, as in `_groups`.
    """
    if groups == "folders":
        of_sources = _groups(views.sources, folders, groups)
        result = []
        for uri, source, group in zip(uris, views.sources, of_sources, strict=True):
            if group != source:
                result.append(group)
            elif uri != source and uri.startswith(source):  # CLASS/NAME/rgb lies in the folder NAME.
                result.append(split_source(source)[1].removesuffix("/"))
            else:
                result.append(uri)
        return result
    paths = sorted({*views.videos, *views.sources})
    name_of = dict(zip(paths, source_names(paths), strict=True))
    own = [uri if name_of[video] == video else name_of[video] for uri, video in zip(uris, views.videos, strict=True)]
    firsts: dict[str, str] = {}
    first_parts = {
        uri: firsts.setdefault(name_of[source], uri) for uri, source in zip(uris, views.sources, strict=True)
    }
    return join_groups(own, uris, first_parts)


def _single_groups(labels: Sequence[str], groups: Sequence[str]) -> dict[str, str]:
    """Map each class that has several clips but a single group to this group."""
    groups_by_class: dict[str, set[str]] = {}
    for label, group in zip(labels, groups, strict=True):
        groups_by_class.setdefault(label, set()).add(group)
    clips = Counter(labels)
    return {label: min(each) for label, each in groups_by_class.items() if len(each) == 1 < clips[label]}


def _split_up_single_groups(
    videos: Sequence[str], labels: Sequence[str], groups: Sequence[str]
) -> tuple[list[str], list[str]]:
    """Make every video a group in classes with a single group, which could not be split. Returns a note, too."""
    single = _single_groups(labels, groups)
    for label in _single_groups(labels, videos) if single else ():
        single.pop(label, None)  # Its clips are views of one video.
    if not single:
        return list(groups), []
    label, group = next(iter(sorted(single.items())))
    note = (
        f"{len(single)} classes have one group each, such as {label} with {group}, and are split all the same: scores "
        "are too good if its clips are parts of one video"
    )
    rows = zip(videos, labels, groups, strict=True)
    return [video if label in single else each for video, label, each in rows], [note]


def _group_notes(groups: Sequence[str]) -> list[str]:
    shared = sorted(group for group, count in Counter(groups).items() if count > 1)
    if not shared:
        return []
    return [
        f"the {len(groups)} clips are {len(set(groups))} groups, such as {shared[0]}, each in one split; --groups "
        "changes what belongs together"
    ]


@dataclass(frozen=True, kw_only=True, slots=True)
class Levels:
    """Classes and splits that the folders of a tree name."""

    label: list[str]
    """Class of each folder; empty outside of a class folder."""
    split: list[str] | None
    """Split of each folder. None if the folders name no splits."""
    notes: tuple[str, ...] = ()


def find_levels(folders: Iterable[str]) -> Levels:
    """Return class and split of folders, given as paths that end in a slash.

    >>> levels = find_levels(["dog/train/", "cat/val/"])
    >>> levels.label, levels.split
    (['dog', 'cat'], ['train', 'val'])
    """
    paths = [folder.split("/")[:-1] for folder in folders]
    level, split = _find_split_level(paths), None
    if level is not None:
        named = [path.pop(level) if len(path) > level else "" for path in paths]
        splits = splits_of_folders(sorted(set(named) - {""}))
        split = [splits.get(name, "") for name in named]
    in_class = [path for path in paths if path]
    classes = sorted({path[0] for path in in_class})
    if len(classes) == 1:
        _refuse_folders_in_single_class(in_class, "move them up" if level == 0 else "")
    if len(classes) > 1 and _are_kinds_of_media(classes):
        raise InputError(
            f"the folders {shorten(classes)} are kinds of media and no classes; name the one with the videos instead"
        )
    label = [path[0] if path else "" for path in paths]
    return Levels(label=label, split=split, notes=_folder_notes(in_class, classes))


def _are_kinds_of_media(folders: Sequence[str]) -> bool:
    return all(re.match(KINDS_OF_MEDIA, name, re.ASCII) for name in folders)


def _find_split_level(paths: Sequence[Sequence[str]]) -> int | None:
    """Return the level whose folders are all splits, from 0; None if there is no such level.

    A mixture is an error.
    """
    top = sorted({path[0] for path in paths if path})
    splits = splits_of_folders(top)
    others = [name for name in top if name not in splits]
    if splits and not others:
        return 0
    second = {path[1] for path in paths if len(path) > 1}
    below = splits_of_folders(sorted(second))
    if below and len(below) == len(second) and all(len(path) != 1 for path in paths):
        return 1
    if {*splits.values()} == {"train"} and all(len(path) == 1 for path in paths if path and path[0] in splits):
        splits = {}  # It is a class, as beside bus and car. A folder test must not be trained on by mistake.
    if splits:
        raise InputError(
            f"some top folders name splits ({shorten(list(splits))}) and others do not ({shorten(others)}); "
            "name all of them train, val or test, or none"
        )
    if len(set(below.values())) > 1:
        raise InputError(
            f"some files lie in folders of splits ({shorten(list(below))}) below their class and others do not; "
            "sort the files of all classes into splits, or none"
        )
    return None


def _refuse_folders_in_single_class(paths: Sequence[Sequence[str]], hint: str) -> None:
    """Raise `InputError` if the only class folder holds nothing but folders, which are probably the classes."""
    way: list[str] = []
    for level in range(max(map(len, paths))):
        names = {path[level] if len(path) > level else "" for path in paths}
        if len(names) > 1 and "" not in names:
            hint = hint or f"name the folder {'/'.join(way)} in it instead"
            raise InputError(
                f"all files would have the class {way[0]!r}; if its folders {shorten(sorted(names))} are classes, "
                f"{hint}; otherwise list the clips in a table: gblend manifest csv"
            )
        if len(names - {""}) != 1:
            return
        way += names - {""}


def _folder_notes(paths: Sequence[Sequence[str]], classes: Sequence[str]) -> tuple[str, ...]:
    """Return a note about folders below the classes, which may be the real classes, or sources such as people."""
    pairs = {(path[0], path[1] if len(path) > 1 else "") for path in paths}
    names = sorted({below for _, below in pairs} - {""})
    if len(classes) < 2 or len(names) < 2 or _are_kinds_of_media(names):
        return ()
    sources = "if they are sources such as people, add --groups folders"
    if pairs != {(label, name) for label in classes for name in names}:
        return (f"folders below the classes ({shorten(names)}) have no meaning; {sources}",)
    return (
        f"every class ({shorten(classes)}) holds the same folders ({shorten(names)}); if these are the classes, name "
        f"one folder above them instead; {sources}",
    )
