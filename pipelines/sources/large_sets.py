"""Manifests of the large public datasets, whose annotations name videos of YouTube or of kitchens."""

from dataclasses import dataclass

from gblend.pipelines.annotations import (
    Annotations,
    FileContents,
    audioset,
    class_list,
    draw_validation,
    epic_kitchens,
    kinetics,
    name_files,
    open_texts,
    sports1m,
    vggsound,
)
from gblend.pipelines.build_manifest import SharedVideos
from gblend.pipelines.sources.build import BuiltManifest, SpanFlags, build


@dataclass(frozen=True, kw_only=True, slots=True)
class FileFlags(SpanFlags):
    """Flags of datasets of YouTube videos, whose copies differ in the names of their files."""

    template: str | None = None
    """File name with {id}, {start_ms}, {end_ms}, {start_s}, {end_s}, such as Y{id}.wav. The extension is optional.
    Default: the known template that finds the most files."""
    files: FileContents = "clips"
    """Whether the files are clips that have been cut already, or whole source videos."""


def _build_named(clips: Annotations, flags: FileFlags, *, official: str = "") -> BuiltManifest:
    listing = flags.list_videos()
    paths = listing.files
    clips = name_files(clips, paths=paths, template=flags.template, holds=flags.files, official=official)
    return build(clips, flags, listing=listing)


def _kinetics(
    *,
    annotations: tuple[str, ...],
    flags: FileFlags,
    classes: str | None = None,
    splits: tuple[str, ...] = (),
    task: str = "action",
) -> BuiltManifest:
    """Make a manifest from the CSV files of Kinetics-400, -600 or -700, in DeepMind's or the older crawler's form.

    If several files have the name of a clip, one in a folder of replacements is preferred, then one in a folder named
    after the clip's split. Only test clips may lack a label.

    Args:
        annotations: One or more CSV files. Paths or fsspec URLs.
        flags: Paths, names of files, and checks.
        classes: Text file with a class name per line, in the order of class indices. Default: the sorted labels.
        splits: Split of each annotation file, in order. Default: taken from the column "split" or the file name.
        task: Name of the task.
    """
    with open_texts(annotations) as texts, open_texts([classes] if classes else []) as lists:
        names = class_list(lists[classes], what=classes) if classes else None
        clips = kinetics.parse(texts, task=task, classes=names, splits=splits, bad_rows=flags.bad_rows)
    return _build_named(clips, flags, official=kinetics.FILES)


def _audioset(
    *,
    annotations: tuple[str, ...],
    classes: str,
    flags: FileFlags,
    splits: tuple[str, ...] = (),
    val: float = 0.1,
    seed: int = 0,
    task: str = "event",
) -> BuiltManifest:
    """Make a manifest from the segment files of AudioSet, which have several labels per clip.

    Args:
        annotations: One or more segment files (eval_segments.csv, ...). Paths or fsspec URLs.
        classes: class_labels_indices.csv, with the index and the name of each label code.
        flags: Paths, names of files, and checks.
        splits: Split of each annotation file, in order. Default: taken from the file name (eval is test).
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(annotations) as texts, open_texts([classes]) as lists:
        names = audioset.read_classes(lists[classes], what=classes)
        clips = audioset.parse(texts, classes=names, task=task, splits=splits, bad_rows=flags.bad_rows)
    clips = draw_validation(clips, val, seed=seed)
    return _build_named(clips, flags)


def _vggsound(
    *,
    annotations: tuple[str, ...],
    flags: FileFlags,
    classes: str | None = None,
    splits: tuple[str, ...] = (),
    val: float = 0.1,
    seed: int = 0,
    task: str = "sound",
) -> BuiltManifest:
    """Make a manifest from vggsound.csv, or from train.csv and test.csv.

    Args:
        annotations: One or more annotation files. Paths or fsspec URLs.
        flags: Paths, names of files, and checks.
        classes: stat.csv, whose first column has the class names. Default: the sorted labels.
        splits: Split of each annotation file, in order. Default: taken from the last column or the file name.
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(annotations) as texts, open_texts([classes] if classes else []) as lists:
        names = vggsound.read_classes(lists[classes], what=classes) if classes else None
        clips = vggsound.parse(texts, task=task, classes=names, splits=splits, bad_rows=flags.bad_rows)
    clips = draw_validation(clips, val, seed=seed)
    return _build_named(clips, flags, official=vggsound.FILES)


def _epic_kitchens(
    *,
    annotations: tuple[str, ...],
    verbs: str,
    nouns: str,
    flags: SpanFlags,
    video_info: str | None = None,
    short: epic_kitchens.ShortSegments = "keep",
    val_participants: tuple[str, ...] = (),
    splits: tuple[str, ...] = (),
) -> BuiltManifest:
    """Make a manifest from the files of EPIC-KITCHENS-55 or -100, with the tasks verb and noun.

    The participant is the group. Give files of one edition only, because class ids differ. Start and end come from the
    time stamps, not from frame numbers. Videos are found by name, such as P01/videos/P01_01.MP4.

    Args:
        annotations: One or more annotation files of one edition. Paths or fsspec URLs.
        verbs: Verb classes of the same edition.
        nouns: Noun classes of the same edition.
        flags: Paths and checks.
        video_info: EPIC_video_info.csv or EPIC_100_video_info.csv, to keep clips within the length of their video.
        short: Whether to keep segments shorter than a window, or to expand them around their centre.
        val_participants: Participants whose training segments become validation. Edition 55 has no validation file.
        splits: Split of each annotation file, in order. Default: taken from the file name.
    """
    beside = [verbs, nouns, *([video_info] if video_info else [])]
    with open_texts(annotations) as texts, open_texts(beside) as lists:
        clips = epic_kitchens.parse(
            texts,
            verbs=epic_kitchens.read_classes(lists[verbs], what=verbs, head="verb"),
            nouns=epic_kitchens.read_classes(lists[nouns], what=nouns, head="noun"),
            durations_s=epic_kitchens.read_durations(lists[video_info], what=video_info) if video_info else None,
            durations_from=video_info or "",
            window_s=flags.window_s,
            short=short,
            val_participants=val_participants,
            splits=splits,
            bad_rows=flags.bad_rows,
        )
    return build(clips, flags)


@dataclass(frozen=True, kw_only=True, slots=True)
class StrictFlags(SpanFlags):
    """Flags of a dataset whose cross-validation folds have videos in several splits."""

    shared_videos: SharedVideos = "refuse"
    """What to do with videos in several splits. The cross-validation folds have such videos."""


def _sports1m(
    *,
    annotations: tuple[str, ...],
    classes: str,
    flags: StrictFlags,
    splits: tuple[str, ...] = (),
    val: float = 0.1,
    seed: int = 0,
    task: str = "sport",
) -> BuiltManifest:
    """Make a manifest from the partition files of Sports-1M. Clips are whole videos with several labels.

    Args:
        annotations: One or more partition files. Paths or fsspec URLs.
        classes: labels.txt, with a class name per line.
        flags: Paths and checks.
        splits: Split of each annotation file, in order. Default: taken from the file name.
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(annotations) as texts, open_texts([classes]) as lists:
        names = sports1m.read_classes(lists[classes], what=classes)
        clips = sports1m.parse(texts, classes=names, task=task, splits=splits, bad_rows=flags.bad_rows)
    clips = draw_validation(clips, val, seed=seed)
    return build(clips, flags)


LARGE_SETS = {
    "kinetics": _kinetics,
    "audioset": _audioset,
    "vggsound": _vggsound,
    "epic-kitchens": _epic_kitchens,
    "sports1m": _sports1m,
}
"""Name of each dataset -> its subcommand."""
